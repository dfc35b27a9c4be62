//! `/v1/routers`: the routers that `tanist steer` updates. `/v1/status` lists them.

use cluster::command::Change;

use crate::ApiState;
use crate::reply::{CommandResult, Request, done, submit};

pub(crate) async fn forget_routers(api: ApiState, name: String, _: Request) -> CommandResult {
    let state = submit(&api, Change::ForgetRouters { name: name.clone() }).await?;
    Ok(done(
        &state,
        format!("the routers of {name} are forgotten until its 'tanist steer' reports again"),
        false,
    ))
}
