//! Freezes every process on a host, like a paused virtual machine: `pause-host n1 for 4s`.

use super::{Fault, host_at, last, lasts, span_text};
use crate::state::event::FaultEnd;
use crate::world::World;

pub(super) const FAULT: Fault = Fault {
    name: "pause-host",
    verbs: &["pause-host"],
    draw: |rng, topology| {
        // Async mode does not tolerate a pause longer than `timing.async_lease_ms`.
        let most = if topology.asynchronous { 600 } else { 7000 };
        Some(format!("pause-host {} for {}", topology.any(rng), span_text(rng, 100, most)))
    },
    act: |world, line| {
        Some((|| {
            let at = host_at(world, line, 1)?;
            if !world.hosts[at].up {
                return Ok(());
            }
            let now = world.now;
            world.observed.unguarded.insert(at, now);
            world.hosts[at].paused = true;
            if let Some(span) = lasts(line)? {
                last(world, span, FaultEnd::Host(at));
            }
            Ok(())
        })())
    },
};

/// Resumes a host. The guard checks its deadline before any other process runs.
pub(super) fn resume(world: &mut World, at: usize) {
    if !world.hosts[at].paused {
        return;
    }
    world.hosts[at].paused = false;
    let now = world.now;
    world.observed.unguarded.insert(at, now);
    let timer = world.hosts[at].guard.timer;
    world.guard(at, timer);
    if world.hosts[at].server.runs() {
        world.thaw_waiting(at);
    }
    world.thaw_agent(at);
    world.thaw_proxies(at);
}
