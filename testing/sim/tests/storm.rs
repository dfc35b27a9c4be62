//! What storms are worth: they hold, they are the same every time, and they
//! catch every deliberate mistake.
//!
//! One test at a time, since a deliberate mistake is one of the whole process.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sim::mutation::{self, Mutation};
use sim::{generate, generate_with_proxies, run, shrink};

/// Each mistake with what breaks an invariant, or does not heal, by it.
const CAUGHT: &str = include_str!("caught.txt");

static ALONE: Mutex<()> = Mutex::new(());

fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Each line: the mistake, and what catches it: a seed, `front:` and one of a storm with proxies, or a scenario.
fn caught() -> Vec<(&'static str, &'static str)> {
    let lines = CAUGHT.lines().filter(|l| !l.starts_with('#'));
    lines.filter_map(|l| l.split_once(' ')).collect()
}

fn scenario_of(what: &str) -> String {
    if let Some(seed) = what.strip_prefix("front:").and_then(|seed| seed.parse().ok()) {
        return generate_with_proxies(seed);
    }
    match what.parse() {
        Ok(seed) => generate(seed),
        Err(_) => {
            let path = format!("{}/../../scenarios/{what}.story", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(&path).expect(&path)
        }
    }
}

#[test]
fn every_mistake_is_caught_by_the_seed_that_is_pinned_for_it() {
    let _alone = alone();
    let mut wrong = Vec::new();
    for (name, what) in caught() {
        let mistake = mutation::named(name).unwrap_or_else(|| panic!("there is no mistake '{name}'"));
        let scenario = scenario_of(what);
        if run(&scenario, Some(mistake), false).1.is_ok() {
            wrong.push(format!("{name} goes unnoticed by {what}"));
        }
        if let Err(failure) = run(&scenario, None, false).1 {
            wrong.push(format!("{what} fails without {name}: {}", failure.text));
        }
    }
    Mutation::arm(None);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_mistake_has_a_pinned_seed() {
    let pinned: BTreeSet<&str> = caught().iter().map(|(name, _)| *name).collect();
    let all: BTreeSet<&str> = mutation::all().map(|(name, _)| name).collect();
    let missing: Vec<_> = all.difference(&pinned).collect();
    assert!(missing.is_empty(), "nothing shows that these are caught: {missing:?}");
}

#[test]
fn storms_with_proxies_hold_and_everybody_is_served() {
    let _alone = alone();
    for seed in 1..21 {
        let outcome = run(&generate_with_proxies(seed), None, false).1;
        assert!(outcome.is_ok(), "front:{seed}: {}", outcome.unwrap_err().text);
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_byte_by_byte() {
    let _alone = alone();
    for (seed, scenario) in
        [3, 17, 4711].into_iter().flat_map(|s| [(s, generate(s)), (s, generate_with_proxies(s))])
    {
        let (one, other) = (run(&scenario, None, true).0, run(&scenario, None, true).0);
        assert_eq!(one.trace.text(), other.trace.text(), "seed {seed}");
        assert_eq!(one.trace.digest(), other.trace.digest(), "seed {seed}");
        assert!(one.trace.text().lines().count() > 50, "a trace tells what happened");
    }
}

#[test]
fn a_storm_that_fails_is_cut_down_to_a_story_that_still_does() {
    let _alone = alone();
    let (name, what) = caught()[0];
    let mistake = mutation::named(name);
    let whole = scenario_of(what);
    let short = shrink(&whole, mistake);
    assert!(short.lines().count() < whole.lines().count(), "{short}");
    assert!(run(&short, mistake, false).1.is_err(), "{short}");
    Mutation::arm(None);
}

#[test]
fn storms_hold_and_the_cluster_heals() {
    let _alone = alone();
    let number =
        |name: &str, default| std::env::var(name).ok().and_then(|v| v.parse().ok()).unwrap_or(default);
    let (first, count) = (number("FIRST", 1u64), number("SEEDS", 40u64));
    for seed in first..first + count {
        let outcome = run(&generate(seed), None, false).1;
        assert!(outcome.is_ok(), "seed {seed}: {}", outcome.unwrap_err().text);
    }
}
