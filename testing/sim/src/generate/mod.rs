//! Generates a random scenario from a seed: a cluster, network conditions, a history, clients and faults.
//!
//! Each seed omits some kinds of faults entirely (swarm testing, Groce and others 2012). After the faults
//! end, the cluster must recover and accept writes.

pub mod bad_member;
pub mod cutover;
pub mod front;
pub mod promises;

use std::fmt::Write as _;

use crate::base::rng::Rng;
use crate::fault::operator::DEFAULT_TAGS;
use crate::fault::{FAULTS, Fault, Topology};
use crate::scenario::outage;

/// Writes must succeed within this time after the faults end.
pub const SERVE_WITHIN: &str = "60s";
/// All standbys must be synchronous again within this time after writes resume.
pub const HEALTHY_WITHIN: &str = "150s";

/// Scenarios that run the real Raft code instead of the model store, per mille.
const RAFT: u64 = 300;
/// Faults that the generator inserts explicitly instead of choosing them at random.
const NOT_DRAWN: [&str; 2] = ["calm", "restore"];
/// The number of timed outages at the end of a scenario.
const OUTAGES: usize = 2;

const CLUSTERS: [(&str, &[&str], &[&str]); 10] = [
    ("cluster n1 n2 witness w wal durability quorum", &["n1", "n2"], &["w"]),
    ("cluster n1 n2 witness w durability quorum", &["n1", "n2"], &["w"]),
    ("cluster n1 n2 n3 durability quorum", &["n1", "n2", "n3"], &[]),
    ("cluster n1 n2 n3 durability quorum", &["n1", "n2", "n3"], &[]),
    ("cluster n1 n2 n3 durability quorum acks 2", &["n1", "n2", "n3"], &[]),
    ("cluster n1 n2 witness w durability quorum-relaxed", &["n1", "n2"], &["w"]),
    ("cluster n1 n2 n3 witness u witness v durability quorum", &["n1", "n2", "n3"], &["u", "v"]),
    ("cluster n1 n2 n3 n4 n5 durability quorum acks 2", &["n1", "n2", "n3", "n4", "n5"], &[]),
    ("cluster n1 n2 n3 durability async", &["n1", "n2", "n3"], &[]),
    ("cluster n1 n2 witness w durability async", &["n1", "n2"], &["w"]),
];

/// The injection points for faults: before a step of an action, or after a command commits.
pub const POINTS: [&str; 44] = [
    "begin-term",
    "elect",
    "begin-and-elect",
    "opened",
    "rule-begin",
    "rule-end",
    "member-state",
    "join",
    "recruit:1",
    "recruit:2",
    "recruit:3",
    "recruit:4",
    "recruit:5",
    "promote:1",
    "promote:2",
    "promote:3",
    "promote:4",
    "promote:5",
    "promote:6",
    "promote:7",
    "barrier:1",
    "change-rule:1",
    "change-rule:2",
    "change-rule:3",
    "change-rule:4",
    "follow:1",
    "follow:2",
    "follow:3",
    "fence:1",
    "fence:2",
    "rewind:1",
    "rewind:2",
    "rewind:3",
    "rewind:4",
    "clone:1",
    "clone:2",
    "clone:3",
    "clone:4",
    "hand-over:1",
    "hand-over:2",
    "hand-over:3",
    "hand-over:4",
    "start:1",
    "checkpoint:1",
];

/// Precisely timed faults that random choice would almost never produce.
const TIMED_FAULTS: &[&str] = &[
    "opened any freeze it checkpointer for 5s",
    "recruit:5 any rogue 77 after 4ms",
    "begin-term any rogue 78 after 60ms",
    "rule-end any crash it agent\nwhen rule-end any cut it for 5s",
    "recruit:5 any crash it agent\nwhen recruit:5 any cut it for 4s",
    // After reporting for an election, an agent restarts and can reach only the old primary, which does not
    // know of the new term.
    "begin-term any cut leader for 900ms\nwhen recruit:1 any split it leader for 6s\n\
     when recruited any crash it agent\nmaybe failover",
    "half-streamed any kill it postmaster",
    "half-streamed any kill it for 900ms",
    "change-rule:4 any pause-host it for 40ms",
    "change-rule:1 any kill it postmaster",
    "change-rule:1 any freeze it walsender for 2s",
];

/// The scenario of `seed`, as text.
#[must_use]
pub fn generate(seed: u64) -> String {
    let mut rng = Rng::new(seed ^ 0x5EED);
    let (head, data, witnesses) = CLUSTERS[rng.below(CLUSTERS.len() as u64) as usize];
    let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    let asynchronous = head.contains("async");
    let mut topology = Topology {
        data: owned(data),
        all: owned(data).into_iter().chain(owned(witnesses)).collect(),
        asynchronous,
        guards_may_freeze: asynchronous && rng.chance(400),
        both: head.contains("acks 2"),
        losses: rng.chance(300),
        promoted: (!asynchronous && data.len() > 2).then(|| (*rng.of(data)).to_string()),
        wiped: None,
    };
    // With three or more copies, the scenario can wipe one disk, unless an operator also declares members
    // dead.
    if !asynchronous && data.len() > 2 && !topology.losses && rng.chance(350) {
        topology.wiped = Some((*rng.of(data)).to_string());
        topology.promoted = None;
    }
    let mut changes = DurabilityChanges::of(seed, head, topology.wiped.is_some());
    if changes.any() {
        // A manual promotion is unsafe while commits wait for no standby.
        topology.promoted = None;
    }
    let mut text = format!("seed {seed}\n{head}\n");
    // A separate generator keeps the faults of a seed independent of the kind of store.
    let raft = Rng::new(seed ^ 0x4AF7).chance(RAFT);
    weather(&mut text, &mut rng, raft);
    write_initial_state(&mut text, &mut rng, data.len());
    let _ = writeln!(text, "load {} {}ms", rng.range(3, 5), rng.range(100, 240));
    let kinds: Vec<&Fault> =
        FAULTS.iter().filter(|f| !NOT_DRAWN.contains(&f.name) && rng.chance(450)).collect();
    // If the scenario may wipe a disk, exclude operator and random commands, which could discard another copy
    // of the data.
    let kinds: Vec<&Fault> = kinds
        .into_iter()
        .filter(|f| topology.wiped.is_none() || !["operator", "rogue"].contains(&f.name))
        .collect();
    // In a scenario that may freeze guards, omit the faults that could stop an agent.
    let kinds: Vec<&Fault> = kinds
        .into_iter()
        .filter(|f| !topology.guards_may_freeze || !["agent", "pause-host", "disk"].contains(&f.name))
        .collect();
    let steps = rng.range(18, 34);
    let longest = *rng.of(&[500, 1200, 2000]);
    for _ in 0..steps {
        if rng.chance(250) {
            arm(&mut text, &mut rng, &topology, &kinds);
        } else {
            let line = draw(&mut rng, &topology, &kinds);
            let _ = writeln!(text, "{line}");
        }
        let _ = writeln!(text, "wait {}ms", rng.range(20, longest));
        changes.maybe_change(&mut text);
    }
    changes.revert(&mut text);
    with_ending(with_restores(text, seed, &topology), seed, &mut rng, &topology)
}

/// Ends all faults, then expects the cluster to recover and to survive further outages.
fn with_ending(mut text: String, seed: u64, rng: &mut Rng, topology: &Topology) -> String {
    // Reset maintenance and tags twice, because the store may still be unavailable the first time.
    let back = |n: &String| format!("maybe maintenance {n} off\nmaybe tag {n} {DEFAULT_TAGS}\n");
    let back: String = topology.data.iter().map(back).collect();
    let everybody = if topology.asynchronous { "nobody" } else { "all" };
    let _ = write!(
        text,
        "calm\nwait 2s\nmaybe resume\nmaybe cancel\n{back}obey\nexpect serving within {SERVE_WITHIN}\nmaybe resume\n{back}obey\n\
         expect rule {everybody} within {HEALTHY_WITHIN}\nexpect serving within {SERVE_WITHIN}\n"
    );
    outages(&mut text, rng, topology, everybody);
    crate::fault::obstruct::epilogue(&mut text, seed, everybody);
    crate::fault::slow::epilogue(&mut text, seed, topology, everybody);
    let _ = write!(text, "expect serving within {SERVE_WITHIN}\nwait 4s\nend\n");
    text
}

/// In half of the scenarios that can wipe a disk, restores that disk from snapshots instead of wiping it.
fn with_restores(text: String, seed: u64, topology: &Topology) -> String {
    // Use a separate random number generator, so that the other generated scenarios stay unchanged.
    let mut rng = Rng::new(seed ^ 0x5AA9);
    let Some(node) = topology.wiped.as_ref().filter(|_| rng.chance(500)) else { return text };
    let mut scenario = String::new();
    for line in text.replace("lose-disk", "roll-back").lines() {
        let _ = writeln!(scenario, "{line}");
        if line.starts_with("load") || (line.starts_with("wait") && rng.chance(100)) {
            let _ = writeln!(scenario, "snapshot {node}");
        } else if line.starts_with("wait") && rng.chance(300) {
            let _ = writeln!(scenario, "roll-back {node}");
        }
    }
    scenario
}

/// Appends long-lasting faults to the scenario, one at a time, each with a maximum allowed downtime.
fn outages(text: &mut String, rng: &mut Rng, topology: &Topology, everybody: &str) {
    // The limits hold at the current compatibility level. A real cluster has it from its creation.
    text.push_str("maybe raise-level\n");
    for _ in 0..OUTAGES {
        let rehearsal = outage::draw(rng, &topology.all, &topology.data, topology.asynchronous);
        let _ = write!(
            text,
            "wait 3s\n{rehearsal}\ncalm\nexpect serving within {SERVE_WITHIN}\n\
             expect rule {everybody} within {HEALTHY_WITHIN}\n"
        );
    }
}

/// Changes the durability in one scenario of ten: between quorum and relaxed, or from async to quorum and
/// back. A quorum scenario never becomes async, because its hosts may pause for longer than a lease.
struct DurabilityChanges {
    rng: Rng,
    first: &'static str,
    others: &'static [&'static str],
    changed: bool,
}

impl DurabilityChanges {
    fn of(seed: u64, head: &str, wiped: bool) -> DurabilityChanges {
        // A separate generator keeps the other scenarios unchanged.
        let mut rng = Rng::new(seed ^ 0xD07A);
        let (first, others): (_, &'static [_]) = match head.split("durability ").nth(1) {
            Some(kind) if kind.starts_with("async") => ("async", &["quorum", "async"]),
            Some(kind) if kind.starts_with("quorum-relaxed") => {
                ("quorum-relaxed", &["quorum", "quorum-relaxed"])
            }
            _ => ("quorum", &["quorum-relaxed", "quorum"]),
        };
        // Do not change the durability mode if the scenario wipes a disk. In a weaker mode, that disk could
        // hold the only copy of a commit.
        let any = rng.chance(100) && !wiped;
        DurabilityChanges { rng, first, others: if any { others } else { &[] }, changed: false }
    }

    fn any(&self) -> bool {
        !self.others.is_empty()
    }

    fn maybe_change(&mut self, text: &mut String) {
        if self.any() && self.rng.chance(150) {
            let _ = writeln!(text, "maybe durability {}", self.rng.of(self.others));
            self.changed = true;
        }
    }

    fn revert(&mut self, text: &mut String) {
        if self.changed {
            let _ = writeln!(text, "calm\nwait 2s\nmaybe durability {}", self.first);
        }
    }
}

fn weather(text: &mut String, rng: &mut Rng, raft: bool) {
    let (delay, jitter) = *rng.of(&[(200, 300), (500, 2000), (1000, 8000), (3000, 20_000)]);
    let mut per_mille = |most: u64| if rng.chance(500) { 0 } else { rng.below(most) };
    let (loss, twice, stray) = (per_mille(60), per_mille(40), per_mille(40));
    let (lost, late, slow) = (per_mille(150), per_mille(150), per_mille(250));
    let _ = writeln!(
        text,
        "weather {}ms {}ms loss {loss} twice {twice} stray {stray}",
        (delay + 500) / 1000,
        (jitter + 500) / 1000
    );
    let raft = if raft { " raft" } else { "" };
    let _ = writeln!(text, "store lost {lost} late {late} slow {slow}{raft}");
}

/// Starts with a new cluster, or with one that has been through several terms.
fn write_initial_state(text: &mut String, rng: &mut Rng, data: usize) {
    let terms = rng.range(1, 6);
    let tail = if terms > 1 && data > 2 && rng.chance(400) { " tail" } else { "" };
    match rng.below(12) {
        0 => text.push_str("lead n1\n"),
        1 => drop(writeln!(text, "late {terms} changing")),
        2 => drop(writeln!(text, "late {terms} revoking")),
        3 => drop(writeln!(text, "late {terms} elected")),
        _ => drop(writeln!(text, "late {terms}{tail}")),
    }
}

/// The faults most likely to end a term.
const ENDS_A_TERM: [&str; 6] = [
    "kill leader postmaster",
    "kill leader for 2500ms",
    "crash leader guard",
    "cut leader for 5500ms",
    "maybe switchover",
    "kill leader checkpointer",
];

fn draw(rng: &mut Rng, topology: &Topology, kinds: &[&Fault]) -> String {
    if rng.chance(170) {
        return (*rng.of(&ENDS_A_TERM)).to_string();
    }
    for _ in 0..20 {
        if kinds.is_empty() {
            break;
        }
        if let Some(line) = (rng.of(kinds).draw)(rng, topology) {
            return line;
        }
    }
    format!("kill {} postmaster", topology.node(rng))
}

/// Appends a precisely timed fault, usually for the host that reaches an injection point.
fn arm(text: &mut String, rng: &mut Rng, topology: &Topology, kinds: &[&Fault]) {
    let point = rng.of(&POINTS);
    let most = if topology.asynchronous { 500 } else { 3000 };
    if topology.wiped.is_none() && !topology.guards_may_freeze && rng.chance(150) {
        let special = rng.of(TIMED_FAULTS);
        let number = rng.below(1_000_000);
        let special = special
            .replace("rogue 77", &format!("rogue {number}"))
            .replace("rogue 78", &format!("rogue {number}"));
        let _ = writeln!(text, "when {special}");
        return;
    }
    if topology.losses && topology.data.len() > 2 && rng.chance(120) {
        // One standby lags, and a more advanced one is unreachable when the operator declares the primary
        // dead.
        let (less, more) = (rng.of(topology.data.as_slice()), rng.of(topology.data.as_slice()));
        let _ = writeln!(
            text,
            "cut {less} leader for 3s\nwait 900ms\ncut {more} for 4s\nmaybe failover losing leader"
        );
        return;
    }
    if topology.asynchronous && rng.chance(200) {
        // The primary receives the reply to its last store read, but never learns of the next term.
        text.push_str("when begin-term any mute leader for 7s\nmaybe failover\n");
        return;
    }
    if topology.asynchronous && rng.chance(150) {
        // A server is isolated during its promotion, under a guard that has just restarted.
        text.push_str("when promote:7 any cut it for 7s\ncrash leader guard\n");
        return;
    }
    if topology.both && rng.chance(200) {
        // Isolate a standby, so that commits temporarily need one acknowledgment fewer.
        let _ = writeln!(text, "cut {} leader for 4s\nwait 9s", rng.of(topology.data.as_slice()));
        return;
    }
    let line = match rng.below(8) {
        0..=6 if topology.guards_may_freeze => "kill it".to_string(),
        0 | 1 => "kill it".to_string(),
        2 => "crash it agent".to_string(),
        3 => format!("freeze it agent for {}ms", rng.range(100, 2500)),
        4 => "kill it postmaster".to_string(),
        5 => format!("cut it for {}ms", rng.range(100, 3000)),
        6 => format!("pause-host it for {}ms", rng.range(50, most)),
        _ => draw(rng, topology, kinds),
    };
    let _ = writeln!(text, "when {point} any {line}");
}
