//! Fault injection, with one file for each kind of fault.
//!
//! Each kind can generate random scenario lines and run them. A lasting fault ends after its duration (`for
//! 2s`) or at the next `calm`.

mod agent;
mod backend;
mod clock;
mod cut;
mod damage;
mod defect;
mod disk;
mod extension;
mod flap;
mod foreign;
mod freeze;
pub(crate) mod front;
mod guard;
mod heal_all;
mod host;
pub(crate) mod invalid_commands;
mod loss;
pub(crate) mod obstruct;
pub(crate) mod operator;
mod pause_host;
mod port;
mod power;
mod process;
mod replay;
mod restore;
mod rogue;
pub(crate) mod slow;
mod store;
mod torn_record;
mod user_promote;
mod wipe;

use crate::actor::operator::LEADER;
use crate::base::clock::{Micros, us};
use crate::base::network::HostIndex;
use crate::base::rng::Rng;
use crate::base::syntax::ScenarioLine;
use crate::state::event::{FaultEnd, SimEvent};
use crate::world::World;

/// A kind of fault.
pub struct Fault {
    /// The name used in coverage marks and by the scenario generator.
    pub name: &'static str,
    /// The first words of the scenario lines that this kind handles.
    pub verbs: &'static [&'static str],
    /// Generates a random scenario line, if the fault applies to the topology.
    pub draw: fn(&mut Rng, &Topology) -> Option<String>,
    /// Runs a line, or returns `None` if it belongs to another kind.
    pub act: fn(&mut World, &ScenarioLine) -> Option<Result<(), String>>,
}

/// The cluster of a random scenario, and the limits on its faults.
#[derive(Clone, Debug)]
pub struct Topology {
    /// Nodes with a database.
    pub data: Vec<String>,
    /// All nodes, including witnesses.
    pub all: Vec<String>,
    /// Whether durability is async. If so, faults that could keep the old primary running past its fencing
    /// deadline are omitted.
    pub asynchronous: bool,
    /// Whether the scenario is allowed to freeze guards in async mode. If so, it omits faults that block
    /// agents, because the agents must then do the fencing.
    pub guards_may_freeze: bool,
    /// Whether commits need acknowledgments from two standbys.
    pub both: bool,
    /// Whether an operator may force a failover that accepts data loss.
    pub losses: bool,
    /// The only node that the scenario is allowed to promote manually. Synchronous replication tolerates one
    /// manually promoted node, but none if commits wait for no standby.
    pub promoted: Option<String>,
    /// The only node whose disk the scenario is allowed to wipe. There is just one, because a commit might
    /// have only two copies.
    pub wiped: Option<String>,
}

impl Topology {
    pub(crate) fn node<'a>(&'a self, rng: &mut Rng) -> &'a str {
        if rng.chance(350) { LEADER } else { rng.of(self.data.as_slice()).as_str() }
    }

    pub(crate) fn any<'a>(&'a self, rng: &mut Rng) -> &'a str {
        if rng.chance(350) { LEADER } else { rng.of(self.all.as_slice()).as_str() }
    }

    pub(crate) fn two<'a>(&'a self, rng: &mut Rng) -> Option<(&'a str, &'a str)> {
        let (a, b) = (self.any(rng), self.any(rng));
        (a != b).then_some((a, b))
    }
}

pub const FAULTS: [Fault; 24] = [
    host::FAULT,
    power::FAULT,
    process::FAULT,
    backend::FAULT,
    agent::FAULT,
    guard::FAULT,
    freeze::FAULT,
    pause_host::FAULT,
    cut::FAULT,
    flap::FAULT,
    port::FAULT,
    loss::FAULT,
    disk::FAULT,
    clock::FAULT,
    replay::FAULT,
    torn_record::FAULT,
    foreign::FAULT,
    wipe::FAULT,
    restore::FAULT,
    user_promote::FAULT,
    store::FAULT,
    operator::FAULT,
    rogue::FAULT,
    heal_all::FAULT,
];

/// Injects the fault that a scenario line describes.
pub fn act(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let verb = line.word(0);
    for fault in FAULTS
        .iter()
        .chain([&slow::FAULT, &obstruct::FAULT, &extension::FAULT, &damage::FAULT, &defect::FAULT])
        .filter(|f| f.verbs.contains(&verb))
    {
        if let Some(done) = (fault.act)(world, line) {
            if done.is_ok() {
                world.counts.faults += u64::from(fault.name != "calm");
                world.mark(&format!("fault: {}", fault.name));
                let words = line.words.join(" ");
                world.note(None, || format!("! {words}"));
            }
            return done;
        }
    }
    if let Some(done) = crate::fault::front::act(world, line) {
        let words = line.words.join(" ");
        world.note(None, || format!("! {words}"));
        return done;
    }
    Err(format!("unknown scenario command '{}'", line.words.join(" ")))
}

/// Ends a fault whose duration has passed.
pub(crate) fn end(world: &mut World, calms: u32, over: FaultEnd) {
    // Skip faults that the `calm` command has already ended. A crashed or blocked process must still resume.
    if calms < world.calms && !matches!(over, FaultEnd::Restart(..) | FaultEnd::AgentResumes(..)) {
        return;
    }
    world.note(None, || format!("ends {over:?}"));
    match over {
        FaultEnd::AgentResumes(at, generation) => {
            if world.hosts[at].agent.generation == generation {
                world.hosts[at].agent.stopped = false;
                world.thaw_agent(at);
            }
        }
        FaultEnd::Agent(at) => agent::thaw(world, at),
        FaultEnd::Processes(at, generation) => {
            if world.hosts[at].server.generation == generation {
                world.thaw_processes(at);
            }
        }
        FaultEnd::Guard(at) => guard::thaw(world, at),
        FaultEnd::Power(at) => host::on(world, at),
        FaultEnd::Host(at) => pause_host::resume(world, at),
        FaultEnd::Link(a, b) => world.network.restore(a, b),
        FaultEnd::Port(from, at) => world.network.open(from, at),
        FaultEnd::Flap(a, b, left) => flap::beat(world, a, b, left),
        FaultEnd::Restart(at, generation) => guard::restart(world, at, generation),
        FaultEnd::Rogue(number) => drop(rogue::go(world, number)),
        FaultEnd::DiskFull(at) => world.hosts[at].disk.full = false,
        FaultEnd::ProxyLink(proxy, at) => world.restore_proxy_link(proxy, at),
        FaultEnd::ProxyReconnects(proxy) => world.front.proxies[proxy].deaf = false,
    }
}

/// The host named by the word at index `i`.
fn host_at(world: &World, line: &ScenarioLine, i: usize) -> Result<HostIndex, String> {
    let node = line.node(i)?;
    let leader = world.truth.leadership.leader.as_ref().filter(|_| node.as_str() == LEADER);
    world.place(leader.map_or(&node, |l| &l.node))
}

/// The duration after `for`, if any.
fn lasts(line: &ScenarioLine) -> Result<Option<Micros>, String> {
    Ok(line.span("for")?.map(us))
}

fn last(world: &mut World, span: Micros, over: FaultEnd) {
    let calms = world.calms;
    world.after(span, SimEvent::FaultEnd(calms, Box::new(over)));
}

/// A random duration in scenario syntax.
fn span_text(rng: &mut Rng, low_ms: u64, high_ms: u64) -> String {
    format!("{}ms", rng.range(low_ms, high_ms))
}
