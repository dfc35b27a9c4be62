//! `/v1/verification`: compares the members' data. Each request is passed to the primary's agent.

use agent::rpc::VerifyCall;
use agent::verification::calls;
use api::verification::{Verification, VerifyBody};
use axum::http::StatusCode;
use cluster::CodedError;
use cluster::state::Phase;
use serde::de::DeserializeOwned;

use crate::ApiState;
use crate::idempotent::unchanged;
use crate::reply::{
    CommandResult, HttpResult, Request, coded_refusal, done, problem, refuse, require_membership,
};

pub(crate) async fn start_verification(
    api: ApiState,
    request: Request<VerifyBody>,
) -> HttpResult<Verification> {
    ask_primary::<()>(&api, VerifyCall::Start(request.body()?)).await?;
    latest(&api).await
}

pub(crate) async fn show_verification(api: ApiState, _: Request) -> HttpResult<Verification> {
    latest(&api).await
}

pub(crate) async fn cancel_verification(api: ApiState, _: Request) -> CommandResult {
    let was_running: bool = ask_primary(&api, VerifyCall::Cancel).await?;
    let state = api.store.state();
    Ok(if was_running {
        done(&state, "the verification is canceled; 'tanist verify --resume' continues it", false)
    } else {
        unchanged(&state, "no verification is running".to_string())
    })
}

async fn latest(api: &ApiState) -> HttpResult<Verification> {
    let latest: Option<Verification> = ask_primary(api, VerifyCall::Show).await?;
    latest.ok_or_else(|| {
        problem(StatusCode::NOT_FOUND, "TAN1204", "no verification is on record", "Run 'tanist verify'")
    })
}

async fn ask_primary<T: DeserializeOwned>(api: &ApiState, call: VerifyCall) -> HttpResult<T> {
    require_membership(api)?;
    let state = api.store.state();
    let has_primary =
        state.leadership.phase == Phase::Open && state.standby().is_none() && state.rds.is_none();
    let Some(primary) = state.leadership.leader.as_ref().filter(|_| has_primary) else {
        return Err(refuse(
            "TAN1203",
            "a verification needs a primary that Tanist runs",
            "Check 'tanist status'",
        ));
    };
    calls::ask(&api.dispatcher.context, &primary.node, call).await.map_err(|why| {
        match CodedError::from(why) {
            why if why.code().is_some() => coded_refusal(why),
            why => refuse(
                "TAN1203",
                &format!("the primary's agent did not answer ({why})"),
                "Check 'tanist status'",
            ),
        }
    })
}
