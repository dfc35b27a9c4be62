//! Changes individual tags of a member.

use api::requests::TagsBody;
use cluster::command::Change;
use cluster::goal::Goal;

use super::members::require_remaining_quorum;
use crate::ApiState;
use crate::idempotent::ensure;
use crate::reply::{CommandResult, Request, bad_name, done, parse_node, submit};

pub(crate) async fn set_tags(api: ApiState, node: String, request: Request<TagsBody>) -> CommandResult {
    let (node, asked) = (parse_node(&node)?, request.body()?);
    let old = api.store.watch().borrow().members.get(&node).map(|m| m.tags.clone()).unwrap_or_default();
    let tags = asked.onto(&old).map_err(bad_name)?;
    let apply = async {
        if tags.no_vote && !old.no_vote {
            require_remaining_quorum(&api, &node).await?;
        }
        let state = submit(&api, Change::SetTags { node: node.clone(), tags: tags.clone() }).await?;
        Ok(done(&state, format!("tags of {node}: {tags}"), false))
    };
    ensure(&api, &request.head, Goal::Tags(&node, &tags), apply).await
}
