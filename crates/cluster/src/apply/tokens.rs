//! Creates and revokes named API tokens.

use crate::command::Command;
use crate::history::reason::Reason;
use crate::policy::token::{ApiToken, TOKENS_MAX, check_name};
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;

pub(super) fn create(s: &mut ClusterState, c: &Command, name: &str, token: &ApiToken) -> Result<()> {
    let refusal = |why: &'static str| CommandRefusal::BadToken(why.into());
    check_name(name).map_err(refusal)?;
    // A proposal that was sent twice must not bring back a revoked token.
    let created = Reason::TokenCreated { name: name.into(), role: token.role };
    if s.history.iter().any(|event| event.at_ms == c.at_ms && event.reason == created) {
        return Err(CommandRefusal::NothingToDo("the request was already applied".into()));
    }
    s.tokens.retain(|_, other| !other.has_expired(c.at_ms));
    if s.tokens.contains_key(name) {
        return Err(refusal("a token with this name exists; revoke it, or choose another name"));
    }
    if s.tokens.len() >= TOKENS_MAX {
        return Err(refusal("the cluster has the maximum number of tokens; revoke one"));
    }
    if token.has_expired(c.at_ms) {
        return Err(refusal("the token must expire in the future"));
    }
    s.tokens.insert(name.into(), token.clone());
    s.note(c, created);
    Ok(())
}

pub(super) fn revoke(s: &mut ClusterState, c: &Command, name: &str) -> Result<()> {
    if s.tokens.remove(name).is_none() {
        return Err(CommandRefusal::BadToken("no token has this name; see 'tanist token list'".into()));
    }
    s.note(c, Reason::TokenRevoked(name.into()));
    Ok(())
}
