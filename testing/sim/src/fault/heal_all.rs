//! Ends all faults: `calm`.

use super::{Fault, guard, host, pause_host};
use crate::base::network::LinkConditions;
use crate::base::server::Obstacle;
use crate::world::World;

pub(super) const FAULT: Fault = Fault {
    name: "calm",
    verbs: &["calm"],
    draw: |_, _| None,
    act: |world, _| {
        calm(world);
        Some(Ok(()))
    },
};

fn calm(world: &mut World) {
    world.armed.clear();
    world.raft_calm();
    world.calms += 1;
    world.network.heal();
    world.calm_front();
    world.network.weather = LinkConditions { loss: 0, twice: 0, stray: 0, ..world.network.weather };
    (world.store.leaderless_until, world.store.lost_replies, world.store.late_updates) = (0, 0, 0);
    world.store.slow_reload = 0;
    for at in 0..world.hosts.len() {
        world.hosts[at].disk.heal();
        // These obstacles remain, because the agent is expected to repair them.
        let lasting = [Obstacle::Damage, Obstacle::Gap, Obstacle::Limits, Obstacle::Rewind];
        world.hosts[at].server.obstacles.retain(|obstacle| lasting.contains(obstacle));
        pause_host::resume(world, at);
        guard::thaw(world, at);
        host::on(world, at);
        if world.hosts[at].server.runs() {
            world.hosts[at].server.replay_paused = world.hosts[at].server.has_any(&[Obstacle::Limits]);
            world.thaw_processes(at);
        }
        if world.hosts[at].agent.stopped {
            world.hosts[at].agent.stopped = false;
            world.thaw_agent(at);
        }
    }
    world.observed.terms_at_heal = Some(world.truth.leadership.term.0);
}
