//! When failed actions are retried, and which actions may interrupt others.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use cluster::epoch::CutoverTask;
use cluster::standby_cluster::FollowAction;
use cluster::{Action, Time};

/// First wait after a failure; doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_millis(200);
/// Longest wait between two tries.
const RETRY_LONGEST: Duration = Duration::from_secs(10);
/// A standby is re-cloned after this many failed attempts to follow the primary. A failure counts only if the
/// standby's data directory could have caused it.
pub(crate) const FOLLOW_TRIES_MAX: u32 = 8;
/// A failed `pg_rewind` can leave the directory unrecoverable, so the next attempt is a clone.
pub(crate) const REWIND_TRIES_MAX: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionError {
    pub why: String,
    /// Whether the data directory may be the cause, so that a re-clone could help. This is false for a port
    /// in use, a full disk or an unreachable primary.
    pub may_be_data_fault: bool,
}

/// The failures of one kind of action since it last succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionFailures {
    pub count: u32,
    /// How many of the failures may have been caused by the data directory.
    pub may_be_data_fault: u32,
    /// The time of the last failure.
    pub at: Time,
    pub why: String,
}

impl ActionFailures {
    /// When the next try may begin.
    pub(crate) fn next_try(&self) -> Time {
        self.at + backoff(self.count)
    }
}

/// The retry delay after the given number of consecutive failures.
pub(crate) fn backoff(failures: u32) -> Duration {
    (RETRY_FIRST * (1 << failures.saturating_sub(1).min(8))).min(RETRY_LONGEST)
}

/// The actions whose failures are counted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActionKind {
    Initdb,
    Start,
    Fence,
    Recruit,
    HandOver,
    Prepare,
    FastForward,
    Promote,
    Barrier,
    ChangeRule,
    Follow,
    Restart,
    ResumeReplay,
    CheckClone,
    Rewind,
    Clone,
    Checkpoint,
    FollowSource,
    RebuildFromSource,
    Stop,
    Thaw,
    Retract,
    Cutover,
}

impl ActionKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Initdb => "initdb",
            Self::Start => "start",
            Self::Fence => "fence",
            Self::Recruit => "recruit",
            Self::HandOver => "hand-over",
            Self::Prepare => "prepare",
            Self::FastForward => "fast-forward",
            Self::Promote => "promote",
            Self::Barrier => "barrier",
            Self::ChangeRule => "change-rule",
            Self::Follow => "follow",
            Self::Restart => "restart",
            Self::ResumeReplay => "resume-replay",
            Self::CheckClone => "check-clone",
            Self::Rewind => "rewind",
            Self::Clone => "clone",
            Self::Checkpoint => "checkpoint",
            Self::FollowSource => "follow-source",
            Self::RebuildFromSource => "rebuild-from-source",
            Self::Stop => "stop",
            Self::Thaw => "thaw",
            Self::Retract => "retract",
            Self::Cutover => "cutover",
        }
    }
}

#[must_use]
pub fn kind_of(action: &Action) -> ActionKind {
    match action {
        Action::Initdb => ActionKind::Initdb,
        Action::StartDisconnected => ActionKind::Start,
        Action::Fence { .. } => ActionKind::Fence,
        Action::Recruit { .. } => ActionKind::Recruit,
        Action::HandOver { .. } => ActionKind::HandOver,
        Action::Prepare { .. } => ActionKind::Prepare,
        Action::FastForward { .. } => ActionKind::FastForward,
        Action::Promote { .. } => ActionKind::Promote,
        Action::Barrier { .. } => ActionKind::Barrier,
        Action::ChangeRule { .. } => ActionKind::ChangeRule,
        Action::Follow { .. } => ActionKind::Follow,
        Action::Restart { .. } => ActionKind::Restart,
        Action::ResumeReplay => ActionKind::ResumeReplay,
        Action::CheckClone { .. } => ActionKind::CheckClone,
        Action::Rewind { .. } => ActionKind::Rewind,
        Action::Clone { .. } => ActionKind::Clone,
        Action::Checkpoint { .. } => ActionKind::Checkpoint,
        Action::Track { method: FollowAction::Stream | FollowAction::Restart, .. } => {
            ActionKind::FollowSource
        }
        Action::Track { method: FollowAction::Rewind | FollowAction::Clone, .. } => {
            ActionKind::RebuildFromSource
        }
        Action::Stop => ActionKind::Stop,
        Action::Cutover { task: CutoverTask::Uninstall | CutoverTask::Thaw, .. } => ActionKind::Thaw,
        Action::Cutover { task: CutoverTask::Retract, .. } => ActionKind::Retract,
        Action::Cutover { .. } => ActionKind::Cutover,
    }
}

/// Whether an action rewinds or replaces the data directory.
#[must_use]
pub fn is_rebuild(action: &Action) -> bool {
    matches!(
        action,
        Action::Rewind { .. }
            | Action::Clone { .. }
            | Action::Track { method: FollowAction::Rewind | FollowAction::Clone, .. }
    )
}

/// Whether the new action should cancel the running one. It should if it makes the running action obsolete,
/// or if it protects acknowledged commits by stopping the server or its acknowledgments.
pub(crate) fn preempts(action: &Action, running: &Action) -> bool {
    let urgent = matches!(
        action,
        Action::Fence { .. }
            | Action::Recruit { .. }
            | Action::Stop
            | Action::HandOver { .. }
            | Action::Cutover { task: CutoverTask::Freeze | CutoverTask::Retract | CutoverTask::Thaw, .. }
    );
    let protected = matches!(running, Action::Fence { .. } | Action::HandOver { .. });
    let moved = matches!(
        (action, running),
        (Action::Follow { .. } | Action::Clone { .. } | Action::Rewind { .. }, Action::Follow { .. })
            | (
                Action::ChangeRule { .. } | Action::Barrier { .. },
                Action::Barrier { .. } | Action::ChangeRule { .. }
            )
            | (
                Action::Track { .. },
                Action::Track { method: FollowAction::Stream, .. } | Action::Follow { .. }
            )
            | (Action::Follow { .. }, Action::Track { method: FollowAction::Stream, .. })
            | (
                Action::Promote { .. },
                Action::Follow { .. } | Action::Restart { .. } | Action::StartDisconnected
            )
    );
    (urgent && !protected) || moved
}

/// Whether a change of the synchronous standbys should interrupt the agent's wait for a checkpoint. The
/// checkpoint can take minutes, and continues in the server.
///
/// A change that has already failed does not interrupt, because its standbys might need the checkpoint before
/// they can be cloned.
pub(crate) fn interrupts_checkpoint(
    action: &Action,
    running: &Action,
    failures: &BTreeMap<ActionKind, ActionFailures>,
) -> bool {
    matches!(
        (action, running),
        (Action::ChangeRule { .. }, Action::Checkpoint { .. } | Action::Prepare { .. })
    ) && !failures.contains_key(&kind_of(action))
}

/// Whether the server keeps its upstream during this action.
pub(crate) fn leaves_following(action: &Action) -> bool {
    matches!(
        action,
        Action::Follow { .. }
            | Action::Restart { .. }
            | Action::ResumeReplay
            | Action::CheckClone { .. }
            | Action::Barrier { .. }
            | Action::ChangeRule { .. }
            | Action::Checkpoint { .. }
            | Action::Prepare { .. }
    )
}
