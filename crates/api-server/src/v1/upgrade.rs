//! `/v1/upgrade`: major upgrades of PostgreSQL. Each request is passed to the primary's agent.

use api::requests::CommandOutcome;
use api::upgrade::{ExtensionUpdate, StartUpgradeBody, UpgradeBody, UpgradeCheck};
use serde::de::DeserializeOwned;

use crate::ApiState;
use crate::reply::{
    CommandResult, HttpResult, Request, bad_request, coded_refusal, done, require_membership,
};
use agent::base::requester;
use agent::cutovers::{calls, plan};
use agent::rpc::{CutoverCall, SLOW_CALL_LIMIT, UpgradeCall};

const SEE_REFERENCE: &str = "See the HTTP API reference";

pub(crate) async fn check_upgrade(api: ApiState, request: Request<UpgradeBody>) -> HttpResult<UpgradeCheck> {
    let body = request.required_body(SEE_REFERENCE)?;
    if body.pg_bin.as_ref().is_some_and(|path| !path.starts_with('/')) {
        return Err(bad_request(
            "the directory of the new programs is not an absolute path",
            "Correct --pg-bin",
        ));
    }
    // psql would silently skip the rest of the line.
    if body.sql.as_ref().is_some_and(|sql| sql.contains('\0')) {
        return Err(bad_request("the SQL contains a zero byte", "Save the file of --sql-file as UTF-8"));
    }
    ask_primary(&api, UpgradeCall::Check(body)).await
}

pub(crate) async fn show_upgrade_check(api: ApiState, id: String, _: Request) -> HttpResult<UpgradeCheck> {
    let id = id.parse().map_err(|_| bad_request("the ID of a check is an integer", SEE_REFERENCE))?;
    ask_primary(&api, UpgradeCall::ShowCheck(id)).await
}

pub(crate) async fn start_upgrade(
    api: ApiState,
    request: Request<StartUpgradeBody>,
) -> HttpResult<UpgradeCheck> {
    let check = request.required_body(SEE_REFERENCE)?.check;
    let call = match requester::current(&api.store.state()) {
        Some(requester) => UpgradeCall::StartFor(check, requester),
        None => UpgradeCall::Start(check),
    };
    ask_primary(&api, call).await
}

pub(crate) async fn list_extension_updates(api: ApiState, _: Request) -> HttpResult<Vec<ExtensionUpdate>> {
    ask_primary(&api, UpgradeCall::ExtensionUpdates).await
}

pub(crate) async fn update_extension(api: ApiState, request: Request<ExtensionUpdate>) -> CommandResult {
    let ExtensionUpdate { database, name, .. } = request.required_body(SEE_REFERENCE)?;
    if database.is_empty() || name.is_empty() {
        return Err(bad_request("the database and the name of the extension are required", SEE_REFERENCE));
    }
    let said = format!("extension {name} in database {database} is up to date");
    ask_primary::<()>(&api, UpgradeCall::UpdateExtension { database, name }).await?;
    Ok(done(&api.store.state(), said, false))
}

pub(crate) async fn remove_old_data(api: ApiState, _: Request) -> CommandResult {
    require_membership(&api)?;
    let members = calls::remove_old_files(&api.dispatcher.cutovers).await.map_err(coded_refusal)?;
    let changed = !members.is_empty();
    let said = if changed {
        format!("removed the old files from {}", members.join(", "))
    } else {
        "no member has old files".to_string()
    };
    Ok(CommandOutcome { changed, ..done(&api.store.state(), said, false) })
}

async fn ask_primary<T: DeserializeOwned>(api: &ApiState, call: UpgradeCall) -> HttpResult<T> {
    require_membership(api)?;
    let state = api.store.state();
    let primary = plan::primary(&state).map_err(coded_refusal)?;
    let answer =
        calls::ask(&api.dispatcher.cutovers, &primary.node, CutoverCall::Upgrade(call), SLOW_CALL_LIMIT)
            .await;
    answer.map_err(|why| coded_refusal(why.into()))
}
