//! I17 ManualKept: a commit after a manual promotion stays on its member until an operator gives it up
//! (docs/internals/protocol.md, section 5).

use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::Rebuilt { at, .. } = event else { return None };
    let host = &world.hosts[*at];
    let (count, id) = host.ghost.manual_commit?;
    if host.server.wal.stores(count, id) {
        return None;
    }
    Some(format!(
        "{} has discarded a commit after its manual promotion, and nobody asked for that",
        host.name
    ))
}
