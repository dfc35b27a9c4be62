//! `/v1/databases`: declared roles and databases. The request is passed to the primary's agent.

use agent::dispatch::databases::{ask, interrupted};
use api::databases::{DatabasesBody, DatabasesOutcome};
use cluster::state::Phase;

use crate::ApiState;
use crate::reply::{HttpResult, Request, coded_refusal, require_membership};

pub(crate) async fn apply_databases(
    api: ApiState,
    request: Request<DatabasesBody>,
) -> HttpResult<DatabasesOutcome> {
    let declared = request.required_body("See the HTTP API reference")?;
    declared.check().map_err(coded_refusal)?;
    require_membership(&api)?;
    let state = api.store.state();
    // This is no error, so that one deployment can serve both sites.
    if let Some(follows) = state.standby() {
        let why = format!(
            "this is a standby cluster, which receives its roles and databases from cluster '{}'",
            follows.source.cluster
        );
        let dry_run = declared.dry_run;
        return Ok(DatabasesOutcome { dry_run, skipped: Some(why), ..DatabasesOutcome::default() });
    }
    let (Phase::Open, Some(primary)) = (&state.leadership.phase, &state.leadership.leader) else {
        return Err(coded_refusal(interrupted("the cluster has no primary")));
    };
    ask(&api.dispatcher.context, &primary.node, declared).await.map_err(coded_refusal)
}
