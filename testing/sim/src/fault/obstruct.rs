//! Keeps one standby or all of them from working: `obstruct n2 login`, `obstruct standbys directory`.
//!
//! `calm` ends `directory`, `login` and `copy`. The agents have to repair `damage`, `gap`, `limits` and `rewind`.

use core::fmt::Write as _;

use cluster::command::Kind;
use cluster::report::ServerState;

use super::{Fault, host_at};
use crate::base::rng::Rng;
use crate::base::server::Obstacle;
use crate::base::syntax::ScenarioLine;
use crate::world::World;

pub(super) const FAULT: Fault = Fault {
    name: "obstruct",
    verbs: &["obstruct"],
    draw: |_, _| None,
    act: |world, line| Some(obstruct(world, line)),
};

/// How many random scenarios per thousand apply an `obstruct` fault to all standbys.
const SCENARIOS_PER_MILLE: u64 = 40;

const OBSTACLES: [(&str, Obstacle); 6] = [
    ("directory", Obstacle::Directory),
    ("login", Obstacle::Login),
    ("copy", Obstacle::Copy),
    ("damage", Obstacle::Damage),
    ("gap", Obstacle::Gap),
    ("limits", Obstacle::Limits),
];

/// Appends `obstruct` faults to some random scenarios. A separate random number generator keeps their other
/// lines unchanged.
pub(crate) fn epilogue(text: &mut String, seed: u64, everybody: &str) {
    let mut rng = Rng::new(seed ^ 0x0B57);
    if !rng.chance(SCENARIOS_PER_MILLE) {
        return;
    }
    text.push_str("expect replicating within 150s\n");
    for _ in 0..2 {
        let _ = writeln!(text, "obstruct standbys {}", rng.of(&OBSTACLES).0);
    }
    let meanwhile =
        *rng.of(&["", "", "crash leader agent\n", "crash n2 agent\n", "kill leader postmaster\n"]);
    let _ = writeln!(text, "wait {}s\n{meanwhile}wait {}s\ncalm", rng.range(1, 60), rng.range(1, 30));
    text.push_str("expect serving within 150s\nexpect replicating within 150s\n");
    let _ = writeln!(text, "expect rule {everybody} within 60s");
}

fn obstruct(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let (_, obstacle) = OBSTACLES
        .into_iter()
        .chain([("version", Obstacle::Version), ("rewind", Obstacle::Rewind)])
        .find(|(name, _)| *name == line.word(2))
        .ok_or("unknown obstacle")?;
    let is_standby =
        |at: &usize| world.hosts[*at].kind == Kind::Data && !world.truth.is_led_by(&world.hosts[*at].name);
    let hosts = match line.word(1) {
        "standbys" => (0..world.hosts.len()).filter(is_standby).collect(),
        _ => vec![host_at(world, line, 1)?],
    };
    for at in hosts {
        match obstacle {
            Obstacle::Directory | Obstacle::Damage => world.kill_server(at),
            Obstacle::Login | Obstacle::Gap => world.end_receiver(at),
            Obstacle::Limits if world.hosts[at].server.state != ServerState::Standby => continue,
            Obstacle::Limits => world.hosts[at].server.replay_paused = true,
            Obstacle::Copy | Obstacle::Rewind | Obstacle::Version => {}
        }
        world.hosts[at].server.obstacles.insert(obstacle);
    }
    Ok(())
}
