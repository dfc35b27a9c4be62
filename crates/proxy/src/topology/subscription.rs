//! Subscribes to the routes of every agent and publishes their merged view.
//!
//! A connection that fails or goes silent is reopened. Agents that appear in the routes are subscribed to as
//! well, so one configured address is enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::proxies::ProxyStatus;
use api::routers::RouterStatus;
use api::routes::{DrainAck, Routes};
use bytes::Bytes;
use cluster::{NodeId, Term};
use os::sync::Mutex;
use peers::subscription::{SubscriptionReader, SubscriptionUpdate, SubscriptionWriter};
use peers::{Identity, PeersError, subscribe};
use route::lease::RENEW;
use route::merge::{AgentRoutes, MergedRoutes, has_regressed, merge};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::hba_source::HbaSource;
use super::known_agents::KnownAgents;
use super::leases::Leases;

/// The initial and maximum delay between attempts to connect to an agent.
pub const RECONNECT: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));
/// The maximum number of agent connections.
pub const AGENTS_MAX: usize = 32;
/// How long the agents must report a term lower than one already seen before an error is logged. The delay
/// lets newly started agents load the cluster state.
const TERM_REGRESSION_DELAY: Duration = Duration::from_secs(5);
/// The capacity of the queue of reports. Senders wait when it is full.
pub const REPORTS_MAX: usize = 64;
/// The agents' routes are merged on every report, and otherwise at this interval, because reports become
/// stale.
pub const MERGE_INTERVAL: Duration = Duration::from_millis(250);

/// The highest term that an agent has reported to this process, and the time of the last report.
static LAST_HEARD: Mutex<Option<(Term, Instant)>> = Mutex::new(None);

/// The highest term that an agent has reported to this process, and the time since the last report.
#[must_use]
pub fn last_heard() -> Option<(Term, Duration)> {
    LAST_HEARD.lock().map(|(term, at)| (term, at.elapsed()))
}

/// The number of the agents' questions that may wait. Further ones get no answer.
const QUESTIONS_MAX: usize = 16;

/// The number of a question, and the body of its answer.
type Answer = (u64, Vec<u8>);

/// A request from an agent.
#[derive(Debug)]
pub struct Question {
    pub body: Bytes,
    number: u64,
    answers: mpsc::Sender<Answer>,
}

impl Question {
    pub fn answer(self, body: Vec<u8>) {
        let _ = self.answers.try_send((self.number, body));
    }
}

/// The subscription to all agents, which ends when this is dropped.
#[derive(Debug)]
pub struct TopologySubscriber {
    merged: watch::Receiver<Arc<MergedRoutes>>,
    drained: watch::Sender<Option<u64>>,
    presence: watch::Sender<Bytes>,
    leases: Arc<Leases>,
    hba: Arc<HbaSource>,
    pub(crate) agents: Arc<KnownAgents>,
    pub(crate) questions: Mutex<Option<mpsc::Receiver<Question>>>,
    task: JoinHandle<()>,
}

impl Drop for TopologySubscriber {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl TopologySubscriber {
    /// Subscribes to the agents at these peer addresses (`host:port`).
    #[must_use]
    pub fn start(identity: Identity, agents: &[String]) -> Self {
        let (drained, drained_rx) = watch::channel(None);
        let (presence, presence_rx) = watch::channel(Bytes::new());
        let (merged_tx, merged) = watch::channel(Arc::default());
        let (reports_tx, reports_rx) = mpsc::channel(REPORTS_MAX);
        let given = agents.iter().cloned().collect();
        let agents = Arc::new(KnownAgents::load(&identity, agents));
        let leases = Arc::<Leases>::default();
        let hba = Arc::new(HbaSource::new(identity.clone()));
        let (questions, questions_rx) = mpsc::channel(QUESTIONS_MAX);
        let watcher = AgentWatcher {
            questions,
            leases: leases.clone(),
            hba: hba.clone(),
            merged: merged.clone(),
            identity,
            address: String::new(),
            reports: reports_tx,
            drained: drained_rx,
            presence: presence_rx,
        };
        let (connections, heard) = Default::default();
        let merger = ReportMerger {
            watcher,
            given,
            known: agents.clone(),
            connections,
            heard,
            merged: merged_tx,
            regressed_since: None,
        };
        let storing = agents.clone().keep_stored();
        let task = tokio::spawn(async {
            tokio::join!(storing, merger.run(reports_rx));
        });
        Self {
            merged,
            drained,
            presence,
            leases,
            hba,
            agents,
            questions: Mutex::new(Some(questions_rx)),
            task,
        }
    }

    /// The merged view. Receivers are notified only of routing changes; ages and lags are updated silently.
    #[must_use]
    pub fn routes(&self) -> watch::Receiver<Arc<MergedRoutes>> {
        self.merged.clone()
    }

    #[must_use]
    pub fn leases(&self) -> &Arc<Leases> {
        &self.leases
    }

    #[must_use]
    pub fn hba(&self) -> &Arc<HbaSource> {
        &self.hba
    }

    /// Tells the agents that this proxy has drained its transactions in the given term; `None` means that it
    /// is no longer drained. The value is sent again after a reconnect.
    pub fn set_drained(&self, term: Option<u64>) {
        self.drained.send_replace(term);
    }

    /// Sends the proxy's status to the agents.
    pub fn set_presence(&self, presence: &ProxyStatus) {
        self.presence.send_replace(Bytes::from(presence.to_bytes()));
    }

    /// Sends the status of the routers that `tanist steer` updates, in place of a proxy's.
    pub fn set_routers(&self, routers: &[RouterStatus]) {
        self.presence.send_replace(Bytes::from(RouterStatus::list_to_bytes(routers)));
    }

    /// Repeats the last status, marked as that of a proxy that shuts down.
    pub fn set_stopping(&self) {
        let last = ProxyStatus::from_bytes("", &self.presence.borrow());
        if let Some(last) = last {
            self.set_presence(&ProxyStatus { stopping: Some(true), ..last });
        }
    }
}

struct AgentReport {
    address: String,
    routes: Routes,
    at: Instant,
}

/// The task that maintains one agent connection, aborted when dropped.
struct AgentConnection {
    agent: Option<NodeId>,
    task: JoinHandle<()>,
}

impl Drop for AgentConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct ReportMerger {
    /// The template that is cloned for each agent and given that agent's address.
    watcher: AgentWatcher,
    given: BTreeSet<String>,
    known: Arc<KnownAgents>,
    connections: BTreeMap<String, AgentConnection>,
    heard: BTreeMap<NodeId, (Routes, Instant)>,
    merged: watch::Sender<Arc<MergedRoutes>>,
    regressed_since: Option<Instant>,
}

impl ReportMerger {
    async fn run(mut self, mut reports: mpsc::Receiver<AgentReport>) {
        loop {
            self.watch_all();
            tokio::select! {
                heard = reports.recv() => {
                    let Some(heard) = heard else { return };
                    self.take(heard);
                }
                () = sleep(MERGE_INTERVAL) => {}
            }
            for _ in 0..REPORTS_MAX {
                let Ok(heard) = reports.try_recv() else { break };
                self.take(heard);
            }
            self.publish();
        }
    }

    fn take(&mut self, heard: AgentReport) {
        *LAST_HEARD.lock() = Some((Term(heard.routes.term.max(self.merged.borrow().term)), heard.at));
        let agent = heard.routes.from.clone();
        if let Some(connection) = self.connections.get_mut(&heard.address) {
            connection.agent = Some(agent.clone());
        }
        let older = self.heard.get(&agent).is_some_and(|(_, at)| *at > heard.at);
        if !older {
            self.heard.insert(agent, (heard.routes, heard.at));
        }
    }

    /// Logs an error if the cluster's term appears to have gone backward.
    fn check_term_regression(&mut self, reports: &BTreeMap<NodeId, AgentRoutes>) {
        let known = self.merged.borrow().clone();
        let Some(term) = has_regressed(reports, &known) else {
            self.regressed_since = None;
            return;
        };
        let since = *self.regressed_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= TERM_REGRESSION_DELAY
            && since.elapsed() < TERM_REGRESSION_DELAY + MERGE_INTERVAL
        {
            tracing::error!(
                "TAN0803: all agents report term {term}, but this proxy has already seen term {}; if the \
                 whole cluster was restored from an older backup, restart this proxy",
                known.term
            );
        }
    }

    fn publish(&mut self) {
        let aged =
            |(routes, at): &(Routes, Instant)| AgentRoutes { routes: routes.clone(), age: at.elapsed() };
        let reports = self.heard.iter().map(|(name, heard)| (name.clone(), aged(heard))).collect();
        self.check_term_regression(&reports);
        self.merged.send_if_modified(|merged| {
            let now = merge(&reports, merged);
            let changed = !now.has_same_routing(merged);
            *merged = Arc::new(now);
            changed
        });
    }

    /// Keeps a connection to each configured agent address, and to the agent of every member that those
    /// addresses do not cover.
    fn watch_all(&mut self) {
        let merged = self.merged.borrow().clone();
        let reached: BTreeSet<NodeId> = self
            .connections
            .iter()
            .filter(|(a, _)| self.given.contains(*a))
            .filter_map(|(_, l)| l.agent.clone())
            .collect();
        let members = || merged.members.iter().filter(|m| !m.agent.is_empty());
        let mut wanted = self.given.clone();
        if merged.members.is_empty() {
            wanted.extend(self.known.all());
        } else {
            wanted.extend(members().filter(|m| !reached.contains(&m.name)).map(|m| m.agent.clone()));
            let is_obsolete = members().all(|m| !reached.contains(&m.name));
            self.known.set_members(members().map(|m| m.agent.clone()).collect(), is_obsolete);
            // Discard the reports of removed members.
            self.heard.retain(|name, _| merged.members.iter().any(|m| m.name == *name));
        }
        self.connections.retain(|address, _| wanted.contains(address));
        for address in wanted {
            if self.connections.len() < AGENTS_MAX && !self.connections.contains_key(&address) {
                let watcher = AgentWatcher { address: address.clone(), ..self.watcher.clone() };
                let task = tokio::spawn(watcher.keep());
                self.connections.insert(address, AgentConnection { agent: None, task });
            }
        }
    }
}

/// Maintains the subscription to one agent.
#[derive(Clone)]
struct AgentWatcher {
    questions: mpsc::Sender<Question>,
    leases: Arc<Leases>,
    hba: Arc<HbaSource>,
    merged: watch::Receiver<Arc<MergedRoutes>>,
    identity: Identity,
    address: String,
    reports: mpsc::Sender<AgentReport>,
    drained: watch::Receiver<Option<u64>>,
    presence: watch::Receiver<Bytes>,
}

impl AgentWatcher {
    async fn keep(self) {
        let mut pause = RECONNECT.0;
        loop {
            let (answers, answers_rx) = mpsc::channel(QUESTIONS_MAX);
            let ended = match subscribe(&self.identity, &self.address).await {
                Ok((agent, reader, writer)) => tokio::select! {
                    ended = self.send_updates(&agent, writer, answers_rx) => ended,
                    ended = self.receive_reports(&agent, reader, answers, &mut pause) => ended,
                },
                Err(why) => Err(why),
            };
            match ended {
                Ok(()) => return,
                Err(why) => {
                    tracing::debug!(address = %self.address, %why, "could not receive routes from agent")
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(RECONNECT.1);
        }
    }

    async fn receive_reports(
        &self,
        agent: &NodeId,
        mut from: SubscriptionReader,
        answers: mpsc::Sender<Answer>,
        pause: &mut Duration,
    ) -> Result<(), PeersError> {
        loop {
            let body = match from.next().await? {
                SubscriptionUpdate::Routes(body) => body,
                SubscriptionUpdate::Question(number, body) => {
                    let _ = self.questions.try_send(Question { body, number, answers: answers.clone() });
                    continue;
                }
                SubscriptionUpdate::Lease(body) => {
                    self.leases.given(&body);
                    continue;
                }
            };
            let routes = Routes::from_bytes(&body).filter(|routes| routes.from == *agent);
            let routes = routes
                .ok_or(PeersError::BadFrame("the agent sent no routes, or the routes of another member"))?;
            *pause = RECONNECT.0;
            self.hba.record_revision(&self.address, &body);
            let heard = AgentReport { address: self.address.clone(), routes, at: Instant::now() };
            if self.reports.send(heard).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Sends drain acknowledgments, status reports, answers and, to the primary's agent, lease requests.
    async fn send_updates(
        &self,
        agent: &NodeId,
        mut to: SubscriptionWriter,
        mut answers: mpsc::Receiver<Answer>,
    ) -> Result<(), PeersError> {
        let (mut drained, mut merged) = (self.drained.clone(), self.merged.clone());
        let (mut wanted, mut presence) = (self.leases.wanted(), self.presence.clone());
        drained.mark_changed();
        let mut ask_at = Instant::now();
        loop {
            let leads = merged.borrow_and_update().leader.as_ref().is_some_and(|l| l.name == *agent);
            let asks = leads && *wanted.borrow_and_update();
            tokio::select! {
                changed = drained.changed() => {
                    if changed.is_err() { return Ok(()) }
                    let term = *drained.borrow_and_update();
                    if let Some(term) = term {
                        to.drained(Bytes::from(DrainAck { term }.to_bytes())).await?;
                    }
                }
                () = sleep_until(ask_at), if asks => {
                    ask_at = Instant::now() + RENEW;
                    to.request_lease(self.leases.next_request()).await?;
                }
                Some((question, body)) = answers.recv() => to.answer(question, &body).await?,
                changed = presence.changed() => {
                    if changed.is_err() { return Ok(()) }
                    let body = presence.borrow_and_update().clone();
                    to.presence(body).await?;
                }
                changed = merged.changed() => {
                    if changed.is_err() { return Ok(()) }
                }
                changed = wanted.changed() => {
                    if changed.is_err() { return Ok(()) }
                }
            }
        }
    }
}
