//! Operator commands at random times, whose rejection is ignored: `maybe switchover n2`.

use super::{Fault, Topology};
use crate::base::rng::Rng;

pub(super) const FAULT: Fault = Fault {
    name: "operator",
    verbs: &["maybe"],
    draw,
    act: |world, line| {
        let asked =
            crate::base::syntax::ScenarioLine { number: line.number, words: line.words[1..].to_vec() };
        let _ = crate::actor::operator::ask(world, &asked);
        Some(Ok(()))
    },
};

/// Resets the tags that random scenarios set.
pub(crate) const DEFAULT_TAGS: &str = "no_sync=false no_failover=false no_vote=false delay_s=0 upstream=";

fn draw(rng: &mut Rng, topology: &Topology) -> Option<String> {
    let node = rng.of(topology.data.as_slice()).clone();
    Some(match rng.below(30) {
        2 | 14 if topology.losses => {
            let other = rng.of(topology.data.as_slice());
            let names = if *other == node { node } else { format!("{node},{other}") };
            // Sometimes a surviving member is unreachable during the forced failover.
            let cut = format!("cut {} for 4s\nwait 700ms\n", rng.of(topology.data.as_slice()));
            format!("{}maybe failover losing {names}", if rng.chance(500) { &cut } else { "" })
        }
        0..=2 => "maybe switchover".to_string(),
        3..=5 => format!("maybe switchover {node}"),
        6 => format!("maybe failover {node}"),
        7 => "maybe failover".to_string(),
        8 | 9 => format!("maybe reinit {node}"),
        10 => "maybe pause".to_string(),
        11 | 12 => "maybe resume".to_string(),
        13 if !topology.asynchronous => format!("maybe acks {}", rng.range(1, 2)),
        15 => format!("maybe remove {node}"),
        16 => format!("maybe add {node}"),
        17 => "maybe cancel".to_string(),
        18 => "maybe restart".to_string(),
        19 => format!("maybe restart {node} anyway"),
        20 => "maybe restart leader-first anyway".to_string(),
        21 => format!("maybe maintenance {node} on"),
        22 | 23 => format!("maybe maintenance {node} off"),
        24 => format!("maybe tag {node} {}", rng.of(&["no_sync", "no_failover", "no_vote"])),
        25 => format!("maybe tag {node} {DEFAULT_TAGS}"),
        26 => format!("maybe tag {node} delay_s=3"),
        27 | 28 => format!("maybe tag {node} upstream={}", rng.of(topology.data.as_slice())),
        _ => "maybe switchover".to_string(),
    })
}
