//! I12 NoResurrect: a write that a client was told has failed is never seen.
//!
//! Source: docs/internals/protocol.md, section 5 and 6.4. One whose connection was lost is
//! not failed but ambiguous.

use crate::state::client::WriteOutcome;
use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, moment: &ObservedEvent) -> Option<String> {
    let ObservedEvent::Ended = moment else { return None };
    let at = *world.places.get(&world.truth.ctl.leader.as_ref()?.node)?;
    let wal = &world.hosts[at].server.wal;
    let seen = wal.records.iter().filter_map(crate::base::wal::Record::commits);
    let risen = seen.into_iter().find(|w| world.writes[*w as usize].fate == WriteOutcome::Failed)?;
    Some(format!("w{risen} was said to have failed, and {} has it", world.hosts[at].name))
}
