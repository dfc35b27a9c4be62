//! `POST /v1/store/new`: a new store after the loss of the old one's majority.

use std::collections::BTreeSet;
use std::time::Duration;

use api::requests::NewStoreBody;
use axum::http::StatusCode;
use cluster::{Lsn, NodeId};
use failover::forecast::{self, NewStoreError};

use crate::ApiState;
use crate::reply::{CommandResult, Request, SEE_STATUS, conflict, done, problem};
use agent::base::clock;
use agent::base::random::random_number;
use agent::base::snapshot::Snapshot;
use agent::membership::force_new_store;

/// How long to wait for the survivors' WAL positions. The whole request must fit within the client's timeout.
const POSITIONS_LIMIT: Duration = Duration::from_secs(2);

pub(crate) async fn new_store(api: ApiState, request: Request<NewStoreBody>) -> CommandResult {
    let asked = request.body()?;
    let snapshot = api.shared.wait_for(POSITIONS_LIMIT, has_positions).await;
    let named: BTreeSet<NodeId> = asked.dead.iter().cloned().collect();
    let named = Some(&named).filter(|n| !asked.dry_run || !n.is_empty());
    let voters = api.store.health().voters;
    let asked_for = forecast::NewStore { by: &api.config.name, at_ms: clock::unix_ms(), id: random_number() };
    let foretold = forecast::forecast_new_store(snapshot.forecast_input(), &asked_for, &voters, named);
    let refused = |e: NewStoreError| {
        // Status 421 makes the client try the next agent.
        let newer = matches!(e, NewStoreError::Newer { .. });
        let status = if newer { StatusCode::MISDIRECTED_REQUEST } else { StatusCode::CONFLICT };
        problem(status, e.code(), &e.to_string(), &e.advice())
    };
    let foretold = foretold.map_err(refused)?;
    if asked.dry_run {
        return Ok(done(&snapshot.state, format!("Dry run: {foretold}"), true));
    }
    let founded = force_new_store::create_store(&api.config, &api.peers, &api.store, &foretold).await;
    founded.map_err(|e| conflict(e.code(), &e.to_string(), SEE_STATUS))?;
    Ok(done(&foretold.state, foretold.to_string(), false))
}

/// Whether every reachable server reports a WAL position. A standby that has lost its stream restarts once,
/// and reports none meanwhile.
fn has_positions(snapshot: &Snapshot) -> bool {
    let alive = snapshot.reports.values().filter(|(_, age)| *age < forecast::ALIVE_MS);
    alive.filter_map(|(report, _)| report.server.as_ref()).all(|server| server.end > Lsn::ZERO)
}
