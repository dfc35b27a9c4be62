//! Observes whether a new client can log in to the primary and commit.
//!
//! Each probe drives the check, and never waits for it. At most one attempt runs at a time, because a blocked backend
//! does not notice that its client has left, and further attempts would fill the connection table.

mod attempt;
mod processes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Problem;
use cluster::health::STALL_LIMIT;
use cluster::report::{ServerReport, ServerState};
use cluster::write_check::{ActivitySample, ClientActivity, StallCause, WRITE_FAILURE};
use tokio::task::JoinSet;

use crate::instance::Instance;
use attempt::{Outcome, Refusal, SessionFacts};
use processes::ProcessWatch;

/// The usual interval between attempts.
const INTERVAL: Duration = Duration::from_secs(2);
/// The interval on a healthy server with `log_connections` on, where every attempt adds log lines.
const LOGGED_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before an urgent write check. The first check also waits this long, to avoid competing with
/// reconnecting clients.
const SHORT_INTERVAL: Duration = Duration::from_millis(500);
/// The processes are examined once an attempt has taken this long.
const EXAMINE_AFTER: Duration = Duration::from_millis(500);
/// The number of consecutive refused attempts after which a write failure is reported.
const REFUSALS_MIN: u32 = 2;

/// The state of the write check, which is reset when the primary restarts or steps down.
#[derive(Default)]
pub(super) struct WriteCheck {
    postmaster_pid: u32,
    sample: Option<ActivitySample>,
    /// The value of `pg_conf_load_time()` at the last attempt.
    config_loaded: String,
    /// The last `Observation::waiting_xid`, and when it was first seen.
    waiting: Option<(u32, Instant)>,
    attempt: JoinSet<Outcome>,
    started: Option<Instant>,
    has_result: bool,
    processes: ProcessWatch,
    facts: SessionFacts,
    refusal: Option<Refusal>,
    refusals: u32,
}

/// The results of the regular server probe that the write check uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Observation {
    pub sample: Option<ActivitySample>,
    /// The oldest transaction that waits for a synchronous standby.
    pub waiting_xid: Option<u32>,
    pub config_loaded: String,
}

impl WriteCheck {
    /// Advances the write check and adds its result to `server`. Returns whether writes are failing for a
    /// reason that a failover would fix.
    pub fn advance(&mut self, pg: &Arc<Instance>, server: &mut ServerReport, seen: &Observation) -> bool {
        if server.state != ServerState::Primary || server.postmaster_pid != self.postmaster_pid {
            *self = Self { postmaster_pid: server.postmaster_pid, ..Self::default() };
            return false;
        }
        let clients = ClientActivity::between(std::mem::replace(&mut self.sample, seen.sample), seen.sample);
        if let Some(Ok(outcome)) = self.attempt.try_join_next() {
            self.record(outcome);
        } else if self.is_due(pg, clients, seen) {
            self.started = Some(Instant::now());
            self.attempt
                .spawn(attempt::run(pg.clone(), clients.needs_test_commit() || self.refusal.is_some()));
            self.config_loaded.clone_from(&seen.config_loaded);
        }
        let waited = self.started.filter(|_| !self.attempt.is_empty()).map(|at| at.elapsed());
        // A refused write check also counts as blocked, because stalled clients can use up all connection
        // slots.
        let blocked = clients == ClientActivity::Contended && (waited.is_some() || self.refusal.is_some());
        let cause = if blocked || waited >= Some(EXAMINE_AFTER) {
            Some(StallCause::of(self.processes.examine(server.postmaster_pid), clients))
        } else {
            self.processes = ProcessWatch::default();
            None
        };
        // A client with `remote_apply` can wait although the test commit does not.
        self.waiting = seen
            .waiting_xid
            .map(|xid| self.waiting.filter(|(same, _)| *same == xid).unwrap_or((xid, Instant::now())));
        let unacknowledged =
            self.waiting.filter(|(_, since)| since.elapsed() >= STALL_LIMIT).map(|_| StallCause::Standbys);
        let stall = cause.filter(|_| waited >= Some(STALL_LIMIT)).or(unacknowledged).map(describe);
        let refusal = self.refusal.as_ref().filter(|_| self.refusals >= REFUSALS_MIN);
        server.write_failure = stall.or(refusal.map(|r| (r.why.clone(), r.advice))).map(|(why, advice)| {
            let what = format!("new clients cannot commit on the primary: {why}");
            Box::new(Problem::new(WRITE_FAILURE, what, advice))
        });
        server.stuck_in_kernel =
            matches!(cause, Some(StallCause::KernelWait(_))) && clients != ClientActivity::Committing;
        server.warnings.extend(self.facts.warnings.iter().map(Into::into));
        cause.is_some_and(|cause| cause.calls_for_failover(clients)) || refusal.is_some_and(|r| r.is_local)
    }

    /// The server-wide `synchronous_commit` that the last test session got.
    pub fn synchronous_commit(&self) -> Option<String> {
        self.facts.synchronous_commit.clone()
    }

    fn is_due(&mut self, pg: &Instance, clients: ClientActivity, seen: &Observation) -> bool {
        let elapsed = self.started.get_or_insert_with(Instant::now).elapsed();
        if !self.attempt.is_empty() {
            return false;
        }
        let is_urgent = !self.has_result
            || clients == ClientActivity::Contended
            || (1..REFUSALS_MIN).contains(&self.refusals);
        let is_suspect = || {
            clients.needs_test_commit()
                || self.refusal.is_some()
                || seen.config_loaded != self.config_loaded
                || !pg.pid_file_says_ready()
        };
        (is_urgent && elapsed >= SHORT_INTERVAL)
            || elapsed >= LOGGED_INTERVAL
            || (elapsed >= INTERVAL && (!self.facts.logs_connections || is_suspect()))
    }

    fn record(&mut self, outcome: Outcome) {
        self.has_result = true;
        if let Some(facts) = outcome.facts {
            self.facts = facts;
        }
        self.refusals = if outcome.refusal.is_some() { self.refusals.saturating_add(1) } else { 0 };
        self.refusal = outcome.refusal;
    }
}

/// Returns a description of the cause and its fix.
fn describe(cause: StallCause) -> (String, &'static str) {
    match cause {
        StallCause::Standbys => (
            "commits are waiting for the synchronous standbys".into(),
            "check the standbys' disks; with synchronous_commit = remote_apply, also check their replay",
        ),
        StallCause::CatalogLock => (
            "logins are waiting for a lock on a system catalog".into(),
            "end the transaction that holds the lock; pg_locks shows it in a session that is already open",
        ),
        StallCause::FrozenProcess(pid) => (
            format!("PostgreSQL process {pid} is stopped"),
            "resume that process, or detach the debugger from it",
        ),
        StallCause::KernelWait(pid) => (
            format!("PostgreSQL process {pid} is stuck in the kernel"),
            "check the primary's disks and its kernel log; if the problem persists, run 'tanist failover'",
        ),
        StallCause::Deadlock => (
            "processes are waiting for a lightweight lock that is not being released".into(),
            "if the problem persists, run 'tanist failover'",
        ),
        StallCause::Slow => (
            format!("a test login or commit has taken more than {} s", STALL_LIMIT.as_secs()),
            "check the load on the primary's processors and disks, and the wait events in pg_stat_activity; \
             if load is not the cause, run 'tanist failover'",
        ),
    }
}
