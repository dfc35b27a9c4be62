//! What can go wrong, one kind a file, each in the words of stories.
//!
//! A kind draws lines for a storm and does what a line says. What lasts ends by
//! itself (`for 2s`) or with `calm`, which ends everything.

mod agent;
mod backend;
mod calm;
mod clock;
mod cut;
mod disk;
mod flap;
mod foreign;
mod freeze;
pub(crate) mod front;
mod guard;
mod host;
pub(crate) mod invalid_commands;
mod loss;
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
mod tear;
mod user_promote;
mod wipe;

use crate::actor::operator::LEADER;
use crate::base::clock::{Us, us};
use crate::base::network::At;
use crate::base::rng::Rng;
use crate::base::syntax::Line;
use crate::state::event::{Over, What};
use crate::world::World;

/// A kind of fault.
pub struct Fault {
    /// Its name, by which storms switch it on and off.
    pub name: &'static str,
    /// The words a line of its begins with.
    pub verbs: &'static [&'static str],
    /// A line for a storm, if it has one for that scene.
    pub draw: fn(&mut Rng, &Scene) -> Option<String>,
    /// Does what a line says. `None`: the line is another kind's.
    pub act: fn(&mut World, &Line) -> Option<Result<(), String>>,
}

/// What a storm knows when it draws.
#[derive(Clone, Debug)]
pub struct Scene {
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

impl Scene {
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
    tear::FAULT,
    foreign::FAULT,
    wipe::FAULT,
    restore::FAULT,
    user_promote::FAULT,
    store::FAULT,
    operator::FAULT,
    rogue::FAULT,
    calm::FAULT,
];

/// Does what a line says.
///
/// # Errors
/// What is wrong with it.
pub fn act(world: &mut World, line: &Line) -> Result<(), String> {
    let verb = line.word(0);
    for fault in FAULTS.iter().chain([&slow::FAULT]).filter(|f| f.verbs.contains(&verb)) {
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
pub(crate) fn end(world: &mut World, calms: u32, over: Over) {
    // Whose process died still needs the next one.
    if calms < world.calms && !matches!(over, Over::Restart(..) | Over::AgentGoesOn(..)) {
        return;
    }
    world.note(None, || format!("ends {over:?}"));
    match over {
        Over::AgentGoesOn(at, life) => {
            if world.hosts[at].agent.life == life {
                world.hosts[at].agent.stopped = false;
                world.thaw_agent(at);
            }
        }
        Over::Agent(at) => agent::thaw(world, at),
        Over::Processes(at, life) => {
            if world.hosts[at].server.life == life {
                world.thaw_processes(at);
            }
        }
        Over::Guard(at) => guard::thaw(world, at),
        Over::Power(at) => host::on(world, at),
        Over::Host(at) => pause_host::resume(world, at),
        Over::Link(a, b) => world.network.mend(a, b),
        Over::Port(from, at) => world.network.open(from, at),
        Over::Flap(a, b, left) => flap::beat(world, a, b, left),
        Over::Restart(at, life) => guard::restart(world, at, life),
        Over::Rogue(number) => drop(rogue::go(world, number)),
        Over::Room(at) => world.hosts[at].disk.full = false,
        Over::ProxyLink(proxy, at) => world.mend_proxy_link(proxy, at),
        Over::ProxyHears(proxy) => world.front.proxies[proxy].deaf = false,
    }
}

/// The host named at `i` of a line.
fn host_at(world: &World, line: &Line, i: usize) -> Result<At, String> {
    let node = line.node(i)?;
    let leader = world.truth.ctl.leader.as_ref().filter(|_| node.as_str() == LEADER);
    world.place(leader.map_or(&node, |l| &l.node))
}

/// How long a line says that it lasts.
fn lasts(line: &Line) -> Result<Option<Us>, String> {
    Ok(line.span("for")?.map(us))
}

fn last(world: &mut World, span: Us, over: Over) {
    let calms = world.calms;
    world.after(span, What::Over(calms, Box::new(over)));
}

/// A span for a storm's line.
fn span_text(rng: &mut Rng, low_ms: u64, high_ms: u64) -> String {
    format!("{}ms", rng.range(low_ms, high_ms))
}
