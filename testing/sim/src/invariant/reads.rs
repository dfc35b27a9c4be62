//! F9 Reads: a client of the read port sees every acknowledged commit that it has seen before and, with fresh reads,
//! every commit that was acknowledged before its request arrived.

use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::ReadAnswered { at, write, is_fresh } = event else { return None };
    let record = &world.writes[*write as usize];
    // A cutover renumbers the WAL, and a member that was declared dead may still grant leases.
    let is_exempt = record.forfeited
        || record.leased
        || !world.truth.epochs.is_empty()
        || !world.observed.dead.is_empty();
    if is_exempt || world.shows(*at, *write) {
        return None;
    }
    let why =
        if *is_fresh { "was acknowledged before the read arrived" } else { "the client has already seen" };
    Some(format!("{} answers a read without write {write}, which {why}", world.hosts[*at].name))
}
