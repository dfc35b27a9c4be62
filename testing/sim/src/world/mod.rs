//! The world: the state of all components, and one queue of timed events.
//!
//! There is one thread and one virtual clock, and all randomness is seeded: the same scenario
//! always gives the same trace.

pub mod point;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId, Term, Time};

use crate::base::clock::{Micros, us};
use crate::base::mutation::{Env, Mutation};
use crate::base::network::{HostIndex, LinkConditions, Network};
use crate::base::rng::Rng;
use crate::state::client::{Client, Write};
use crate::state::event::SimEvent;
use crate::state::front::ProxyTier;
use crate::state::history::{Observations, Violation};
use crate::state::host::Host;
use crate::state::store::Store;
use crate::state::stream::ReplicationStream;
use crate::state::trace::Trace;
use crate::world::point::{ArmedFault, InjectionPoint};

/// How long an acknowledged write shows that the cluster is serving.
pub const RECENT: Duration = Duration::from_secs(1);

struct QueuedEvent {
    at: Micros,
    number: u64,
    what: SimEvent,
}

impl PartialEq for QueuedEvent {
    fn eq(&self, other: &QueuedEvent) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}
impl Eq for QueuedEvent {}
impl PartialOrd for QueuedEvent {
    fn partial_cmp(&self, other: &QueuedEvent) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for QueuedEvent {
    // The heap gives the greatest first, and the earliest is wanted.
    fn cmp(&self, other: &QueuedEvent) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

/// What a run came to, for the summary.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunCounters {
    /// Faults that were really done.
    pub faults: u64,
    /// Terms that began after the first.
    pub terms: u64,
    /// Rule changes that were begun.
    pub changes: u64,
    /// Operations of clients that were begun.
    pub operations: u64,
    /// Events handled.
    pub events: u64,
    /// Acknowledged writes that async lost within its bound.
    pub lost_in_async: u64,
}

/// Everything.
pub struct World {
    /// Now.
    pub now: Micros,
    queue: BinaryHeap<QueuedEvent>,
    number: u64,
    /// Chance.
    pub(crate) rng: Rng,
    /// Whether chance plays a part in how long things take.
    pub(crate) chancy: bool,
    /// Hosts.
    pub(crate) hosts: Vec<Host>,
    /// Hosts by name.
    pub(crate) places: BTreeMap<NodeId, HostIndex>,
    /// Links.
    pub(crate) network: Network,
    /// What is agreed.
    pub(crate) truth: Arc<ClusterState>,
    /// How it is reached.
    pub(crate) store: Store,
    /// Connections of replication.
    pub(crate) streams: BTreeMap<u64, ReplicationStream>,
    pub(crate) next_stream: u64,
    pub(crate) next_record: u32,
    pub(crate) next_action: u32,
    /// Those who write and read.
    pub(crate) clients: Vec<Client>,
    /// Every write, by its number.
    pub(crate) writes: Vec<Write>,
    /// Writes that a scenario named.
    pub(crate) named: BTreeMap<String, u32>,
    /// Faults that wait for a moment.
    pub(crate) armed: Vec<ArmedFault>,
    /// How often everything that was wrong has ended: what was to end later has ended, too.
    pub(crate) calms: u32,
    /// The last refusal: its code, and in words.
    pub(crate) refused: Option<(&'static str, String)>,
    /// What the last verb that was not refused was said to come to.
    pub(crate) said: String,
    /// The invariant that was broken, if one was.
    pub(crate) violation: Option<Violation>,
    /// What invariants remember.
    pub(crate) observed: Observations,
    /// The deliberate mistake that is made.
    pub(crate) mutation: Option<Mutation>,
    /// What happened, for people.
    pub trace: Trace,
    /// What was reached.
    pub marks: BTreeSet<String>,
    /// What it came to.
    pub counts: RunCounters,
    /// Writes and reads go on.
    pub(crate) load: bool,
    /// What is asked right now is no agent's own idea.
    pub(crate) rogue: bool,
    /// Those who come through proxies.
    pub(crate) front: ProxyTier,
}

impl World {
    /// A world with nobody in it.
    #[must_use]
    pub(crate) fn new(seed: Option<u64>) -> World {
        World {
            now: 0,
            queue: BinaryHeap::new(),
            number: 0,
            rng: Rng::new(seed.unwrap_or(0)),
            chancy: seed.is_some(),
            hosts: Vec::new(),
            places: BTreeMap::new(),
            network: Network::new(LinkConditions::calm()),
            truth: Arc::new(ClusterState::default()),
            store: Store::default(),
            streams: BTreeMap::new(),
            next_stream: 0,
            next_record: 0,
            next_action: 0,
            clients: Vec::new(),
            writes: Vec::new(),
            named: BTreeMap::new(),
            armed: Vec::new(),
            calms: 0,
            refused: None,
            said: String::new(),
            violation: None,
            observed: Observations::default(),
            mutation: None,
            trace: Trace::default(),
            marks: BTreeSet::new(),
            counts: RunCounters::default(),
            load: false,
            rogue: false,
            front: ProxyTier::new(seed),
        }
    }

    /// Puts something on the queue for `at`.
    pub(crate) fn at(&mut self, at: Micros, what: SimEvent) {
        self.number += 1;
        self.queue.push(QueuedEvent { at: at.max(self.now), number: self.number, what });
    }

    /// Puts something on the queue for `delay` from now.
    pub(crate) fn after(&mut self, delay: Micros, what: SimEvent) {
        self.at(self.now.saturating_add(delay), what);
    }

    /// When the next event is due.
    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.queue.peek().map(|item| item.at)
    }

    /// Takes the next event off the queue and moves the clock to it.
    pub(crate) fn advance(&mut self) -> Option<SimEvent> {
        let item = self.queue.pop()?;
        self.now = item.at;
        self.counts.events += 1;
        self.trace.count(item.at, &item.what);
        Some(item.what)
    }

    /// From `low` to `high` by chance, or the middle where chance has no part.
    pub(crate) fn span(&mut self, low: Micros, high: Micros) -> Micros {
        if self.chancy { self.rng.range(low, high) } else { low.midpoint(high) }
    }

    /// Whether that mistake is being made.
    #[must_use]
    pub(crate) fn is(&self, env: Env) -> bool {
        self.mutation == Some(Mutation::Env(env))
    }

    /// A moment that armed faults wait for.
    pub(crate) fn reach(&mut self, point: InjectionPoint, at: HostIndex) {
        if !self.armed.is_empty() {
            crate::world::point::reach(self, point, at);
        }
    }

    /// A line of the trace, made only when somebody reads it.
    pub(crate) fn note(&mut self, at: Option<HostIndex>, line: impl FnOnce() -> String) {
        if self.trace.is_kept() {
            let name = at.map_or("-", |at| self.hosts[at].name.as_str()).to_string();
            self.trace.line(self.now, &name, &line());
        }
    }

    /// Remembers that something was reached.
    pub(crate) fn mark(&mut self, mark: &str) {
        if !self.marks.contains(mark) {
            self.marks.insert(mark.to_string());
        }
    }

    /// The agreed state as that node's agent knows it.
    #[must_use]
    pub(crate) fn seen_by(&self, at: HostIndex) -> &ClusterState {
        self.hosts[at].agent.controller.view(cluster::Time::default(), 0).state
    }

    /// Whether the open leader has acknowledged a write within [`RECENT`].
    #[must_use]
    pub(crate) fn is_serving(&self) -> bool {
        let last = self.observed.acked.last().map(|x| &self.writes[*x as usize]);
        let recent = last.is_some_and(|x| x.acked_at + us(RECENT) > self.now);
        recent && self.open_leader().is_some_and(|(term, _)| last.is_some_and(|x| x.term == term))
    }

    /// The leader of the current term, once it takes writes.
    #[must_use]
    pub(crate) fn open_leader(&self) -> Option<(Term, HostIndex)> {
        if self.truth.ctl.phase != Phase::Open {
            return None;
        }
        let at = *self.places.get(&self.truth.ctl.leader.as_ref()?.node)?;
        let host = &self.hosts[at];
        (host.up && host.server.state == ServerState::Primary).then_some((self.truth.ctl.term, at))
    }

    /// The host of that name.
    ///
    /// # Errors
    /// That there is none.
    pub(crate) fn place(&self, name: &NodeId) -> Result<HostIndex, String> {
        self.places.get(name).copied().ok_or_else(|| format!("there is no {name}"))
    }

    /// What the clock of a proxy's host shows.
    pub(crate) fn proxy_time(&self, proxy: usize) -> Time {
        let p = &self.front.proxies[proxy];
        p.home.map_or(p.clock, |home| self.hosts[home].clock).local(self.now)
    }

    /// The term of the lease that a proxy holds now, if it does.
    pub(crate) fn leased(&self, proxy: usize) -> Option<Term> {
        let lease = self.front.proxies[proxy].leases.lease();
        lease.covers(lease.term, self.proxy_time(proxy)).then_some(Term(lease.term))
    }
}
