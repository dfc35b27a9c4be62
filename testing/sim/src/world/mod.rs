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
use crate::state::repository::Repository;
use crate::state::store::Store;
use crate::state::stream::ReplicationStream;
use crate::state::trace::Trace;
use crate::world::point::{ArmedFault, InjectionPoint};

/// The cluster counts as serving for this long after an acknowledged write.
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
    // Reverses the order, because `BinaryHeap` pops the greatest element first.
    fn cmp(&self, other: &QueuedEvent) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RunCounters {
    pub faults: u64,
    pub terms: u64,
    pub epochs: u64,
    pub changes: u64,
    pub operations: u64,
    pub events: u64,
    /// Acknowledged async writes that a failover lost, as that mode allows.
    pub lost_in_async: u64,
}

pub struct World {
    pub now: Micros,
    queue: BinaryHeap<QueuedEvent>,
    number: u64,
    pub(crate) rng: Rng,
    /// Whether durations are random, as in a scenario with a seed.
    pub(crate) randomized: bool,
    pub(crate) hosts: Vec<Host>,
    /// Hosts by name.
    pub(crate) host_indexes: BTreeMap<NodeId, HostIndex>,
    pub(crate) network: Network,
    /// The committed cluster state. Agents may have older copies.
    pub(crate) truth: Arc<ClusterState>,
    pub(crate) store: Store,
    pub(crate) repository: Repository,
    pub(crate) streams: BTreeMap<u64, ReplicationStream>,
    pub(crate) next_stream: u64,
    pub(crate) next_record: u32,
    pub(crate) next_action: u32,
    pub(crate) clients: Vec<Client>,
    /// Every write, by its number.
    pub(crate) writes: Vec<Write>,
    /// Writes that a scenario named.
    pub(crate) named: BTreeMap<String, u32>,
    /// Faults that wait for an injection point.
    pub(crate) armed: Vec<ArmedFault>,
    /// Counts `calm` commands, so that the scheduled ends of earlier faults can be ignored.
    pub(crate) calms: u32,
    /// The code and message of the last operator command, if it was rejected.
    pub(crate) refused: Option<(&'static str, String)>,
    /// The forecast of the last switchover or failover command.
    pub(crate) said: String,
    pub(crate) violation: Option<Violation>,
    pub(crate) observed: Observations,
    pub(crate) mutation: Option<Mutation>,
    pub trace: Trace,
    /// Coverage marks: the decisions, branches and faults that this run reached.
    pub marks: BTreeSet<String>,
    pub counts: RunCounters,
    /// Whether clients start new operations.
    pub(crate) load: bool,
    /// The command being applied comes from the `rogue` fault.
    pub(crate) rogue: bool,
    pub(crate) front: ProxyTier,
}

impl World {
    #[must_use]
    pub(crate) fn new(seed: Option<u64>) -> World {
        World {
            now: 0,
            queue: BinaryHeap::new(),
            number: 0,
            rng: Rng::new(seed.unwrap_or(0)),
            randomized: seed.is_some(),
            hosts: Vec::new(),
            host_indexes: BTreeMap::new(),
            network: Network::new(LinkConditions::calm()),
            truth: Arc::new(ClusterState::default()),
            store: Store::default(),
            repository: Repository::default(),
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

    /// Schedules an event at an absolute time.
    pub(crate) fn at(&mut self, at: Micros, what: SimEvent) {
        self.number += 1;
        self.queue.push(QueuedEvent { at: at.max(self.now), number: self.number, what });
    }

    /// Schedules an event after a delay.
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

    /// A random duration in `low..=high`, or the midpoint in a scenario without a seed.
    pub(crate) fn random_duration(&mut self, low: Micros, high: Micros) -> Micros {
        if self.randomized { self.rng.range(low, high) } else { low.midpoint(high) }
    }

    /// Whether this mutation is enabled.
    #[must_use]
    pub(crate) fn has_mutation(&self, env: Env) -> bool {
        self.mutation == Some(Mutation::Env(env))
    }

    /// Injects the faults that are armed for `point`.
    pub(crate) fn reach(&mut self, point: InjectionPoint, at: HostIndex) {
        if !self.armed.is_empty() {
            crate::world::point::reach(self, point, at);
        }
    }

    /// Adds a trace line. It is formatted only if the trace is being recorded.
    pub(crate) fn note(&mut self, at: Option<HostIndex>, line: impl FnOnce() -> String) {
        if self.trace.is_kept() {
            let name = at.map_or("-", |at| self.hosts[at].name.as_str()).to_string();
            self.trace.line(self.now, &name, &line());
        }
    }

    /// Records a coverage mark.
    pub(crate) fn mark(&mut self, mark: &str) {
        if !self.marks.contains(mark) {
            self.marks.insert(mark.to_string());
        }
    }

    /// The cluster state as this host's agent knows it.
    #[must_use]
    pub(crate) fn seen_by(&self, at: HostIndex) -> &ClusterState {
        self.hosts[at].agent.controller.view(cluster::Time::default(), 0).state
    }

    /// Whether the current primary has acknowledged a write within [`RECENT`].
    #[must_use]
    pub(crate) fn is_serving(&self) -> bool {
        let last = self.observed.acked.last().map(|x| &self.writes[*x as usize]);
        let recent = last.is_some_and(|x| x.acked_at + us(RECENT) > self.now);
        recent && self.open_leader().is_some_and(|(term, _)| last.is_some_and(|x| x.term == term))
    }

    /// The current term and its primary, if the term is open and the server is running.
    #[must_use]
    pub(crate) fn open_leader(&self) -> Option<(Term, HostIndex)> {
        if self.truth.leadership.phase != Phase::Open {
            return None;
        }
        let at = *self.host_indexes.get(&self.truth.leadership.leader.as_ref()?.node)?;
        let host = &self.hosts[at];
        (host.up && host.server.state == ServerState::Primary).then_some((self.truth.leadership.term, at))
    }

    pub(crate) fn place(&self, name: &NodeId) -> Result<HostIndex, String> {
        self.host_indexes.get(name).copied().ok_or_else(|| format!("there is no {name}"))
    }

    /// What the clock of a proxy's host shows.
    pub(crate) fn proxy_time(&self, proxy: usize) -> Time {
        let p = &self.front.proxies[proxy];
        p.home.map_or(p.clock, |home| self.hosts[home].clock).local(self.now)
    }

    /// The term of the proxy's lease, if it is still valid.
    pub(crate) fn leased(&self, proxy: usize) -> Option<Term> {
        let lease = self.front.proxies[proxy].leases.lease();
        lease.covers(lease.term, self.proxy_time(proxy)).then_some(Term(lease.term))
    }

    /// Whether a query on the server sees a write that has committed.
    pub(crate) fn shows(&self, at: HostIndex, write: u32) -> bool {
        let (server, (count, id)) = (&self.hosts[at].server, self.writes[write as usize].place);
        let is_replayed = server.state == cluster::report::ServerState::Primary || count <= server.replayed;
        is_replayed
            && count.checked_sub(1).and_then(|at| server.wal.records.get(at)).is_some_and(|r| r.id == id)
    }
}
