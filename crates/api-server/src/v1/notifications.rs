//! `POST /v1/notifications/test`: sends a test message from this member.

use crate::ApiState;
use crate::reply::{CommandResult, Request, conflict, done};
use agent::notifications;

pub(crate) async fn test_notification(api: ApiState, _: Request) -> CommandResult {
    notifications::test(&api.config, &api.shared)
        .await
        .map_err(|why| conflict("TAN0793", &why, "Check the receiver, and [notifications] on that host"))?;
    Ok(done(&api.shared.state(), "sent a test notification", false))
}
