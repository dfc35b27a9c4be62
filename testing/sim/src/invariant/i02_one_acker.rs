//! I2 OneAcker: two servers never acknowledge commits at the same time (docs/internals/protocol.md, section
//! 5).
//!
//! Once a new primary has acknowledged a commit, an old one may acknowledge only commits that the new one
//! has. That happens when standby replies were already in flight during the election.

use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::Acked { at, write } = event else { return None };
    let host = &world.hosts[*at];
    let (term, newest) = (host.ghost.leads, world.observed.newest_acker);
    if host.server.by_user {
        return Some(format!("{} acknowledges w{write}, and only a user promoted it", host.name));
    }
    // A primary that an operator declared dead is exempt, because it was never fenced.
    let behind = newest > term && !world.observed.is_dead(&host.name, term) && !is_kept(world, *write);
    behind.then(|| {
        format!("{} acknowledges w{write} in term {term}, after a leader of term {newest} has", host.name)
    })
}

/// Whether the newest primary that has acknowledged a commit has this write.
fn is_kept(world: &World, write: u32) -> bool {
    let (count, id) = world.writes[write as usize].place;
    let newest = world.hosts.iter().find(|h| h.ghost.leads == world.observed.newest_acker);
    newest.is_some_and(|h| h.server.wal.stores(count, id))
}
