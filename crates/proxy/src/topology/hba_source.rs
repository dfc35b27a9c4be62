//! Fetches the cluster's `pg_hba.conf` rules from the agents, and looks up the role memberships, patterns and
//! host names in them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::hba::{HbaCondition, HbaRequest, HbaRules};
use api::verifier::VerifierLookup;
use bytes::Bytes;
use os::sync::Mutex;
use peers::Identity;
use tokio::sync::{Semaphore, watch};

use crate::base::hedged::first_success;

/// Delay before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(200);
/// How long a role membership or a host name is cached.
const CACHE_TTL: Duration = Duration::from_secs(2);
const CACHE_ENTRIES_MAX: usize = 1000;
/// Maximum number of concurrent lookups of each kind.
const LOOKUPS_MAX: usize = 8;
/// Maximum number of agents that are remembered.
const AGENTS_MAX: usize = 32;

/// The cluster's current `pg_hba.conf` rules.
#[derive(Debug)]
pub(crate) struct HbaSnapshot {
    pub rules: HbaRules,
    /// The address from which this host reaches the cluster.
    pub own_address: IpAddr,
}

#[derive(Debug, Default)]
struct HbaSourceState {
    snapshot: Option<Arc<HbaSnapshot>>,
    /// Routes have arrived from at least one agent.
    heard: bool,
    /// At least one agent has announced a revision of the `pg_hba.conf` rules.
    offered: bool,
}

/// The cluster's `pg_hba.conf` rules and their lookup caches, shared by all threads.
#[derive(derive_more::Debug)]
#[debug("Source {{ revision: {:?}, .. }}", self.revision())]
pub struct HbaSource {
    identity: Identity,
    state: watch::Sender<HbaSourceState>,
    /// The address of the agent that last announced a `pg_hba.conf` revision newer than the cached one.
    newer_at: watch::Sender<Option<String>>,
    /// When each agent last sent routes, for the agents that provide `pg_hba.conf` rules.
    agents: Mutex<BTreeMap<String, Instant>>,
    /// When an agent that cannot have logins checked last sent routes.
    older_agent: Mutex<Option<Instant>>,
    conditions: HbaLookupCache<BTreeSet<HbaCondition>, BTreeSet<HbaCondition>>,
    host_names: HbaLookupCache<IpAddr, Option<String>>,
}

impl HbaSource {
    #[must_use]
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            state: watch::Sender::default(),
            newer_at: watch::Sender::default(),
            agents: Mutex::default(),
            older_agent: Mutex::default(),
            conditions: HbaLookupCache::new(),
            host_names: HbaLookupCache::new(),
        }
    }

    /// Records the `pg_hba.conf` revision that the agent at `address` announces with its `routes`.
    pub fn record_revision(&self, address: &str, routes: &[u8]) {
        let (revision, checks_logins) = api::hba::announced(routes);
        if !checks_logins {
            *self.older_agent.lock() = Some(Instant::now());
        }
        self.state.send_if_modified(|state| {
            let before = (state.heard, state.offered);
            (state.heard, state.offered) = (true, state.offered || revision.is_some());
            before != (state.heard, state.offered)
        });
        let Some(revision) = revision else { return };
        if Some(revision) > self.revision() {
            self.newer_at.send_replace(Some(address.to_string()));
        }
        let mut agents = self.agents.lock();
        if agents.len() > AGENTS_MAX {
            agents.clear();
        }
        agents.insert(address.to_string(), Instant::now());
    }

    /// Fetches each newer `pg_hba.conf` revision that an agent announces. A failed fetch is retried at the
    /// next announcement. Older revisions are ignored, so an isolated agent cannot restore old rules.
    pub async fn follow(self: Arc<Self>) {
        let mut newer_at = self.newer_at.subscribe();
        loop {
            let agent = newer_at.borrow_and_update().clone();
            if let Some(agent) = agent {
                match self.fetch(&agent).await {
                    Some(snapshot) if Some(snapshot.rules.revision) > self.revision() => {
                        tracing::info!(
                            revision = snapshot.rules.revision,
                            "loaded the cluster's pg_hba.conf rules"
                        );
                        self.state.send_modify(|state| state.snapshot = Some(Arc::new(snapshot)));
                    }
                    Some(_) | None => tokio::time::sleep(RETRY).await,
                }
            }
            if newer_at.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits for the `pg_hba.conf` rules. Returns `None` if the agents run a version that does not send them.
    pub(crate) async fn current(&self) -> Option<Arc<HbaSnapshot>> {
        let mut state = self.state.subscribe();
        let state = state.wait_for(|state| state.snapshot.is_some() || state.heard && !state.offered).await;
        state.ok()?.snapshot.clone()
    }

    /// Asks the agents to evaluate role memberships and patterns on a server, and returns the conditions that
    /// hold. Retries until an agent answers, so the caller must set a deadline.
    pub(crate) async fn evaluate(&self, conditions: BTreeSet<HbaCondition>) -> BTreeSet<HbaCondition> {
        let ask = async |_permit| {
            loop {
                let requests = self
                    .agents_by_recency()
                    .into_iter()
                    .map(|agent| evaluate_at(self.identity.clone(), agent, conditions.clone()))
                    .collect();
                if let Ok(holding) = first_success(requests).await {
                    return holding;
                }
                tokio::time::sleep(RETRY).await;
            }
        };
        self.conditions.get(&conditions, ask).await
    }

    /// The name of `address` by reverse lookup, if a forward lookup confirms it.
    pub(crate) async fn host_name(&self, address: IpAddr) -> Option<String> {
        let resolve = async |permit| {
            let blocking = move || {
                // The lookup cannot be canceled, so it keeps the permit after the client has left.
                let _permit = permit;
                let name = dns_lookup::lookup_addr(&address).ok()?;
                let is_confirmed = dns_lookup::lookup_host(&name).ok()?.any(|found| found == address);
                is_confirmed.then_some(name)
            };
            tokio::task::spawn_blocking(blocking).await.ok().flatten()
        };
        self.host_names.get(&address, resolve).await
    }

    /// Whether any running agent is too old to have a login checked.
    pub(crate) fn has_older_agent(&self) -> bool {
        self.older_agent.lock().is_some_and(|heard| heard.elapsed() < CACHE_TTL)
    }

    fn revision(&self) -> Option<u64> {
        self.state.borrow().snapshot.as_ref().map(|snapshot| snapshot.rules.revision)
    }

    fn agents_by_recency(&self) -> Vec<String> {
        let agents = self.agents.lock();
        let mut agents: Vec<_> = agents.iter().collect();
        agents.sort_by_key(|(_, heard)| std::cmp::Reverse(**heard));
        agents.into_iter().map(|(address, _)| address.clone()).collect()
    }

    async fn fetch(&self, agent: &str) -> Option<HbaSnapshot> {
        let rules = HbaRequest::response(&call_agent(&self.identity, agent, &HbaRequest::Rules).await?)?;
        Some(HbaSnapshot { rules, own_address: source_address(agent).await? })
    }
}

async fn evaluate_at(
    identity: Identity,
    agent: String,
    conditions: BTreeSet<HbaCondition>,
) -> Result<BTreeSet<HbaCondition>, ()> {
    let request = HbaRequest::Evaluate(conditions.iter().cloned().collect());
    let response = call_agent(&identity, &agent, &request).await.ok_or(())?;
    if VerifierLookup::from_bytes(&response).is_some() {
        return mappings_without_server(conditions);
    }
    let results = HbaRequest::response::<Vec<bool>>(&response);
    let results = results.filter(|results| results.len() == conditions.len()).ok_or(())?;
    Ok(conditions
        .into_iter()
        .zip(results)
        .filter_map(|(condition, holds)| holds.then_some(condition))
        .collect())
}

/// An agent of release 0.2.0 or earlier evaluates no user maps. As in those releases, only the keyword `all` then holds.
fn mappings_without_server(conditions: BTreeSet<HbaCondition>) -> Result<BTreeSet<HbaCondition>, ()> {
    let mut holding = BTreeSet::new();
    for condition in conditions {
        let HbaCondition::Mapping { system, role, is_role_quoted, .. } = &condition else { return Err(()) };
        if role == "all" && !is_role_quoted && !system.starts_with('/') {
            holding.insert(condition);
        }
    }
    Ok(holding)
}

async fn call_agent(identity: &Identity, agent: &str, request: &HbaRequest) -> Option<Bytes> {
    let response = peers::ask_verifier(identity, agent, request.to_bytes().into()).await;
    let log = |why: &_| tracing::debug!(agent, %why, "could not request the pg_hba.conf rules");
    response.inspect_err(log).ok()
}

/// The local address of the route to `agent`. Connecting a UDP socket sends nothing.
async fn source_address(agent: &str) -> Option<IpAddr> {
    peers::dns::resolve(agent).await.ok()?.into_iter().find_map(|to| {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical())
    })
}

/// Caches lookups briefly and limits how many run at once.
#[derive(Debug)]
struct HbaLookupCache<K, V> {
    entries: Mutex<BTreeMap<K, (Instant, V)>>,
    lookups: Arc<Semaphore>,
}

type LookupPermit = Option<tokio::sync::OwnedSemaphorePermit>;

impl<K: Ord + Clone, V: Clone> HbaLookupCache<K, V> {
    fn new() -> Self {
        HbaLookupCache { entries: Mutex::default(), lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }

    async fn get(&self, key: &K, look_up: impl AsyncFnOnce(LookupPermit) -> V) -> V {
        let entries = || self.entries.lock();
        let fresh = || entries().get(key).filter(|(at, _)| at.elapsed() < CACHE_TTL).map(|(_, v)| v.clone());
        if let Some(value) = fresh() {
            return value;
        }
        let permit = self.lookups.clone().acquire_owned().await.ok();
        if let Some(value) = fresh() {
            return value;
        }
        let value = look_up(permit).await;
        let mut entries = entries();
        if entries.len() >= CACHE_ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key.clone(), (Instant::now(), value.clone()));
        value
    }
}
