//! Models a large, busy database, on which work takes minutes. `slow n2 replay 90s` makes WAL replay take
//! that long, `slow n1 checkpoint 40s` lengthens the next checkpoint, and `slow n3 copy 120s` the next rewind
//! or clone.
//!
//! Slowness is not a fault, so `calm` does not end it. A restart begins the replay again.

use core::fmt::Write as _;

use super::{Fault, Topology, host_at};
use crate::base::clock::us;
use crate::base::rng::Rng;
use crate::base::syntax::span;

pub(super) const FAULT: Fault = Fault {
    name: "slow",
    verbs: &["slow"],
    draw: |_, _| None,
    act: |world, line| {
        Some((|| {
            let (at, lasts, now) = (host_at(world, line, 1)?, us(span(line.word(3))?), world.now);
            let backlog = &mut world.hosts[at].server.backlog;
            match line.word(2) {
                "replay" => (backlog.redo, backlog.replayed_at) = (lasts, now + lasts),
                "checkpoint" => backlog.checkpoint = lasts,
                "copy" => backlog.copy = lasts,
                other => return Err(format!("'{other}' is not replay, checkpoint or copy")),
            }
            Ok(())
        })())
    },
};

/// How many in 1000 random scenarios end with a change of primary on a large database.
const SCENARIOS_PER_MILLE: u64 = 40;
/// The longest replay, checkpoint or copy in a random scenario, in seconds.
const LONGEST_S: u64 = 130;

/// Appends slow work to some random scenarios. A separate generator keeps their other lines unchanged.
pub(crate) fn epilogue(text: &mut String, seed: u64, topology: &Topology, everybody: &str) {
    let mut rng = Rng::new(seed ^ 0x5107);
    if !rng.chance(SCENARIOS_PER_MILLE) {
        return;
    }
    for node in &topology.data {
        for work in ["replay", "checkpoint", "copy"] {
            let _ = writeln!(text, "slow {node} {work} {}s", rng.range(6, LONGEST_S));
        }
    }
    let power_loss: String = topology.all.iter().map(|node| format!("kill {node} for 2s\n")).collect();
    let events = ["kill leader postmaster\n", "kill leader for 9s\n", "maybe switchover\n", &power_loss];
    let meanwhile = if rng.chance(500) { "crash leader agent\n" } else { "" };
    let _ = write!(text, "{}wait 12s\n{meanwhile}", rng.of(&events));
    text.push_str("calm\nwait 2s\n");
    // The old primary serves during a switchover's checkpoint, which would satisfy the lines below too early.
    let _ = writeln!(text, "expect no-switchover within {}s", 4 * LONGEST_S);
    // Allow for replay on the candidate, then on its standby, and for rebuilding the old primary.
    let (serve_s, whole_s) = (4 * LONGEST_S, 6 * LONGEST_S);
    let _ = writeln!(text, "expect serving within {serve_s}s\nexpect rule {everybody} within {whole_s}s");
    let _ = writeln!(text, "expect serving within {serve_s}s");
}
