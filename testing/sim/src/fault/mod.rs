//! What can go wrong, one kind a file, each in the words of scenarios.
//!
//! A kind draws lines for a storm and does what a line says. What lasts ends by
//! itself (`for 2s`) or with `calm`, which ends everything.

mod agent;
mod backend;
mod clock;
mod cut;
mod disk;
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
    /// Its name, by which storms switch it on and off.
    pub name: &'static str,
    /// The words a line of its begins with.
    pub verbs: &'static [&'static str],
    /// A line for a storm, if it has one for that scene.
    pub draw: fn(&mut Rng, &Topology) -> Option<String>,
    /// Does what a line says. `None`: the line is another kind's.
    pub act: fn(&mut World, &ScenarioLine) -> Option<Result<(), String>>,
}

/// What a storm knows when it draws.
#[derive(Clone, Debug)]
pub struct Topology {
    /// Nodes with a database.
    pub data: Vec<String>,
    /// Everybody.
    pub all: Vec<String>,
    /// Whether commits are acknowledged by lease: what C-27 does not cover is left out.
    pub asynchronous: bool,
    /// Whether guards may stand still though it is asynchronous: then nothing else may
    /// keep agents from acting for them (C-27).
    pub still_guards: bool,
    /// Whether two standbys have to acknowledge.
    pub both: bool,
    /// Whether an operator may accept losses.
    pub losses: bool,
    /// The one node that a user may promote: two are more than any rule survives, and
    /// where a leader may be the only one to have a commit, one is.
    pub promoted: Option<String>,
    /// The one node whose disk may be lost: of two copies the rules keep one.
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

/// Every kind.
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

/// Does what a line says.
///
/// # Errors
/// What is wrong with it.
pub fn act(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let verb = line.word(0);
    for fault in FAULTS.iter().chain([&slow::FAULT, &obstruct::FAULT]).filter(|f| f.verbs.contains(&verb)) {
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
    Err(format!("'{}' is no verb of stories", line.words.join(" ")))
}

/// A lasting fault ends.
pub(crate) fn end(world: &mut World, calms: u32, over: FaultEnd) {
    // Whose process died still needs the next one.
    if calms < world.calms && !matches!(over, FaultEnd::Restart(..) | FaultEnd::AgentGoesOn(..)) {
        return;
    }
    world.note(None, || format!("ends {over:?}"));
    match over {
        FaultEnd::AgentGoesOn(at, life) => {
            if world.hosts[at].agent.life == life {
                world.hosts[at].agent.stopped = false;
                world.thaw_agent(at);
            }
        }
        FaultEnd::Agent(at) => agent::thaw(world, at),
        FaultEnd::Processes(at, life) => {
            if world.hosts[at].server.life == life {
                world.thaw_processes(at);
            }
        }
        FaultEnd::Guard(at) => guard::thaw(world, at),
        FaultEnd::Power(at) => host::on(world, at),
        FaultEnd::Host(at) => pause_host::resume(world, at),
        FaultEnd::Link(a, b) => world.network.restore(a, b),
        FaultEnd::Port(from, at) => world.network.open(from, at),
        FaultEnd::Flap(a, b, left) => flap::beat(world, a, b, left),
        FaultEnd::Restart(at, life) => guard::restart(world, at, life),
        FaultEnd::Rogue(number) => drop(rogue::go(world, number)),
        FaultEnd::Room(at) => world.hosts[at].disk.full = false,
        FaultEnd::ProxyLink(proxy, at) => world.restore_proxy_link(proxy, at),
        FaultEnd::ProxyHears(proxy) => world.front.proxies[proxy].deaf = false,
    }
}

/// The host named at `i` of a line.
fn host_at(world: &World, line: &ScenarioLine, i: usize) -> Result<HostIndex, String> {
    let node = line.node(i)?;
    let leader = world.truth.ctl.leader.as_ref().filter(|_| node.as_str() == LEADER);
    world.place(leader.map_or(&node, |l| &l.node))
}

/// How long a line says that it lasts.
fn lasts(line: &ScenarioLine) -> Result<Option<Micros>, String> {
    Ok(line.span("for")?.map(us))
}

fn last(world: &mut World, span: Micros, over: FaultEnd) {
    let calms = world.calms;
    world.after(span, SimEvent::FaultEnd(calms, Box::new(over)));
}

/// A span for a storm's line.
fn span_text(rng: &mut Rng, low_ms: u64, high_ms: u64) -> String {
    format!("{}ms", rng.range(low_ms, high_ms))
}
