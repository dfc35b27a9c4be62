//! Runs randomized simulations: `cargo run --release -p sim -- --seeds 1..1000`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use sim::mutation::{self, Mutation};
use sim::{RunCounters, ScenarioFailure, World, generate, generate_with_proxies, run, shrink};

const USAGE: &str = concat!(
    "usage: sim --seeds A..B [--mutation NAME] [--stop-at-first] [--threads N] [--marks]\n",
    "           [--front]                        add proxies and applications\n",
    "           [--cutovers]                     add major upgrades and restores in place\n",
    "           [--bad-member]                   add a member with damaged WAL, a defect or manual promotions\n",
    "           [--promises]                     test the status instead, while faults last\n",
    "           [--scenarios DIR]                also run the scenario files in DIR\n",
    "           [--reached FILE]                 fail unless every coverage mark in FILE is reached\n",
    "       sim --replay SEED [--front] [--cutovers] [--bad-member] [--promises] [--mutation NAME]\n",
    "                                            print the trace of one seed, and shrink it if it fails\n",
    "       sim --scenario FILE [--mutation NAME]   print the trace of one scenario file\n",
    "       sim --list-mutations",
);

struct Options {
    seeds: std::ops::Range<u64>,
    replay: Option<u64>,
    scenario: Option<String>,
    mutation: Option<Mutation>,
    first: bool,
    threads: usize,
    marks: bool,
    scenarios: Option<String>,
    reached: Option<String>,
    front: bool,
    cutovers: bool,
    bad_member: bool,
    promises: bool,
}

impl Options {
    fn random_scenario(&self, seed: u64) -> String {
        if self.promises {
            return sim::generate_with_promises(seed);
        }
        let mut scenario = if self.front { generate_with_proxies(seed) } else { generate(seed) };
        if self.bad_member {
            scenario = sim::with_bad_member(&scenario, seed);
        }
        if self.cutovers { sim::cutover::with_cutovers(&scenario, seed) } else { scenario }
    }
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.iter().any(|w| w == "--list-mutations") {
        mutation::all().for_each(|(name, _)| println!("{name}"));
        return ExitCode::SUCCESS;
    }
    match wanted(&words) {
        Err(why) => {
            eprintln!("{why}\n{USAGE}");
            ExitCode::from(2)
        }
        Ok(w) => match (&w.scenario, w.replay) {
            (Some(path), _) => run_file(path, w.mutation),
            (None, Some(seed)) => replay(seed, &w),
            (None, None) => run_seeds(&w),
        },
    }
}

fn wanted(words: &[String]) -> Result<Options, String> {
    let mut w = Options {
        seeds: 1..601,
        replay: None,
        scenario: None,
        mutation: None,
        first: false,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        marks: false,
        scenarios: None,
        reached: None,
        front: false,
        cutovers: false,
        bad_member: false,
        promises: false,
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(format!("{word} needs a value"));
        match word.as_str() {
            "--seeds" => {
                let (a, b) = value()?.split_once("..").ok_or("--seeds A..B")?;
                let number = |t: &str| t.parse::<u64>().map_err(|_| format!("'{t}' is no number"));
                w.seeds = number(a)?..number(b)?;
            }
            "--mutation" => {
                let name = value()?;
                let found = mutation::named(name).ok_or(format!("there is no mutation '{name}'"))?;
                w.mutation = Some(found);
            }
            "--replay" => w.replay = Some(value()?.parse().map_err(|_| "--replay SEED")?),
            "--scenario" => w.scenario = Some(value()?.clone()),
            "--threads" => w.threads = value()?.parse().map_err(|_| "--threads N")?,
            "--stop-at-first" => w.first = true,
            "--marks" => w.marks = true,
            "--front" => w.front = true,
            "--cutovers" => w.cutovers = true,
            "--bad-member" => w.bad_member = true,
            "--promises" => w.promises = true,
            "--scenarios" => w.scenarios = Some(value()?.clone()),
            "--reached" => w.reached = Some(value()?.clone()),
            other => return Err(format!("'{other}' is not known")),
        }
    }
    Ok(w)
}

fn run_file(path: &str, mutation: Option<Mutation>) -> ExitCode {
    let Ok(text) = std::fs::read_to_string(path) else {
        eprintln!("{path} can't be read");
        return ExitCode::from(2);
    };
    let (world, outcome) = run(&text, mutation, true);
    print!("{}", world.trace.text());
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("{}", failure.text);
            ExitCode::FAILURE
        }
    }
}

fn replay(seed: u64, w: &Options) -> ExitCode {
    let (scenario, mutation) = (w.random_scenario(seed), w.mutation);
    let (world, outcome) = run(&scenario, mutation, true);
    print!("{}", world.trace.text());
    let Err(failure) = outcome else {
        println!("seed {seed} holds, digest {:016x}", world.trace.digest());
        return ExitCode::SUCCESS;
    };
    println!("{}\nshrunk:\n{}", failure.text, shrink(&scenario, mutation));
    ExitCode::FAILURE
}

#[derive(Default)]
struct RunSummary {
    faults: Vec<u64>,
    terms: Vec<u64>,
    changes: Vec<u64>,
    operations: Vec<u64>,
    events: u64,
    epochs: u64,
    /// The sum of the runs' digests, which a refactoring must not change.
    digest: u64,
    simulated_us: u64,
    lost_in_async: u64,
    violations: u64,
    liveness: u64,
    seeds: u64,
    failed: Vec<u64>,
    marks: BTreeSet<String>,
}

impl RunSummary {
    fn add(&mut self, seed: u64, world: &World, outcome: &Result<(), ScenarioFailure>) {
        let RunCounters { faults, terms, epochs, changes, operations, events, lost_in_async } = world.counts;
        self.seeds += 1;
        self.faults.push(faults);
        self.terms.push(terms);
        self.changes.push(changes);
        self.operations.push(operations);
        self.events += events;
        self.epochs += epochs;
        self.digest = self.digest.wrapping_add(world.trace.digest());
        self.lost_in_async += lost_in_async;
        self.simulated_us += world.now;
        if let Err(failure) = outcome {
            let violated = failure.invariant.is_some();
            self.violations += u64::from(violated);
            self.liveness += u64::from(!violated);
            self.failed.push(seed);
        }
        self.marks.extend(world.marks.iter().cloned());
    }
}

fn run_seeds(w: &Options) -> ExitCode {
    let began = Instant::now();
    let next = AtomicU64::new(w.seeds.start);
    let tally = Mutex::new(RunSummary::default());
    std::thread::scope(|scope| {
        for _ in 0..w.threads.max(1) {
            scope.spawn(|| work(w, &next, &tally));
        }
    });
    let mut t = tally.into_inner().unwrap_or_default();
    t.failed.sort_unstable();
    let well = run_scenarios(w, &mut t.marks) & all_reached(w, &t.marks);
    if w.marks {
        t.marks.iter().for_each(|m| println!("mark {m}"));
    }
    summary(&mut t, began.elapsed().as_secs_f64(), w);
    if well && t.violations + t.liveness == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the scenario files, collects their coverage marks and returns whether all passed.
fn run_scenarios(w: &Options, marks: &mut BTreeSet<String>) -> bool {
    let files = w.scenarios.iter().flat_map(std::fs::read_dir).flatten().flatten().map(|e| e.path());
    let mut well = true;
    for path in files.filter(|p| p.extension().is_some_and(|x| x == "scenario")) {
        let (world, outcome) = run(&std::fs::read_to_string(&path).unwrap_or_default(), w.mutation, false);
        marks.extend(world.marks);
        if let Err(failure) = outcome {
            println!("{}: {}", path.display(), failure.text);
            well = false;
        }
    }
    well
}

/// Whether the runs reached every coverage mark in the `--reached` file.
fn all_reached(w: &Options, marks: &BTreeSet<String>) -> bool {
    let Some(file) = &w.reached else { return true };
    let Ok(text) = std::fs::read_to_string(file) else {
        eprintln!("{file} can't be read");
        return false;
    };
    let wanted = text.lines().filter(|l| !l.is_empty() && !l.starts_with('#'));
    let missing: Vec<&str> = wanted.filter(|m| !marks.contains(*m)).collect();
    missing.iter().for_each(|m| println!("not reached: {m}"));
    missing.is_empty()
}

fn work(w: &Options, next: &AtomicU64, tally: &Mutex<RunSummary>) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= w.seeds.end {
            return;
        }
        let scenario = w.random_scenario(seed);
        let (world, outcome) = run(&scenario, w.mutation, false);
        let Ok(mut tally) = tally.lock() else { return };
        tally.add(seed, &world, &outcome);
        if let Err(failure) = outcome {
            let mutation = w.mutation.map(|m| format!(" --mutation {}", m.name())).unwrap_or_default();
            let first = failure.text.lines().nth(1).unwrap_or("").trim();
            let front = if w.front { " --front" } else { "" };
            let cutovers = if w.cutovers { " --cutovers" } else { "" };
            let bad_member = if w.bad_member { " --bad-member" } else { "" };
            let promises = if w.promises { " --promises" } else { "" };
            println!(
                "seed {seed}: {first}\n  cargo run --release -p sim -- --replay {seed}{front}{cutovers}{bad_member}{promises}{mutation}"
            );
            if w.first {
                next.store(w.seeds.end, Ordering::Relaxed);
            }
        }
    }
}

fn median(all: &mut [u64]) -> u64 {
    all.sort_unstable();
    all.get(all.len() / 2).copied().unwrap_or(0)
}

fn summary(t: &mut RunSummary, seconds: f64, w: &Options) {
    println!(
        "{{\"seeds\": {}, \"first_seed\": {}, \"mutation\": {}, \"simulated_hours\": {:.2}, \"median_faults\": {}, \
         \"median_terms\": {}, \"median_rule_changes\": {}, \"median_operations\": {}, \"events\": {}, \
         \"epochs\": {}, \"lost_in_async\": {}, \"violations\": {}, \"liveness_failures\": {}, \"failed_seeds\": {:?}, \
         \"digest\": \"{:016x}\", \"seeds_per_minute\": {:.0}, \"seconds\": {:.1}}}",
        t.seeds,
        w.seeds.start,
        w.mutation.map_or("null".to_string(), |m| format!("\"{}\"", m.name())),
        t.simulated_us as f64 / 3.6e9,
        median(&mut t.faults),
        median(&mut t.terms),
        median(&mut t.changes),
        median(&mut t.operations),
        t.events,
        t.epochs,
        t.lost_in_async,
        t.violations,
        t.liveness,
        t.failed.iter().take(20).collect::<Vec<_>>(),
        t.digest,
        t.seeds as f64 * 60.0 / seconds.max(0.001),
        seconds,
    );
}
