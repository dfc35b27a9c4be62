//! What an agent knows about itself.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Kind, MemberState};
use cluster::election_state::RebuildMethod;
use cluster::report::{Grant, LeaderReport, Progress, RecruitReply, ServerReport, ServerState, VolumeFault};
use cluster::standby_cluster::FollowAction;
use cluster::state::FIRST_LEVEL;
use cluster::{Action, ClusterState, ElectionState, Lsn, MemberId, NodeId, Term, Time};

use crate::state::own_wal::OwnWal;
use crate::state::progress::ProgressEstimate;
use crate::state::repair::Repair;
use crate::state::retry::{ActionError, ActionFailures, kind_of};
use crate::state::source::SourceTracking;

/// One agent's knowledge of itself. Filled by the controller from events.
#[derive(Clone, Debug)]
pub struct LocalState {
    /// Our name.
    pub node: NodeId,
    /// Random number of this agent process.
    pub boot: u64,
    /// What our build understands (`cluster::state::LEVEL`).
    pub level: u32,
    /// Its version, for people.
    pub build: String,
    /// The standbys that a cluster founded here still waits for before it is writable; otherwise 0.
    pub awaited_standbys: u32,
    /// What we are.
    pub kind: Kind,
    /// What we promised, as it is on disk.
    pub vows: ElectionState,
    /// Our server; `None` before the first probe, when nothing may be concluded.
    pub server: Option<ServerReport>,
    /// Answer to the term that recruits.
    pub recruited: Option<RecruitReply>,
    /// Whether our WAL may be an older copy.
    pub wal: OwnWal,
    /// The newest round of read grants that we granted.
    pub granted: Option<Grant>,
    /// The newest rule whose barrier we proved, as leader.
    pub proof: Option<SyncProof>,
    /// What our server tells while it is primary.
    pub leading: Option<LeaderReport>,
    /// The newest term in which a checkpoint completed after promotion.
    pub checkpointed: Term,
    /// The newest term whose end we prepared by checkpoints.
    pub prepared: Term,
    /// Last sign of life of the leader's PostgreSQL: WAL or an answer on its port.
    pub leader_alive: Option<Time>,
    /// Since when our postmaster has been stopped or unresponsive, or a local fault has blocked commits.
    pub hung_since: Option<Time>,
    /// Our host's disk has kept nothing for `STALL_LIMIT`.
    pub stalled: bool,
    /// The volumes that fail or are nearly full.
    pub volumes: Vec<VolumeFault>,
    /// Since when one of them has blocked writes.
    pub volume_failed_since: Option<Time>,
    /// The term that this agent last tried to resign by killing its server, and when it first tried.
    pub fencing: Option<(Term, Time)>,
    /// Since when our standby runs without streaming from the current leader.
    pub not_streaming_since: Option<Time>,
    /// Whom our server was last told to follow, in which term, and when.
    pub following: Option<(Term, MemberId, Time)>,
    /// The newest term in which our server was restarted to follow its leader, until it streams.
    pub restarted: Term,
    /// The newest term in which it was seen to stream.
    pub streamed: Term,
    /// The leader from whose running server it got no WAL for `rejoin::FOLLOW_LIMIT`.
    pub stranded_by: Option<MemberId>,
    /// How often its recovery has failed since it last kept up with a primary or was rebuilt.
    pub failed_recoveries: u32,
    /// The attempts to repair it.
    pub repair: Repair,
    /// Since when its replay has been paused while the primary lacks synchronous standbys.
    pub pause_blocks_since: Option<Time>,
    /// The running server was started for a promotion, and has replayed its WAL.
    pub started: bool,
    /// The term in which we killed our server, and why.
    pub killed: Option<(Term, &'static str)>,
    /// The newest term in which it took its turn in a rolling restart.
    pub took_turn: Term,
    /// The directory was just rewound or cloned towards this term's leader.
    pub rebuilt: Term,
    /// The last rebuild was a rewind.
    pub rewound: bool,
    /// The method of the rebuild that just succeeded, until the history has recorded it.
    pub rebuilt_by: Option<RebuildMethod>,
    /// The cluster that ours follows, if any.
    pub tracking: SourceTracking,
    /// It has been a voter, and not quarantined since: its copy is worth keeping.
    pub sound: bool,
    /// Last failures by kind of action.
    pub failures: BTreeMap<&'static str, ActionFailures>,
    /// Long work under way.
    pub progress: Option<Progress>,
    /// How fast that advances.
    pub estimate: ProgressEstimate,
}

/// "Commits reach an ack set of this rule."
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncProof {
    /// In which term.
    pub term: Term,
    /// Number of the rule.
    pub sub: u64,
    /// Everything older is before this.
    pub lsn: Lsn,
}

/// What a deed brought.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    /// It is done.
    Done,
    /// The ack path is cut and this is our position.
    Recruited(RecruitReply),
    /// A rule is in force and proven up to here.
    Proven(Lsn),
}

impl LocalState {
    /// An agent that knows nothing yet but its name and its promises.
    #[must_use]
    pub fn new(node: NodeId, boot: u64, kind: Kind, vows: ElectionState) -> Self {
        Self {
            node,
            boot,
            level: FIRST_LEVEL,
            build: String::new(),
            awaited_standbys: 0,
            kind,
            vows,
            server: None,
            recruited: None,
            wal: OwnWal::default(),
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
            sound: false,
            failures: BTreeMap::new(),
            progress: None,
            estimate: ProgressEstimate::default(),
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
        let unclean = self.vows.resigned >= term && !self.vows.resigned_clean;
        self.killed.filter(|(killed_in, _)| *killed_in == term && unclean).map(|(_, why)| why.into())
    }

    /// The long work under way: that of an action, or else of the server itself.
    pub(crate) fn work(&self) -> Option<&Progress> {
        self.progress.as_ref().or(self.server.as_ref()?.work.as_ref())
    }

    /// Takes note of a look at the own server, in `term`.
    pub(crate) fn probed(
        &mut self,
        now: Time,
        term: Term,
        server: ServerReport,
        leading: Option<LeaderReport>,
    ) {
        let recovers = matches!(server.state, ServerState::Standby | ServerState::Starting);
        let idle = recovers && server.streaming != Some(term);
        // A server that is paused, or replays its own WAL or the archive's, is neither stuck nor stranded.
        let archive = self.progress.as_ref().is_some_and(|p| p.what == cluster::report::FROM_ARCHIVE);
        let fed = archive || server.work.is_some() || server.replay_paused;
        self.note_recovery(now, &server);
        self.not_streaming_since = idle.then(|| self.not_streaming_since.filter(|_| !fed).unwrap_or(now));
        self.tracking.probed(now, server.replay);
        if self.server.as_ref().is_some_and(|old| ![0, server.postmaster_pid].contains(&old.postmaster_pid)) {
            self.wal.on_server_stopped();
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
        }
        if server.state == ServerState::Primary || (server.streaming.is_some() && server.replay >= server.end)
        {
            self.failed_recoveries = 0;
        }
        self.started &= server.state == ServerState::Starting;
    }

    /// Takes note of a sign of life of the leader's PostgreSQL, so long ago.
    pub(crate) fn leader_lives(&mut self, now: Time, ago: Duration) {
        let at = Time::default() + now.since(Time::default()).saturating_sub(ago);
        self.leader_alive = self.leader_alive.max(Some(at));
    }

    /// Forgets what a newer agreed state makes void.
    pub(crate) fn agreed(&mut self, before: &ClusterState, state: &ClusterState) {
        if self.awaited_standbys > 0 && crate::founding::acks_awaited(state, self.awaited_standbys) == 0 {
            self.awaited_standbys = 0;
        }
        let standing = state.members.get(&self.node).map(|m| &m.state);
        if standing != Some(&MemberState::Clone) {
            self.rebuilt_by = None;
        }
        if standing == Some(&MemberState::Voter) {
            self.rebuilt = Term(0);
        }
        if !matches!(standing, Some(MemberState::Clone | MemberState::Catchup)) {
            self.sound = standing == Some(&MemberState::Voter);
        }
        let reinit = |s: &ClusterState| s.members.get(&self.node).is_some_and(|m| m.reinit);
        if before.ctl.term != state.ctl.term || reinit(before) != reinit(state) {
            (self.repair.checked, self.repair.next_clone) = (None, Time::default());
        }
        if before.ctl.target.is_some() && state.ctl.target.is_none() {
            // Buffers get dirty again before the next switchover.
            self.prepared = Term(0);
        }
        if before.standby().is_some() && before.ctl != state.ctl {
            // How long nothing came from one source says nothing of the next, or of a leader.
            (self.tracking, self.not_streaming_since) = (SourceTracking::default(), None);
        }
    }

    /// Takes note of how a deed ended.
    pub(crate) fn ended(&mut self, now: Time, action: Action, outcome: Result<ActionOutcome, ActionError>) {
        let kind = kind_of(&action);
        if matches!(action, Action::HandOver { .. }) && outcome.is_err() {
            self.killed = None;
        }
        self.started = action == Action::StartCut && outcome.is_ok();
        match outcome {
            Ok(outcome) => {
                self.failures.remove(kind);
                self.achieve(now, action.clone(), outcome);
            }
            Err(error) => self.fail(now, kind, error),
        }
        self.repair.on_action_ended(now, &action, self.failures.get(kind).map_or(0, |f| f.count));
        if matches!(action, Action::Track { method: FollowAction::Rewind | FollowAction::Clone, .. }) {
            // After a failed rebuild too: the old data may work again by now.
            self.failures.remove("follow-source");
        }
    }

    /// Takes note of a deed that could not be done.
    pub(crate) fn fail(&mut self, at: Time, kind: &'static str, error: ActionError) {
        let (count, of_the_data) = self.failures.get(kind).map_or((0, 0), |f| (f.count, f.of_the_data));
        let (count, blamed) = (count.saturating_add(1), u32::from(error.of_the_data));
        let of_the_data = of_the_data.saturating_add(blamed);
        self.failures.insert(kind, ActionFailures { count, of_the_data, at, why: error.why });
    }

    /// Takes note of what a deed brought.
    pub(crate) fn achieve(&mut self, now: Time, action: Action, outcome: ActionOutcome) {
        // A WAL witness has no database to rewind or copy.
        self.rebuilt_by = rebuild_method(&action).filter(|_| self.kind == Kind::Data).or(self.rebuilt_by);
        self.rewound = rebuild_method(&action).map_or(self.rewound, |method| method == RebuildMethod::Rewind);
        match (action, outcome) {
            (Action::Recruit { .. } | Action::FastForward { .. }, ActionOutcome::Recruited(answer)) => {
                self.recruited = Some(answer);
            }
            (
                Action::Barrier { term, sub, .. } | Action::ChangeRule { term, sub, .. },
                ActionOutcome::Proven(lsn),
            ) => {
                self.proof = Some(SyncProof { term, sub, lsn });
            }
            (Action::Checkpoint { term }, _) => self.checkpointed = term,
            (Action::Prepare { term }, _) => self.prepared = term,
            (Action::Restart { term, .. }, _) => self.took_turn = term,
            (Action::Follow { term, leader, restart }, _) => {
                self.restarted = if restart { term } else { self.restarted };
                // How long it got nothing from another server says nothing of this one.
                let moved = self.following.as_ref().is_some_and(|(t, from, _)| *t == term && *from != leader);
                self.not_streaming_since = self.not_streaming_since.map(|t| if moved { now } else { t });
                self.following = Some((term, leader, now));
            }
            (Action::Rewind { term, .. } | Action::Clone { term, .. }, _) => {
                self.rebuilt = term;
                (self.failed_recoveries, self.stranded_by) = (0, None);
                self.wal.on_rebuilt();
                self.failures.remove("rewind");
                self.failures.remove("follow");
            }
            (Action::Track { term, address, method }, _) => match method {
                FollowAction::Stream | FollowAction::Restart => {
                    self.tracking.sent(now, term, address, method);
                }
                FollowAction::Rewind | FollowAction::Clone => self.rebuilt = term,
            },
            // Something went wrong with it since.
            (Action::Fence { .. }, _) => self.rebuilt = Term(0),
            (
                Action::Initdb
                | Action::StartCut
                | Action::Recruit { .. }
                | Action::HandOver { .. }
                | Action::FastForward { .. }
                | Action::Promote { .. }
                | Action::Barrier { .. }
                | Action::ChangeRule { .. }
                | Action::ResumeReplay
                | Action::CheckClone { .. }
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
