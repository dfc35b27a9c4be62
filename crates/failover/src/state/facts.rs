//! An agent's knowledge of its own host and server, which the controller updates from events.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Kind, MemberState};
use cluster::election_state::RebuildMethod;
use cluster::epoch::{CutoverTask, ShutdownPoint};
use cluster::report::{Grant, LeaderReport, Progress, RecruitReply, ServerReport, ServerState, VolumeFault};
use cluster::standby_cluster::FollowAction;
use cluster::state::FIRST_LEVEL;
use cluster::{Action, ClusterState, ElectionState, Lsn, MemberId, NodeId, Position, Term, Time};

use crate::state::cutover::CutoverProgress;
use crate::state::own_wal::OwnWal;
use crate::state::progress::ProgressEstimate;
use crate::state::repair::Repair;
use crate::state::replay_bounds::ReplayBounds;
use crate::state::retry::{ActionError, ActionFailures, ActionKind, kind_of};
use crate::state::source::SourceTracking;
use crate::state::wal_rate::WalRates;

#[derive(Clone, Debug)]
pub struct LocalState {
    pub node: NodeId,
    /// A random ID of this agent process.
    pub boot: u64,
    /// The highest compatibility level that this build supports.
    pub level: u32,
    /// The Tanist version, for display.
    pub build: String,
    /// If this host created the cluster, the number of standbys to wait for before it first accepts writes;
    /// otherwise 0.
    pub awaited_standbys: u32,
    pub kind: Kind,
    /// The election state as flushed to disk.
    pub promises: ElectionState,
    /// The last probe of the local server; `None` before the first.
    pub server: Option<ServerReport>,
    /// The WAL position that this member reported for the latest election.
    pub recruited: Option<RecruitReply>,
    /// Whether the local WAL may have been replaced by an older copy.
    pub wal: OwnWal,
    /// The newest position that any primary is known to have acknowledged.
    pub acknowledged: Option<Position>,
    /// This member's newest promise to stay out of elections, which backs the primary's read leases.
    pub granted: Option<Grant>,
    /// The newest `SyncRule` that this member has applied and verified as the primary.
    pub proof: Option<SyncProof>,
    /// The replication status of the local server while it is a primary.
    pub leading: Option<LeaderReport>,
    /// The newest term in which a checkpoint completed after promotion.
    pub checkpointed: Term,
    /// The term in which the checkpoints for a switchover have completed.
    pub prepared: Term,
    /// When the primary's PostgreSQL last sent WAL or answered on its port.
    pub leader_alive: Option<Time>,
    /// Since when our postmaster has been stopped or unresponsive, or a local fault has blocked commits.
    pub hung_since: Option<Time>,
    /// This host's disk has completed no write for `STALL_LIMIT`.
    pub stalled: bool,
    /// The volumes that fail or are nearly full.
    pub volumes: Vec<VolumeFault>,
    /// Since when a volume fault has blocked writes.
    pub volume_failed_since: Option<Time>,
    /// The last term in which this agent tried to step down by killing its server, and the time of its first
    /// attempt.
    pub fencing: Option<(Term, Time)>,
    /// Since when the local standby has been running without streaming in the current term.
    pub not_streaming_since: Option<Time>,
    /// The term, upstream and time of the last `Follow` action.
    pub following: Option<(Term, MemberId, Time)>,
    /// The term in which the server was restarted because it could not stream. Reset once it streams.
    pub restarted: Term,
    /// The newest term in which the server was seen to stream.
    pub streamed: Term,
    /// The upstream that the last action found to lack the WAL that the server needs.
    pub wal_missing_on: Option<MemberId>,
    /// The running primary from which the server cannot stream; see `rejoin::stranded_by`.
    pub stranded_by: Option<MemberId>,
    /// The number of failed recoveries since the server last kept up with a primary or was rebuilt.
    pub failed_recoveries: u32,
    pub repair: Repair,
    /// Since when replay has been paused while the primary lacks synchronous standbys.
    pub pause_blocks_since: Option<Time>,
    /// The running server was started for a promotion, and has replayed its WAL.
    pub started: bool,
    /// The term in which this agent killed the local server, and why.
    pub killed: Option<(Term, &'static str)>,
    /// The newest term in which the server took its turn in a rolling restart.
    pub took_turn: Term,
    /// The term in which the data directory was rewound or cloned. Reset once the member has caught up.
    pub rebuilt: Term,
    /// The last rebuild was a rewind.
    pub rewound: bool,
    /// The method of the rebuild that just succeeded, until the history has recorded it.
    pub rebuilt_by: Option<RebuildMethod>,
    /// The state of following the source, in a standby cluster.
    pub tracking: SourceTracking,
    /// Whether the data directory is worth keeping: the member has been a voter and has not been quarantined
    /// since.
    pub has_trusted_copy: bool,
    /// Last failures by kind of action.
    pub failures: BTreeMap<ActionKind, ActionFailures>,
    /// The progress of the running action.
    pub progress: Option<Progress>,
    pub estimate: ProgressEstimate,
    pub rates: WalRates,
    pub replay_bounds: ReplayBounds,
    pub cutover: CutoverProgress,
}

/// Records that a `SyncRule` is in effect: its standbys have acknowledged a WAL record (the barrier) that was
/// written after the rule was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncProof {
    pub term: Term,
    pub rule_number: u64,
    /// The WAL position that the standbys acknowledged. It is past all commits made under earlier synchronous
    /// replication rules.
    pub lsn: Lsn,
}

/// The result of a successful action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    Done,
    /// The server has stopped acknowledging WAL, and its position has been read.
    Recruited(RecruitReply),
    /// The `SyncRule` is in effect, and its standbys have acknowledged WAL up to this position.
    Proven(Lsn),
    /// The upgraded data directory is staged.
    Converted(ShutdownPoint),
    /// The standby follows its upstream, which lacks the WAL that it needs, and there is no archive.
    WalMissing,
}

impl LocalState {
    #[must_use]
    pub fn new(node: NodeId, boot: u64, kind: Kind, promises: ElectionState) -> Self {
        Self {
            node,
            boot,
            level: FIRST_LEVEL,
            build: String::new(),
            awaited_standbys: 0,
            kind,
            promises,
            server: None,
            recruited: None,
            wal: OwnWal::default(),
            acknowledged: None,
            granted: None,
            proof: None,
            leading: None,
            checkpointed: Term(0),
            prepared: Term(0),
            leader_alive: None,
            hung_since: None,
            stalled: false,
            volumes: Vec::new(),
            volume_failed_since: None,
            fencing: None,
            not_streaming_since: None,
            following: None,
            restarted: Term(0),
            streamed: Term(0),
            wal_missing_on: None,
            stranded_by: None,
            failed_recoveries: 0,
            repair: Repair::default(),
            pause_blocks_since: None,
            started: false,
            killed: None,
            took_turn: Term(0),
            rebuilt: Term(0),
            rewound: false,
            rebuilt_by: None,
            tracking: SourceTracking::default(),
            has_trusted_copy: false,
            failures: BTreeMap::new(),
            progress: None,
            estimate: ProgressEstimate::default(),
            rates: WalRates::default(),
            replay_bounds: ReplayBounds::default(),
            cutover: CutoverProgress::default(),
        }
    }

    pub(crate) fn set_volumes(&mut self, now: Time, faults: Vec<VolumeFault>) {
        self.volumes = faults;
        self.note_storage(now);
    }

    fn note_storage(&mut self, now: Time) {
        let failed = self.volumes.iter().any(VolumeFault::blocks_writes)
            || self.server.as_ref().is_some_and(|s| s.stuck_in_kernel);
        self.volume_failed_since = failed.then(|| self.volume_failed_since.unwrap_or(now));
    }

    /// Why we killed our server in `term`, if we did.
    pub(crate) fn killed_because(&self, term: Term) -> Option<String> {
        let unclean = self.promises.resigned >= term && !self.promises.resigned_clean;
        self.killed.filter(|(killed_in, _)| *killed_in == term && unclean).map(|(_, why)| why.into())
    }

    /// The progress of the running action, or else of the server's own recovery or shutdown.
    pub(crate) fn work(&self) -> Option<&Progress> {
        self.progress.as_ref().or(self.server.as_ref()?.work.as_ref())
    }

    /// Records a probe of the local server in `term`.
    pub(crate) fn probed(
        &mut self,
        now: Time,
        term: Term,
        server: ServerReport,
        mut leading: Option<LeaderReport>,
    ) {
        self.rates.observe(now, &server, leading.as_mut());
        let recovers = matches!(server.state, ServerState::Standby | ServerState::Starting);
        let idle = recovers && server.streaming != Some(term);
        // A server that is paused, or is replaying local or archived WAL, does not count as failing to
        // stream.
        let archive = self.progress.as_ref().is_some_and(|p| p.what == cluster::report::FROM_ARCHIVE);
        let fed = archive || server.work.is_some() || server.replay_paused;
        self.note_recovery(now, &server);
        self.not_streaming_since = idle.then(|| self.not_streaming_since.filter(|_| !fed).unwrap_or(now));
        self.tracking.probed(now, server.replay);
        if self.server.as_ref().is_some_and(|old| ![0, server.postmaster_pid].contains(&old.postmaster_pid)) {
            self.wal.on_server_stopped();
        }
        // The answer to an election is valid only together with the damage that was known when it was given.
        let damaged_at = |server: &ServerReport| server.wal_damage.map(|damage| damage.at);
        if self.server.as_ref().and_then(damaged_at) != damaged_at(&server) {
            self.recruited = None;
        }
        self.server = Some(server);
        self.leading = leading;
        self.note_storage(now);
    }

    fn note_recovery(&mut self, now: Time, server: &ServerReport) {
        let had_failed = self.server.as_ref().is_some_and(|before| before.recovery_failed);
        if server.recovery_failed && !had_failed {
            self.failed_recoveries = self.failed_recoveries.saturating_add(1);
            self.repair.failed_at = now;
        }
        if let Some(term) = server.streaming {
            (self.streamed, self.stranded_by, self.restarted) = (term, None, Term(0));
            self.wal_missing_on = None;
        }
        if server.state == ServerState::Primary || (server.streaming.is_some() && server.replay >= server.end)
        {
            self.failed_recoveries = 0;
        }
        self.started &= server.state == ServerState::Starting;
    }

    /// Records a response from the primary's PostgreSQL. `ago` is the time since that response.
    pub(crate) fn on_primary_response(&mut self, now: Time, ago: Duration) {
        let at = Time::default() + now.since(Time::default()).saturating_sub(ago);
        self.leader_alive = self.leader_alive.max(Some(at));
    }

    /// Resets the local facts that a new cluster state invalidates.
    pub(crate) fn on_cluster_state(&mut self, before: &ClusterState, state: &ClusterState) {
        if self.awaited_standbys > 0 && crate::founding::acks_awaited(state, self.awaited_standbys) == 0 {
            self.awaited_standbys = 0;
        }
        let member_state = state.members.get(&self.node).map(|m| &m.state);
        if member_state != Some(&MemberState::Clone) {
            self.rebuilt_by = None;
        }
        if member_state == Some(&MemberState::Voter) {
            self.rebuilt = Term(0);
        }
        if !matches!(member_state, Some(MemberState::Clone | MemberState::Catchup)) {
            self.has_trusted_copy = member_state == Some(&MemberState::Voter);
        }
        let reinit = |s: &ClusterState| s.members.get(&self.node).is_some_and(|m| m.reinit);
        if before.leadership.term != state.leadership.term || reinit(before) != reinit(state) {
            (self.repair.checked, self.repair.next_clone) = (None, Time::default());
        }
        let delay = |s: &ClusterState| s.members.get(&self.node).map(|m| m.tags.delay_s);
        if delay(before) > delay(state) {
            // A delayed standby streams only after it has replayed its own WAL, which it may do only now.
            self.not_streaming_since = None;
        }
        let stops = |s: &ClusterState| s.leadership.target.is_some() || s.is_cutting_over();
        if stops(before) && !stops(state) {
            // The next switchover needs its own checkpoints, because buffers will be dirty again by then.
            self.prepared = Term(0);
        }
        if before.standby().is_some() && before.leadership != state.leadership {
            // Time without WAL from the previous source must not count against a new source or primary.
            (self.tracking, self.not_streaming_since) = (SourceTracking::default(), None);
        }
    }

    pub(crate) fn on_action_ended(
        &mut self,
        now: Time,
        action: Action,
        outcome: Result<ActionOutcome, ActionError>,
    ) {
        let kind = kind_of(&action);
        if matches!(action, Action::HandOver { .. }) && outcome.is_err() {
            self.killed = None;
        }
        if let Action::Cutover { id, task } = &action {
            let result = match &outcome {
                Ok(ActionOutcome::Converted(base)) => Ok(Some(base.clone())),
                Ok(_) => Ok(None),
                Err(error) => Err(error.why.clone()),
            };
            self.cutover.record(*id, task, result);
        }
        self.started = action == Action::StartDisconnected && outcome.is_ok();
        self.wal_missing_on = match (&action, &outcome) {
            (Action::Follow { leader, .. }, Ok(ActionOutcome::WalMissing)) => Some(leader.clone()),
            _ => None,
        };
        match outcome {
            Ok(outcome) => {
                self.failures.remove(&kind);
                self.on_action_succeeded(now, action.clone(), outcome);
            }
            Err(error) => self.fail(now, kind, error),
        }
        self.repair.on_action_ended(now, &action, self.failures.get(&kind).map_or(0, |f| f.count));
        if matches!(action, Action::Track { method: FollowAction::Rewind | FollowAction::Clone, .. }) {
            // Retry following the source even if the rebuild failed, because the old data may be usable
            // again.
            self.failures.remove(&ActionKind::FollowSource);
        }
    }

    pub(crate) fn fail(&mut self, at: Time, kind: ActionKind, error: ActionError) {
        let (count, may_be_data_fault) =
            self.failures.get(&kind).map_or((0, 0), |f| (f.count, f.may_be_data_fault));
        let (count, blamed) = (count.saturating_add(1), u32::from(error.may_be_data_fault));
        let may_be_data_fault = may_be_data_fault.saturating_add(blamed);
        self.failures.insert(kind, ActionFailures { count, may_be_data_fault, at, why: error.why });
    }

    pub(crate) fn on_action_succeeded(&mut self, now: Time, action: Action, outcome: ActionOutcome) {
        // A WAL witness has no database to rewind or copy.
        self.rebuilt_by = rebuild_method(&action).filter(|_| self.kind == Kind::Data).or(self.rebuilt_by);
        self.rewound = rebuild_method(&action).map_or(self.rewound, |method| method == RebuildMethod::Rewind);
        match (action, outcome) {
            (Action::Recruit { .. } | Action::FastForward { .. }, ActionOutcome::Recruited(answer)) => {
                self.recruited = Some(answer);
            }
            (
                Action::Barrier { term, rule_number, .. } | Action::ChangeRule { term, rule_number, .. },
                ActionOutcome::Proven(lsn),
            ) => {
                self.proof = Some(SyncProof { term, rule_number, lsn });
            }
            (Action::Checkpoint { term }, _) => (self.checkpointed, self.cutover.step_since) = (term, now),
            (Action::Prepare { term }, _) => (self.prepared, self.cutover.step_since) = (term, now),
            (Action::Restart { term, .. }, _) => self.took_turn = term,
            (Action::Follow { term, leader, restart }, _) => {
                self.restarted = if restart { term } else { self.restarted };
                // Time without WAL from the previous upstream must not count against the new one.
                let moved = self.following.as_ref().is_some_and(|(t, from, _)| *t == term && *from != leader);
                self.not_streaming_since = self.not_streaming_since.map(|t| if moved { now } else { t });
                self.following = Some((term, leader, now));
            }
            (Action::Rewind { term, .. } | Action::Clone { term, .. }, _) => {
                self.rebuilt = term;
                (self.failed_recoveries, self.stranded_by) = (0, None);
                self.wal.on_rebuilt();
                self.failures.remove(&ActionKind::Rewind);
                self.failures.remove(&ActionKind::Follow);
            }
            (Action::Track { term, address, method }, _) => match method {
                FollowAction::Stream | FollowAction::Restart => {
                    self.tracking.sent(now, term, address, method);
                }
                FollowAction::Rewind | FollowAction::Clone => self.rebuilt = term,
            },
            (Action::Cutover { task: CutoverTask::Install | CutoverTask::Uninstall, .. }, _) => {
                (self.recruited, self.failed_recoveries, self.stranded_by) = (None, 0, None);
                self.wal.on_replaced();
                self.failures.retain(|kind, _| {
                    ![ActionKind::Follow, ActionKind::Start, ActionKind::Promote, ActionKind::Recruit]
                        .contains(kind)
                });
            }
            // A server that had to be killed no longer counts as freshly rebuilt.
            (Action::Fence { .. }, _) => self.rebuilt = Term(0),
            (
                Action::Initdb
                | Action::StartDisconnected
                | Action::Recruit { .. }
                | Action::HandOver { .. }
                | Action::FastForward { .. }
                | Action::Promote { .. }
                | Action::Barrier { .. }
                | Action::ChangeRule { .. }
                | Action::ResumeReplay
                | Action::CheckClone { .. }
                | Action::Cutover { .. }
                | Action::Stop,
                _,
            ) => {}
        }
    }
}

fn rebuild_method(action: &Action) -> Option<RebuildMethod> {
    if matches!(action, Action::Rewind { .. } | Action::Track { method: FollowAction::Rewind, .. }) {
        return Some(RebuildMethod::Rewind);
    }
    matches!(action, Action::Clone { .. } | Action::Track { method: FollowAction::Clone, .. })
        .then_some(RebuildMethod::Clone)
}
