//! Remembers and forgets the routers that `tanist steer` updates.

use crate::policy::ROUTER_HOSTS_MAX;
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;

pub(super) fn add(s: &mut ClusterState, name: &str, kind: &str) -> Result<()> {
    let has_room = s.routers.len() < ROUTER_HOSTS_MAX || s.routers.contains_key(name);
    if !has_room || !s.routers.entry(name.into()).or_default().insert(kind.into()) {
        return Err(CommandRefusal::NothingToDo("the router is known, or too many are".into()));
    }
    Ok(())
}

pub(super) fn forget(s: &mut ClusterState, name: &str) -> Result<()> {
    if s.routers.remove(name).is_none() {
        return Err(CommandRefusal::NothingToDo("no router has this name; see 'tanist router list'".into()));
    }
    Ok(())
}
