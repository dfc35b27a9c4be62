//! The state machine around `decide`. It tracks what the agent knows, and turns each decision into the
//! effects that are not already in progress.
//!
//! The agent passes in timestamped events and performs the effects. Before reporting that an action is done,
//! it sends a fresh probe and election state, so the next decision sees what the action really changed.

pub mod pace;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Change, MemberState};
use cluster::report::{LeaderReport, Progress, Report, ServerReport, VolumeFault, WalTrust};
use cluster::standby_cluster::SourceProbe;
use cluster::state::Phase;
use cluster::{Action, ClusterState, ElectionState, MemberId, NodeId, Term, Time};

use crate::decide::decide;
use crate::election::{ballot, damage, fencing, suspicion, switchover, volumes, wal_trust};
use crate::lease::{self, Lease, LeaseTable, RequestId};
use crate::operations::{level, restart};
use crate::replication::{isolation, pause, reclone, rejoin, sync_standbys, upstream};
use crate::state::retry::{self, ActionError, preempts};
use crate::state::{ActionOutcome, LocalState, PeerReport, Timers, View};
use crate::verdict::{Decision, WaitReason};
use crate::vip::{self, VipClaim};

/// The delay before a failed command is proposed again.
const RESUBMIT: Duration = Duration::from_millis(100);

/// A disk that completes no write for this long is considered hung, not merely busy. A primary on it can
/// neither commit nor persist its resignation.
pub const STALL_LIMIT: Duration = Duration::from_secs(5);

/// An input to the [`Controller`].
#[derive(Clone, Debug)]
pub enum ControllerEvent {
    Tick,
    /// The agent's own loop was delayed by this long.
    Late(Duration),
    /// A new cluster state. Older revisions are ignored.
    State(Arc<ClusterState>),
    Report(Box<Report>),
    /// The result of probing the local server. The second part is present on a primary.
    Probed(Box<ServerReport>, Option<Box<LeaderReport>>),
    /// The result of probing the source cluster in the given term.
    SourceProbed(Term, Box<SourceProbe>),
    /// The election state that has been flushed to disk.
    ElectionStatePersisted(Box<ElectionState>),
    /// The result of checking whether the WAL directory was restored from an older copy; `None` if it is
    /// unchanged since the last check.
    WalChecked(Option<WalTrust>),
    /// The time since the primary's PostgreSQL last sent WAL or answered on its port.
    LeaderAlive(Duration),
    /// Whether the local postmaster is unresponsive.
    Hung(bool),
    /// Whether this host's disk has completed no write for `STALL_LIMIT`.
    Stalled(bool),
    /// All current faults of this host's volumes.
    Volumes(Vec<VolumeFault>),
    /// A linearizable read of the store started at this time and returned this term.
    StoreRead(Time, Term),
    /// The progress of the running action.
    Progress(Option<Progress>),
    Done(Box<Action>, Result<ActionOutcome, ActionError>),
    /// A proxy requests a read lease.
    LeaseRequested(RequestId),
    /// The store accepted or refused the last command.
    Submitted(Result<(), String>),
}

/// What the agent must do after an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Persist the promise to ignore primaries older than this term. Do so immediately, even while an action
    /// is running.
    pub promise: Option<Term>,
    /// Start this action, canceling the running one.
    pub perform: Option<Action>,
    /// Propose this change to the store.
    pub submit: Option<Change>,
    /// Send these leases to the proxies that requested them.
    pub leases: Vec<Lease>,
    /// Send a report now instead of at the next heartbeat, because other members are waiting for it.
    pub send_report: bool,
}

/// One agent's failover state machine.
#[derive(Debug)]
pub struct Controller {
    local: LocalState,
    lease_table: LeaseTable,
    state: Arc<ClusterState>,
    peers: BTreeMap<NodeId, PeerReport>,
    timers: Timers,
    running: Option<Action>,
    submitting: bool,
    resubmit_at: Time,
    wants_out: bool,
    waiting: Option<WaitReason>,
    rule: &'static str,
    last_prompt_report: Option<Report>,
    /// Another member has begun to suspect the primary, and needs a prompt report from this one to confirm or
    /// deny the failure.
    asked: bool,
    seq: u64,
}

impl Controller {
    #[must_use]
    pub fn new(local: LocalState) -> Self {
        Self {
            local,
            lease_table: LeaseTable::default(),
            state: Arc::new(ClusterState::default()),
            peers: BTreeMap::new(),
            timers: Timers::default(),
            running: None,
            submitting: false,
            resubmit_at: Time::default(),
            wants_out: false,
            waiting: None,
            rule: "",
            last_prompt_report: None,
            asked: false,
            seq: 0,
        }
    }

    /// Processes one event and returns the resulting effects.
    pub fn step(&mut self, now: Time, wall_ms: u64, event: ControllerEvent) -> Effects {
        self.timers.ends.began.get_or_insert(now);
        self.take(now, event);
        self.observe(now, wall_ms);
        let decision = decide(&self.view(now, wall_ms));
        let mut effects = self.begin(now, decision);
        effects.leases = self.lease(now);
        let report = self.report(now);
        let asked = core::mem::take(&mut self.asked);
        effects.send_report =
            asked || self.last_prompt_report.as_ref().is_none_or(|old| differs(old, &report));
        if effects.send_report {
            self.last_prompt_report = Some(report);
        }
        effects
    }

    #[must_use]
    pub fn view(&self, now: Time, wall_ms: u64) -> View<'_> {
        let (state, me, peers, timers) = (&*self.state, &self.local, &self.peers, &self.timers);
        View { now, wall_ms, state, me, peers, timers, running: self.running.as_ref() }
    }

    /// The time until which the guard may let the local server run; `None` keeps the current deadline.
    #[must_use]
    pub fn guard_deadline(&self, now: Time) -> Option<Time> {
        fencing::guard_deadline(&self.view(now, 0))
    }

    /// Records the deadline that the guard is known to hold. The next step takes it into account.
    pub fn set_confirmed_deadline(&mut self, deadline: Option<Time>) {
        self.timers.confirmed_deadline = deadline;
    }

    #[must_use]
    pub fn waiting(&self) -> Option<&WaitReason> {
        self.waiting.as_ref()
    }

    /// The name of the `decide` rule that made the last decision.
    #[must_use]
    pub fn rule(&self) -> &'static str {
        self.rule
    }

    /// Whether this host may hold the virtual IPs now.
    #[must_use]
    pub fn address(&self, now: Time) -> Option<VipClaim> {
        vip::claim(&self.view(now, 0))
    }

    /// The report to send now; `None` until this host is a member.
    ///
    /// Also `None` on a primary that should step down but cannot record its resignation on disk. Its silence
    /// makes the other members replace it after `timing.patience_ms`.
    #[must_use]
    pub fn next_report(&mut self, now: Time) -> Option<Report> {
        let may_report = self.local.promises.member.is_some() && !self.must_withhold_reports(now);
        self.seq = self.seq.saturating_add(1);
        let report = self.report(now);
        may_report.then_some(report)
    }

    /// The report that `next_report` is withholding from the other members, if any. It is used for this
    /// agent's own status.
    #[must_use]
    pub fn withheld_report(&self, now: Time) -> Option<Report> {
        self.must_withhold_reports(now).then(|| self.report(now))
    }

    /// Whether this primary must stop sending reports so that it is replaced. A failed volume can keep it
    /// from stepping down: its processes cannot exit, or the step-down cannot be persisted. If no member
    /// could replace it, it keeps reporting the fault instead.
    fn must_withhold_reports(&self, now: Time) -> bool {
        let view = self.view(now, 0);
        let limit = if self.local.volume_failed_since.is_some() { Duration::ZERO } else { STALL_LIMIT };
        let cannot_resign = self.local.fencing.is_some_and(|(term, since)| {
            term == view.term() && self.local.promises.resigned < term && now.since(since) >= limit
        });
        (self.local.stalled || cannot_resign) && view.i_lead() && volumes::is_replaceable(&view)
    }

    fn up_ms(&self, now: Time) -> u64 {
        ms_of(now.since(self.timers.ends.began.unwrap_or(now)))
    }

    /// How long the primary's PostgreSQL has been silent, excluding the time before this agent started. It is
    /// zero just after the agent's own loop was delayed.
    #[must_use]
    pub fn leader_server_silent(&self, now: Time) -> Option<Duration> {
        let since = self.timers.ends.began.unwrap_or(now);
        suspicion::server_silent(&self.view(now, 0)).map(|silent| silent.min(now.since(since)))
    }

    fn report(&self, now: Time) -> Report {
        let view = self.view(now, 0);
        let hears = self.peers.keys().filter_map(|n| view.silent_ms(n).map(|ms| (n.clone(), ms))).collect();
        let member = self.local.promises.member.clone();
        let fallback = || MemberId::new(self.local.node.clone(), 0);
        Report {
            member: member.unwrap_or_else(fallback),
            boot: self.local.boot,
            up_ms: self.up_ms(now),
            seq: self.seq,
            term_seen: self.state.leadership.term,
            revision_seen: self.state.revision,
            hears,
            suspects: suspicion::missing(&view),
            leader_server_silent_ms: self.leader_server_silent(now).map(ms_of),
            promises: self.local.promises.clone(),
            // Withhold this member's election reply until all read leases that rely on its promise to stay
            // out of elections have expired.
            recruited: self.local.recruited.clone().filter(|_| lease::grants_have_expired(&view)),
            wal: self.local.wal.trust(),
            acknowledged: self.local.acknowledged,
            grant_request: self.lease_table.round(&view),
            grant: self.local.granted,
            server: self.local.server.clone(),
            source: self.local.tracking.look.clone(),
            leading: self.leading(),
            progress: self.local.work().map(|work| self.local.estimate.describe(now, work)),
            yields: isolation::yields(&view),
            killed_because: self.local.killed_because(self.state.leadership.term),
            wants_out: self.wants_out,
            level: self.local.level,
            build: self.local.build.clone(),
            store: self.state.store,
            rds: None,
            volumes: self.local.volumes.clone(),
            checkup: None,
            cpu_limited: false,
            known_history: None,
            jobs: Vec::new(),
            notified: None,
            address: None,
            store_error: None,
            outage: None,
            virtual_ips: Default::default(),
            silent_routers: Default::default(),
            abbreviation: None,
        }
    }

    /// The primary's part of the report; `None` unless the local server is a primary.
    #[must_use]
    pub fn leading(&self) -> Option<LeaderReport> {
        let mut leading = self.local.leading.clone()?;
        let term = self.state.leadership.term;
        leading.term = term;
        leading.checkpointed = self.local.checkpointed == term;
        leading.rule_in_force = self.local.proof.filter(|p| p.term == term).map_or(0, |p| p.rule_number);
        leading.writable = self.local.promises.resigned < term
            && leading.rule_in_force != 0
            && self.local.awaited_standbys == 0;
        leading.handing_over = self.running == Some(Action::HandOver { term });
        Some(leading)
    }

    fn take(&mut self, now: Time, event: ControllerEvent) {
        match event {
            ControllerEvent::Tick => {}
            ControllerEvent::Late(late) => self.timers.on_late(late, now),
            ControllerEvent::State(state) if state.revision >= self.state.revision => {
                self.timers.on_state(&state, now);
                let member_state = state.members.get(&self.local.node).map(|m| &m.state);
                if member_state != self.state.members.get(&self.local.node).map(|m| &m.state) {
                    self.timers.member_state_since = now;
                    self.timers.catch_up_target = None;
                }
                let step =
                    |state: &ClusterState| state.cutover_operation().map(|operation| operation.step_revision);
                if step(&state) != step(&self.state) {
                    self.local.cutover.step_since = now;
                }
                self.local.on_cluster_state(&self.state, &state);
                self.state = state;
                self.forget_former_members(now);
            }
            ControllerEvent::State(_) => {}
            ControllerEvent::Report(report) => self.receive_report(now, *report),
            ControllerEvent::Probed(mut server, leading) => {
                self.bound_replay_lag(now, &mut server);
                self.local.probed(now, self.state.leadership.term, *server, leading.map(|l| *l));
            }
            ControllerEvent::SourceProbed(term, look) if term == self.state.leadership.term => {
                self.local.tracking.on_source_probed(now, *look)
            }
            ControllerEvent::SourceProbed(..) => {}
            ControllerEvent::ElectionStatePersisted(promises) => self.local.promises = *promises,
            ControllerEvent::WalChecked(found) => self.local.wal.on_checked(now, found),
            ControllerEvent::LeaderAlive(ago) => self.local.on_primary_response(now, ago),
            ControllerEvent::Hung(true) => {
                self.local.hung_since.get_or_insert(now);
            }
            ControllerEvent::Hung(false) => self.local.hung_since = None,
            ControllerEvent::Stalled(stalled) => self.local.stalled = stalled,
            ControllerEvent::Volumes(faults) => self.local.set_volumes(now, faults),
            ControllerEvent::StoreRead(started, term) if term == self.state.leadership.term => {
                self.timers.store_read_at = started
            }
            ControllerEvent::StoreRead(..) => {}
            ControllerEvent::LeaseRequested(ticket) => {
                self.lease_table.request(now, ticket, &self.state.settings.timing)
            }
            ControllerEvent::Progress(progress) => self.local.progress = progress,
            ControllerEvent::Done(action, outcome) => self.done(now, *action, outcome),
            ControllerEvent::Submitted(answer) => {
                self.submitting = false;
                self.resubmit_at = if answer.is_ok() { now } else { now + RESUBMIT };
            }
        }
    }

    fn bound_replay_lag(&mut self, now: Time, server: &mut ServerReport) {
        let view = self.view(now, 0);
        let primary = view.other_leader().and_then(|leader| view.fresh(leader, view.timing().suspicion_ms));
        if let Some(reported) = primary.and_then(|report| report.leading.as_ref()).map(|leading| leading.end)
            && server.streaming == Some(view.term())
        {
            // A busy primary's report can be older than the WAL that it has sent.
            self.local.replay_bounds.note_primary(now, reported.max(server.end));
        }
        server.replay_lag_ms = self.local.replay_bounds.clamp(now, server.replay, server.replay_lag_ms);
    }

    /// Drops the last reports of removed members, each of which would stay listed in every heartbeat.
    fn forget_former_members(&mut self, now: Time) {
        const SILENCE: Duration = Duration::from_secs(60);
        let is_member =
            |node: &NodeId| self.state.members.get(node).is_some_and(|m| m.state != MemberState::Removed);
        self.peers.retain(|node, heard| is_member(node) || now.since(heard.at) < SILENCE);
    }

    fn done(&mut self, now: Time, action: Action, outcome: Result<ActionOutcome, ActionError>) {
        if self.running.as_ref() == Some(&action) {
            self.running = None;
            self.local.progress = None;
        }
        self.local.on_action_ended(now, action, outcome);
        // Every upgraded database starts on timeline 1, so the history alone does not always reveal the epoch.
        if let (Some(reply), Some(server)) = (&mut self.local.recruited, &self.local.server) {
            reply.position.take_if(|_| self.state.is_superseded(server));
        }
    }

    /// Turns a decision into effects, omitting the action or command if one is already in progress.
    fn begin(&mut self, now: Time, decision: Decision) -> Effects {
        self.wants_out = decision.wants_out;
        let unexplained = wal_trust::explain(&self.view(now, 0), &decision);
        (self.waiting, self.rule) = (decision.waiting.or(unexplained), decision.rule);
        let mut effects = Effects { promise: decision.promise, ..Effects::default() };
        if let Some(action) = decision.action {
            let interrupts = |r: &Action| {
                preempts(&action, r) || retry::interrupts_checkpoint(&action, r, &self.local.failures)
            };
            if self.running.as_ref().is_none_or(|r| *r != action && interrupts(r)) {
                let kills = fencing::kill_by(&self.view(now, 0), &action);
                self.local.killed = kills.or(self.local.killed);
                if let Action::Fence { term } = action {
                    self.local.fencing = self.local.fencing.filter(|(t, _)| *t == term).or(Some((term, now)));
                }
                self.local.progress = initial_progress(&action);
                // This action may disconnect the standby, so its upstream must be set again afterward.
                if !retry::leaves_following(&action) {
                    self.local.following = None;
                }
                effects.perform = Some(action.clone());
                self.running = Some(action);
                self.local.repair.action_began = now;
            }
        }
        let may_submit = !self.submitting && now >= self.resubmit_at;
        if let Some(change) = decision.command.filter(|_| may_submit) {
            self.submitting = true;
            effects.submit = Some(change);
        }
        effects
    }

    /// Stores a report, unless a newer one from the same agent process has already arrived.
    fn receive_report(&mut self, now: Time, report: Report) {
        let node = report.member.node.clone();
        let stale = |old: &PeerReport| old.report.boot == report.boot && old.report.seq >= report.seq;
        if self.peers.get(&node).is_some_and(stale) {
            return;
        }
        // Skip packet loss detection just after this agent's own loop was delayed, because reports then only
        // appear to be late.
        if let Some(previous) = self.peers.get(&node).filter(|_| now >= self.timers.late_until) {
            self.timers.link.observe((previous.at, &previous.report), (now, &report));
        }
        if self.state.leadership.leader.as_ref() == Some(&report.member) {
            let suspicion_ms = self.state.settings.timing.suspicion_ms;
            let up_ms = self.up_ms(now);
            self.timers.on_leader_report(&report, &self.local.node, suspicion_ms, up_ms, now);
        }
        let missed = |r: &Report| r.suspects.is_some();
        self.asked |= missed(&report) && !self.peers.get(&node).is_some_and(|old| missed(&old.report));
        // This standby backs the primary's read leases by promising to stay out of elections. Record when the
        // promise expires before reporting it.
        if let Some((grant, until)) = lease::grant(&self.view(now, 0), self.local.granted, &report) {
            self.local.granted = Some(grant);
            self.timers.ends.granted = self.timers.ends.granted.max(until);
        }
        self.local.acknowledged = self.local.acknowledged.max(report.acknowledged);
        self.peers.insert(node, PeerReport { at: now, report });
    }

    /// Starts or clears the timer of each condition that a decision waits on.
    fn observe(&mut self, now: Time, wall_ms: u64) {
        let view = self.view(now, wall_ms);
        let missing = suspicion::missing(&view).is_some();
        let grants = fencing::has_grants(&view);
        let rule_stuck = sync_standbys::change_is_stuck(&view) || sync_standbys::opening_is_stuck(&view);
        let resigned = view.leader_resigned();
        let term = self.state.leadership.term;
        let up = view.leader_is_up();
        let electable = self.state.leadership.phase == Phase::Revoking
            && ballot::required(&view, &ballot::evidence(&view, term)).is_ok();
        let (progress, stranded_by) = (switchover::observe(&view), rejoin::stranded_by(&view).cloned());
        let isolated = isolation::is_isolated(&view);
        let (ready, turn) = (level::common(&view), restart::turn(&view));
        let (upstream, failing) = (upstream::observe(&view), restart::failing(&view).is_some());
        let (clone_due, pause_blocks) = (reclone::is_due(&view), pause::blocks_commits(&view));
        let held_back = clone_due && reclone::held_back(&view).is_some();
        let acknowledged = damage::acknowledged_now(&view);
        self.local.wal = wal_trust::observe(&view);
        self.local.acknowledged = self.local.acknowledged.max(acknowledged);
        self.local.repair.observe(now, clone_due, held_back);
        self.local.pause_blocks_since = pause_blocks.then(|| self.local.pause_blocks_since.unwrap_or(now));
        let w = &mut self.timers;
        w.upstream = upstream;
        w.isolated = if isolated { term } else { w.isolated };
        w.switchover = progress;
        w.ready_since = ready.map(|level| w.ready_since.filter(|r| r.0 == level).unwrap_or((level, now)));
        w.turn = turn;
        w.failing_since = failing.then(|| w.failing_since.unwrap_or(now));
        w.rule_stuck_since = rule_stuck.then(|| w.rule_stuck_since.unwrap_or(now));
        w.leader_up_since = up.then(|| w.leader_up_since.unwrap_or(now));
        w.missing_since = missing.then(|| w.missing_since.unwrap_or(now));
        w.resigned_since = resigned.then(|| w.resigned_since.unwrap_or(now));
        w.recruited_since = electable.then(|| w.recruited_since.unwrap_or(now));
        if grants {
            w.grants_at = now;
        }
        self.local.stranded_by = stranded_by.or(self.local.stranded_by.take());
        let work = self.local.work().cloned();
        self.local.estimate.observe(now, work.as_ref());
    }

    /// Returns the read leases that can be issued now. For the remaining requests, asks the standbys to
    /// promise to stay out of elections.
    fn lease(&mut self, now: Time) -> Vec<Lease> {
        let mut lease_table = core::mem::take(&mut self.lease_table);
        let view = self.view(now, 0);
        let leases = lease_table.issue(&view, self.local.boot);
        lease_table.begin(&view);
        let ends = lease::record_issued(&view, &leases);
        (self.timers.ends, self.lease_table) = (ends, lease_table);
        leases
    }
}

fn ms_of(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The election may wait for a member that fetches WAL, so the others must learn of that before any WAL has arrived.
fn initial_progress(action: &Action) -> Option<Progress> {
    let Action::FastForward { holder, to, .. } = action else { return None };
    Some(Progress::of_fetch(&holder.node, *to, None))
}

/// Whether the report has changed in a way that affects the decisions of other members.
fn differs(old: &Report, new: &Report) -> bool {
    let (before, after) = (old.server.as_ref(), new.server.as_ref());
    let leading = |r: &Report| r.leading.as_ref().map(|l| (l.writable, l.checkpointed));
    old.promises != new.promises
        || old.recruited != new.recruited
        || (new.grant_request.is_some() && old.grant_request != new.grant_request)
        || old.wal != new.wal
        || old.grant != new.grant
        || old.suspects.is_some() != new.suspects.is_some()
        || old.wants_out != new.wants_out
        || old.is_fetching_wal() != new.is_fetching_wal()
        || before.map(|s| (s.state, &s.lineage, s.streaming))
            != after.map(|s| (s.state, &s.lineage, s.streaming))
        || leading(old) != leading(new)
}
