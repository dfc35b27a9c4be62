//! A breadth-first search, so that the first counterexample is a shortest one.
//!
//! Only 64-bit fingerprints of each visited world and its predecessor are kept. A collision would hide some
//! worlds; among n worlds its probability is n² / 2⁶⁵, or 0.03% for 100 million.
//!
//! `stateright` 0.31 is not used, because it stores the whole path to each queued state and has no symmetry
//! reduction in breadth-first search.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::time::{Duration, Instant};

use crate::explorer::Explorer;
use crate::fingerprint::fingerprint;
use crate::invariant::Invariant;
use crate::step::Step;
use crate::world::World;

/// Resource limits at which an incomplete search stops.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub worlds: usize,
    pub time: Duration,
}

#[derive(Clone, Debug)]
pub struct SearchResult {
    /// Distinct worlds, after symmetry reduction.
    pub worlds: usize,
    /// Distinct cluster states.
    pub states: usize,
    /// Steps that were tried.
    pub steps: u64,
    /// The number of steps to the deepest visited world.
    pub depth: usize,
    pub time: Duration,
    /// Whether the search ended without reaching a resource limit.
    pub complete: bool,
    /// The violated invariant and its counterexample, with one line per step.
    pub violation: Option<(Invariant, Vec<String>)>,
}

/// Uses a fingerprint unchanged as its hash value, since it is already a hash.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, _: &[u8]) {
        unreachable!("only fingerprints are hashed")
    }
    fn write_u64(&mut self, n: u64) {
        self.0 = n;
    }
}

type VisitedStates = HashMap<u64, u64, BuildHasherDefault<IdentityHasher>>;

/// The serialized worlds at one depth.
#[derive(Default)]
struct Level {
    bytes: Vec<u8>,
    count: usize,
}

impl Level {
    fn push(&mut self, world: &World) {
        postcard::to_extend(world, &mut self.bytes).expect("a world can be written into memory");
        self.count += 1;
    }
}

/// Visits every world within the bounds, stopping at a violation or a limit. `progress` receives each depth,
/// its number of worlds and the total so far.
pub fn search(
    explorer: &mut Explorer,
    limits: Limits,
    mut progress: impl FnMut(usize, usize, usize),
) -> SearchResult {
    let began = Instant::now();
    let mut visited = VisitedStates::default();
    let first = explorer.first();
    visited.insert(fingerprint(&first), 0);
    let mut level = Level::default();
    level.push(&first);
    let mut found = SearchResult {
        worlds: 1,
        states: 0,
        steps: 0,
        depth: 0,
        time: Duration::ZERO,
        complete: true,
        violation: None,
    };
    while level.count > 0 && found.complete && found.violation.is_none() {
        progress(found.depth, level.count, visited.len());
        level = expand_level(explorer, &level, &mut visited, &mut found, |worlds| {
            worlds >= limits.worlds || began.elapsed() >= limits.time
        });
    }
    found.worlds = visited.len();
    found.states = explorer.store.len();
    found.time = began.elapsed();
    found
}

fn expand_level(
    explorer: &mut Explorer,
    level: &Level,
    visited: &mut VisitedStates,
    found: &mut SearchResult,
    is_enough: impl Fn(usize) -> bool,
) -> Level {
    let mut next = Level::default();
    let mut rest = level.bytes.as_slice();
    while !rest.is_empty() {
        let (world, left): (World, _) = postcard::take_from_bytes(rest).expect("written above");
        rest = left;
        let from = fingerprint(&world);
        explorer.explore(&world);
        for (_, reached) in std::mem::take(&mut explorer.found) {
            found.steps += 1;
            let canonical = explorer.canonical(&reached);
            let mark = fingerprint(&canonical);
            if visited.contains_key(&mark) {
                continue;
            }
            visited.insert(mark, from);
            if let Some(invariant) = explorer.broken(&canonical) {
                found.violation = Some((invariant, trace(explorer, visited, mark)));
                found.depth += 1;
                return next;
            }
            next.push(&canonical);
        }
        if is_enough(visited.len()) {
            found.complete = false;
            return next;
        }
    }
    found.depth += usize::from(next.count > 0);
    next
}

/// Reconstructs the path to `last` by replaying it, so that node names stay consistent.
fn trace(explorer: &mut Explorer, visited: &VisitedStates, last: u64) -> Vec<String> {
    let mut marks = vec![last];
    while let Some(before) = visited.get(marks.last().expect("it began with one")).filter(|m| **m != 0) {
        marks.push(*before);
    }
    let mut world = explorer.first();
    let mut lines = Vec::new();
    for mark in marks.iter().rev().skip(1) {
        explorer.explore(&world);
        let all = std::mem::take(&mut explorer.found);
        let taken = all.into_iter().find(|(_, to)| fingerprint(&explorer.canonical(to)) == *mark);
        let (step, to) = taken.expect("the search went this way");
        world = to;
        lines.push(line(step, &world, explorer));
    }
    lines
}

fn line(step: Step, world: &World, explorer: &Explorer) -> String {
    let summary = explorer.store.summary(world.state);
    let logs: Vec<String> =
        world.nodes.iter().take(explorer.bounds.nodes.into()).map(|n| format!("[{}]", n.log)).collect();
    let acked: Vec<String> = (world.acked.iter().enumerate())
        .filter(|(_, lsn)| **lsn > 0)
        .map(|(term, lsn)| format!("{term}:{lsn}"))
        .collect();
    let acked = if acked.is_empty() { String::new() } else { format!("  acknowledged {}", acked.join(" ")) };
    let step = step.to_string();
    format!("term {}  {step:<62}  {}{acked}", summary.term, logs.join(" "))
}

impl Explorer {
    /// Replaces `found` with all successors of `world`.
    pub(crate) fn explore(&mut self, world: &World) {
        self.found.clear();
        self.commands(world);
        self.cutover(world);
        for i in (0..self.bounds.nodes).filter(|i| !world.nodes[*i as usize].frozen) {
            self.agent(world, i);
            self.serve(world, i);
        }
    }
}
