//! On the primary, runs the requested and scheduled verifications, and compares the sizes of the files in between.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::command::MemberState;
use cluster::operation::{OperationKind, Outcome};
use cluster::report::{Progress, ServerState};
use cluster::state::Phase;
use cluster::{NodeId, Term};
use postgres::blocking::off_loop;
use postgres::copy::DataFiles;
use tokio::time::sleep;
use verify::run::{Run, Scope, pace};

use super::calls::{latest, publish};
use super::walk::{Failure, Step, Walk};
use crate::base::clock;
use crate::base::context::AgentContext;
use crate::base::periodic::ROUND;

const SIZES_INTERVAL: Duration = Duration::from_secs(60);
/// Comparing sizes takes at most one part in this many of the time. After a restart, 30 times as much.
const SIZES_DIVISOR: u32 = 300;
/// A comparison of the sizes fails whenever a member stops during it.
const FAILURES_UNLOGGED: u32 = 2;
/// A member that has restarted is left alone for this long, because a failover may still be under way.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// A verification continues without a standby that has been absent for this long.
const ABSENCE_LIMIT: Duration = Duration::from_secs(60);
const FAILURE_LIMIT: Duration = Duration::from_secs(300);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(10);
const LAG_MS_MAX: u64 = 1_000;

/// The members that can be compared at present.
#[derive(Clone, PartialEq, Eq)]
struct Members {
    term: Term,
    /// The primary comes first. Each has the ID of its postmaster.
    servers: Vec<(NodeId, u32)>,
    is_under_pressure: bool,
}

impl Members {
    fn of(context: &AgentContext) -> Option<Self> {
        let (snapshot, me) = (context.shared.aged(), &context.config.name);
        let (state, term) = (&snapshot.state, snapshot.state.leadership.term);
        let is_switching = state.leadership.target.as_ref().is_some_and(|target| target.at_ms.is_none());
        if state.leadership.phase != Phase::Open
            || !state.is_led_by(me)
            || is_switching
            || state.is_cutting_over()
        {
            return None;
        }
        let mut members = Self { term, servers: Vec::new(), is_under_pressure: false };
        for (node, member) in
            state.members.iter().filter(|(_, member)| member.is_data_member() && !member.reinit)
        {
            let report = snapshot.forecast_input().alive(node).filter(|report| report.level >= verify::LEVEL);
            let Some(server) = report.and_then(|report| report.server.as_ref()) else { continue };
            let follows = server.streaming == Some(term) && server.state == ServerState::Standby;
            if node == me && server.state == ServerState::Primary {
                members.servers.insert(0, (node.clone(), server.postmaster_pid));
            } else if follows && member.state == MemberState::Voter {
                members.servers.push((node.clone(), server.postmaster_pid));
            } else {
                continue;
            }
            let lags = member.tags.delay_s == 0 && !server.replay_paused && server.replay_lag_ms > LAG_MS_MAX;
            members.is_under_pressure |= server.overloaded || lags;
        }
        Some(members).filter(|members| members.servers.first().is_some_and(|(first, _)| first == me))
    }

    fn names(&self) -> Vec<NodeId> {
        self.servers.iter().map(|(node, _)| node.clone()).collect()
    }
}

/// Compares the sizes regularly, and soon after a restart, when a file system check may have removed data.
pub(crate) async fn watch_sizes(context: Arc<AgentContext>) {
    let (mut compared, mut seen) = (Vec::new(), (Vec::new(), Instant::now()));
    let (mut ended, mut took, mut failures) = (Instant::now(), Duration::ZERO, 0);
    loop {
        context.shared.periodic.rest(ROUND).await;
        let Some(members) = Members::of(&context) else { continue };
        // In a container, a server can return with the same process ID.
        compared.retain(|server| members.servers.contains(server));
        if members.servers.len() < 2 {
            continue;
        }
        if seen.0 != members.servers {
            seen = (members.servers.clone(), Instant::now());
        }
        let is_new = members.servers.iter().any(|server| !compared.contains(server));
        let pause = if is_new { took * SIZES_DIVISOR / 30 } else { SIZES_INTERVAL.max(took * SIZES_DIVISOR) };
        if seen.1.elapsed() < SETTLING_TIME || ended.elapsed() < pause {
            continue;
        }
        (took, failures) = match compare_sizes(&context, &members).await {
            Ok(took) => (took, 0),
            Err(Failure { why, .. }) => {
                if failures == FAILURES_UNLOGGED {
                    tracing::warn!(%why, "could not compare the sizes of the data files");
                }
                (Duration::ZERO, failures.saturating_add(1))
            }
        };
        (compared, ended) = (members.servers, Instant::now());
        // A member that was down has missed the end of the last verification.
        publish(&context).await;
    }
}

/// Returns how long the work has taken.
async fn compare_sizes(context: &Arc<AgentContext>, members: &Members) -> Result<Duration, Failure> {
    /// A longer step has waited for a member or a lock.
    const STEP_COST_MAX: Duration = Duration::from_millis(500);
    let mut run = Run { began_ms: clock::unix_ms(), scope: Scope::Sizes, ..Run::default() };
    let mut walk = Walk::new(context, members.term, members.names(), &run.scope).await?;
    let mut cost = Duration::ZERO;
    loop {
        let began = Instant::now();
        let step = walk.step(&mut run).await;
        cost += began.elapsed().min(STEP_COST_MAX);
        match step {
            Ok(Step::Read(bytes)) => {
                sleep(pace(bytes, context.shared.state().settings.verification_rate_mb, false)).await
            }
            Ok(Step::End) => return walk.forget_dropped().await.map(|()| cost),
            // One database that cannot be queried must not hide the others.
            Err(Failure { standby: None, why }) if walk.leave_directory(&mut run) => {
                tracing::debug!(%why, "skipped a directory while comparing the sizes of the data files");
            }
            Err(failure) => return Err(failure),
        }
    }
}

pub(crate) async fn run(context: Arc<AgentContext>) {
    loop {
        context.shared.periodic.rest(ROUND).await;
        if Members::of(&context).is_none() {
            continue;
        }
        let interval_s = context.shared.state().settings.verification_interval_s;
        context.shared.inbox.ledger.lock().schedule(interval_s, clock::unix_ms());
        if let Some(run) = latest(&context).filter(|run| run.outcome.is_none()) {
            Coordinator::new(&context, run).run().await;
            *context.shared.inbox.jobs.verification.lock() = None;
        }
    }
}

struct Coordinator {
    context: Arc<AgentContext>,
    run: Run,
    /// The run as it was last stored. It differs from the ledger once the operator has canceled or replaced it.
    stored: Run,
    walk: Option<(Walk, Vec<(NodeId, u32)>)>,
    /// The standbys that keep failing.
    excluded: BTreeSet<NodeId>,
    advanced_at: Instant,
    published_at: Option<Instant>,
}

impl Coordinator {
    fn new(context: &Arc<AgentContext>, run: Run) -> Self {
        let (context, stored, excluded) = (context.clone(), run.clone(), BTreeSet::new());
        Self { context, run, stored, walk: None, excluded, advanced_at: Instant::now(), published_at: None }
    }

    /// Returns when the verification has ended, or this member is no longer the primary.
    async fn run(mut self) {
        while let Some(mut members) = Members::of(&self.context) {
            members.servers.retain(|(node, _)| !self.excluded.contains(node));
            let began = Instant::now();
            let pause = match self.step(&members).await {
                Ok(Step::Read(bytes)) => {
                    (self.run.error, self.advanced_at) = (None, Instant::now());
                    let rate_mb =
                        self.run.rate_mb.unwrap_or(self.context.shared.state().settings.verification_rate_mb);
                    pace(bytes, rate_mb, members.is_under_pressure).saturating_sub(began.elapsed())
                }
                Ok(Step::End) => {
                    let state = self.context.shared.state();
                    let mut all = state.members.iter().filter(|(_, member)| member.is_data_member());
                    self.run.has_all_members = all.all(|(node, _)| self.run.members.contains(node));
                    self.run = self.run.clone().ended(Outcome::Completed, None, clock::unix_ms());
                    Duration::ZERO
                }
                Err(failure) => {
                    self.note_failure(failure);
                    ROUND
                }
            };
            if !self.store().await || self.run.outcome.is_some() {
                return;
            }
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }

    async fn step(&mut self, members: &Members) -> Result<Step, Failure> {
        let names = members.names();
        let is_new = self.run.cursor.is_none();
        if is_new {
            self.run.members = names.iter().cloned().collect();
        }
        if let Some(absent) = self.run.members.iter().find(|node| !names.contains(node)) {
            return Err(Failure {
                standby: Some(absent.clone()),
                why: "it does not stream from the primary".into(),
            });
        }
        let mut walk = match self.walk.take() {
            Some((walk, servers)) if servers == members.servers => walk,
            Some(_) | None => Walk::new(&self.context, members.term, names, &self.run.scope).await?,
        };
        if is_new {
            let (pgdata, scope) = (self.context.local.site().dir.pgdata(), self.run.scope.clone());
            self.run.pages_total = off_loop(move || DataFiles::open(&pgdata)?.count_pages(&scope)).await?;
            if !self.run.is_scheduled {
                walk.checkpoint().await?;
            }
        }
        let step = walk.step(&mut self.run).await?;
        self.walk = Some((walk, members.servers.clone()));
        Ok(step)
    }

    fn note_failure(&mut self, Failure { standby, why }: Failure) {
        match standby {
            Some(node) if self.advanced_at.elapsed() >= ABSENCE_LIMIT => {
                tracing::warn!(%why, "the verification continues without {node}");
                self.run.members.remove(&node);
                self.excluded.insert(node);
            }
            Some(node) => self.run.error = Some(format!("waiting for {node}: {why}")),
            None if self.advanced_at.elapsed() >= FAILURE_LIMIT => {
                tracing::warn!(%why, "the verification has failed");
                self.run = self.run.clone().ended(Outcome::Failed, Some(why), clock::unix_ms());
            }
            None => self.run.error = Some(why),
        }
    }

    /// Returns false if the operator has canceled or replaced the verification.
    async fn store(&mut self) -> bool {
        let AgentContext { config, shared, .. } = &*self.context;
        {
            let mut ledger = shared.inbox.ledger.lock();
            if ledger.run.as_ref() != Some(&self.stored) {
                return false;
            }
            ledger.follow(&config.name, self.run.clone());
        }
        self.stored.clone_from(&self.run);
        let detail = self.run.error.clone().unwrap_or_else(|| self.run.scope.to_string());
        let what = OperationKind::Verification.to_string();
        *shared.inbox.jobs.verification.lock() =
            Some(Progress { what, percent: Some(self.run.percent()), detail });
        if self.run.outcome.is_some() || self.published_at.is_none_or(|at| at.elapsed() >= PUBLISH_INTERVAL) {
            publish(&self.context).await;
            self.published_at = Some(Instant::now());
        }
        true
    }
}
