//! I11 Lineage: the WAL of a standby that starts streaming, or was rewound or cloned, is a prefix of its
//! source's WAL (docs/internals/protocol.md, section 5).

use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    let (from, to, how) = match event {
        ObservedEvent::Attached { up, down } => (*up, *down, "streams from"),
        ObservedEvent::Rebuilt { at, from } => (*from, *at, "was rebuilt from"),
        _ => return None,
    };
    let (up, down) = (&world.hosts[from], &world.hosts[to]);
    let written = down.server.wal.written.as_deref().unwrap_or(&down.server.wal);
    let shares = written.is_prefix_of(&up.server.wal) && down.server.sysid == up.server.sysid;
    (!shares).then(|| {
        format!(
            "{} {how} {} and has another past from record {} on",
            down.name,
            up.name,
            down.server.wal.common(&up.server.wal)
        )
    })
}
