//! Generates a scenario that tests `tanist status` while random faults last.

use std::fmt::Write as _;

use super::{CLUSTERS, HEALTHY_WITHIN, RAFT, SERVE_WITHIN, draw, weather};
use crate::base::rng::Rng;
use crate::fault::{FAULTS, Fault, Topology};

const KINDS: [&str; 9] = ["host", "process", "agent", "freeze", "cut", "disk", "replay", "store", "clock"];
const ROUNDS: usize = 2;

/// The scenario of `seed`, as text.
#[must_use]
pub fn generate_with_promises(seed: u64) -> String {
    let mut rng = Rng::new(seed ^ 0x9801);
    let (head, data, witnesses) = *rng.of(&CLUSTERS);
    let topology = Topology {
        data: data.iter().map(ToString::to_string).collect(),
        all: data.iter().chain(witnesses).map(ToString::to_string).collect(),
        asynchronous: head.contains("async"),
        guards_may_freeze: false,
        both: head.contains("acks 2"),
        losses: false,
        promoted: None,
        wiped: None,
    };
    let kinds: Vec<&Fault> = FAULTS.iter().filter(|fault| KINDS.contains(&fault.name)).collect();
    assert_eq!(kinds.len(), KINDS.len(), "every kind of fault exists");
    let mut text = format!("seed {seed}\n{head}\n");
    let raft = rng.chance(RAFT);
    weather(&mut text, &mut rng, raft);
    text.push_str("lead n1\nload 3 150ms\n");
    for _ in 0..ROUNDS {
        for _ in 0..rng.range(1, 3) {
            let fault = draw(&mut rng, &topology, &kinds);
            if is_beyond_the_model(&fault) {
                continue;
            }
            let lasting = fault.split_once(" for ").map(|(fault, _)| format!("{fault} for 60s"));
            let fault = lasting.filter(|_| rng.chance(800)).unwrap_or(fault);
            let _ = write!(text, "{fault}\nwait {}ms\n", rng.range(20, 6000));
        }
        let everybody = if topology.asynchronous { "nobody" } else { "all" };
        let _ = write!(
            text,
            "examine {}\ncalm\nexpect serving within {SERVE_WITHIN}\nexpect rule {everybody} within {HEALTHY_WITHIN}\n",
            topology.any(&mut rng)
        );
        // A request to a stalled disk or a leaderless store keeps its time of completion after `calm`.
        if text.contains("stall ") || text.contains("leaderless ") {
            text.push_str("wait 45s\n");
        }
    }
    text + &format!("wait 10s\nexpect serving within {SERVE_WITHIN}\nend\n")
}

/// The agent's test of a login and a commit, which finds a stopped backend or checkpointer, is not modeled. Only
/// the primary has WAL senders that could be stopped.
fn is_beyond_the_model(fault: &str) -> bool {
    let words: Vec<&str> = fault.split(' ').collect();
    match words[..] {
        ["freeze", _, "backend" | "checkpointer", ..] => true,
        ["freeze", node, "walsender", ..] => node != "leader",
        _ => false,
    }
}
