//! Damages a WAL record, counted from the end, and crashes the server: `damage n2 3`.
//!
//! `damage all 3` affects the same record on every member, as if the primary had sent it that way. `erase n2 3`
//! removes the last records without a trace.

use cluster::command::Kind;

use super::{Fault, host_at};
use crate::base::syntax::ScenarioLine;
use crate::world::World;

pub(super) const FAULT: Fault = Fault {
    name: "damage",
    verbs: &["damage", "erase"],
    draw: |_, _| None,
    act: |world, line| Some(damage(world, line)),
};

fn damage(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let back: usize = line.word(2).parse().map_err(|_| "damage NODE RECORDS")?;
    let mut hosts: Vec<_> = match line.word(1) {
        "all" => (0..world.hosts.len()).collect(),
        _ => vec![host_at(world, line, 1)?],
    };
    hosts
        .retain(|at| world.hosts[*at].kind != Kind::Witness && world.hosts[*at].server.wal.written.is_none());
    let shortest = hosts.iter().map(|at| world.hosts[*at].server.wal.records.len()).min().unwrap_or(0);
    if shortest <= back {
        return Ok(());
    }
    for at in hosts {
        world.kill_server(at);
        let host = &mut world.hosts[at];
        host.server.wal.damage(shortest - back);
        host.server.replayed = host.server.replayed.min(shortest - back);
        if line.word(0) == "erase" {
            (host.server.wal.written, host.ghost.acked) = (None, None);
        }
        world.probe_soon(at);
    }
    world.observed.may_need_operator = true;
    world.abandon_unreadable_if_accepted();
    Ok(())
}
