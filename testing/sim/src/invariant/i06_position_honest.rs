//! I6 PosHonest: a reported position covers all WAL that the member has acknowledged, and carries the term of
//! its last record (docs/internals/protocol.md, section 5).

use crate::base::wal::Wal;
use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::Recruited { at, answer } = event else { return None };
    let host = &world.hosts[*at];
    // A member with damaged WAL reports separately how far it reached.
    let position = answer.position.filter(|_| host.server.wal.written.is_none())?;
    // Nothing after a manual promotion was acknowledged under a rule.
    if world.seen_by(*at).manual_promotion(&answer.lineage).is_some_and(|manual| manual.position == position)
    {
        return None;
    }
    let name = &host.name;
    if let Some((place, id)) = host.ghost.acked {
        let there = host.server.wal.records.get(place).is_some_and(|r| r.id == id);
        if !there || position.lsn < Wal::lsn(place + 1) {
            return Some(format!(
                "{name} says {position}, and has acknowledged up to {}",
                Wal::lsn(place + 1)
            ));
        }
    }
    let owner = cluster::lineage::term_of(host.server.wal.owner(), &world.truth.elections)?;
    (owner != position.term)
        .then(|| format!("{name} says {position}, and its last record is of term {owner}"))
}
