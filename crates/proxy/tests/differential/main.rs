//! Checks that a client gets from the proxy what it would get from PostgreSQL directly. Generated workloads run both
//! ways, and a difference is shrunk to a short script. docs/internals/conformance.md describes the environment variables.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

mod allowed;
mod client;
mod generate;
#[allow(dead_code)] // shared with the tests in ../proxy
#[path = "../proxy/harness.rs"]
mod harness;
mod history;
mod regressions;
mod run;
mod servers;
mod sessions;
mod shrink;
mod statements;
mod workload;

use std::ops::Range;
use std::sync::Mutex;

use run::Counts;
use statements::{FEATURES, Feature};

const QUICK_SEEDS: &str = "1..151";
/// The share of workloads that may end at an allowed difference.
const DIVERGED_PERCENT_MAX: u64 = 6;
const PROGRESS_INTERVAL: u64 = 500;
/// Seeds are shared among this many servers at most, one for each core.
const SERVERS_MAX: usize = 4;

#[test]
fn generated_workloads_get_the_same_results_through_the_proxy() {
    let (seeds, features) = (seeds(), features());
    let failures_max: usize = variable("FAILURES").map_or(1, |count| {
        count.parse().expect("TANIST_DIFFERENTIAL_FAILURES must be the number of differences to stop at")
    });
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = seeds.clone().take(cores.min(SERVERS_MAX)).count();
    let (seeds, failed) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    let next = || seeds.lock().unwrap().next().filter(|_| failed.lock().unwrap().len() < failures_max);
    let work = || {
        let (mut servers, mut counts) = (servers::Servers::start(), Counts::default());
        while let Some(seed) = next() {
            if seed.is_multiple_of(PROGRESS_INTERVAL) {
                println!("at seed {seed}");
            }
            if let Some(difference) =
                run::check(&mut servers, &generate::generate(seed, &features), &mut counts)
            {
                failed.lock().unwrap().push(seed);
                let shrunk = shrink::shrink(&mut servers, difference);
                println!(
                    "seed {seed}:\n{shrunk}\nFor regressions/:\n{}\n",
                    regressions::to_text(&shrunk.workload)
                );
            }
        }
        counts
    };
    let counts: Vec<Counts> = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        running.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    print_summary(&counts);
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "seeds {failed:?} differ; repeat one with TANIST_DIFFERENTIAL_SEEDS=<seed>");
    let workloads: u64 = counts.iter().map(|count| count.workloads).sum();
    let diverged: u64 = counts.iter().map(|count| count.diverged).sum();
    let is_representative = workloads >= 100 && variable("FEATURES").is_none();
    assert!(!is_representative || diverged * 100 <= workloads * DIVERGED_PERCENT_MAX, "too many ended early");
}

fn print_summary(counts: &[Counts]) {
    let sum = |field: &dyn Fn(&Counts) -> u64| counts.iter().map(field).sum::<u64>();
    let (workloads, steps, diverged) = (sum(&|c| c.workloads), sum(&|c| c.steps), sum(&|c| c.diverged));
    println!("{workloads} workloads, {steps} steps; {diverged} ended at an allowed difference");
    for (index, allowed) in allowed::ALLOWED.iter().enumerate() {
        println!("{:>7}  {}", sum(&|c| c.allowed[index]), allowed.reason);
    }
}

fn seeds() -> Range<u64> {
    let text = variable("SEEDS").unwrap_or_else(|| QUICK_SEEDS.to_string());
    let number = |text: &str| -> u64 {
        text.parse().expect("TANIST_DIFFERENTIAL_SEEDS must be a seed, or a range such as 1..10001")
    };
    let seeds = match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    };
    assert!(!seeds.is_empty(), "TANIST_DIFFERENTIAL_SEEDS={text} is empty: a range excludes its end");
    seeds
}

fn features() -> Vec<&'static Feature> {
    let Some(names) = variable("FEATURES") else { return FEATURES.iter().collect() };
    let find = |name| {
        FEATURES.iter().find(|feature| feature.name == name).unwrap_or_else(|| {
            let known: Vec<&str> = FEATURES.iter().map(|feature| feature.name).collect();
            panic!("TANIST_DIFFERENTIAL_FEATURES: {name:?} is not one of {}", known.join(","))
        })
    };
    names.split(',').map(find).collect()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("TANIST_DIFFERENTIAL_{name}")).ok().filter(|value| !value.is_empty())
}
