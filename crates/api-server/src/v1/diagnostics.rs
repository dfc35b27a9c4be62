//! `GET /v1/checkup`: the diagnostics of this host, for `tanist doctor`. They change nothing and reveal no secret, so
//! they do not need the cluster's token.

use std::time::Duration;

use api::diagnostics::Diagnostics;
use axum::http::StatusCode;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::ApiState;
use crate::reply::{HttpResult, Request, problem};
use agent::base::clock;
use agent::dispatch::diagnostics::{Occasion, collect};

/// How long a request waits for a running checkup to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between checkups, which limits the load that repeated requests can cause.
const COOLDOWN: Duration = Duration::from_millis(500);

static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

pub(crate) async fn checkup(api: ApiState, _: Request) -> HttpResult<Diagnostics> {
    let name = api.config.name.clone();
    // A separate task keeps the lock until the checkup ends, even if the client disconnects.
    let examined = tokio::spawn(examine(api)).await.ok().flatten();
    examined.ok_or_else(|| {
        let what = format!("diagnostics are already running on {name}");
        problem(StatusCode::TOO_MANY_REQUESTS, "TAN0782", &what, "Retry in a few seconds")
    })
}

/// Returns `None` if another checkup holds the lock for too long.
async fn examine(api: ApiState) -> Option<Diagnostics> {
    let asked_ms = clock::unix_ms();
    let turn = timeout(LOCK_TIMEOUT, ONE_AT_A_TIME.lock()).await.ok()?;
    let found = collect(&api.dispatcher.context, api.secret_store(), Occasion::Doctor).await;
    tokio::spawn(async move {
        sleep(COOLDOWN).await;
        drop(turn);
    });
    Some(Diagnostics { asked_ms, file_problem: api.credentials.problem().or(found.file_problem), ..found })
}
