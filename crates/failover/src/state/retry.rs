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

/// The name under which an action's failures are counted.
#[must_use]
pub fn kind_of(action: &Action) -> &'static str {
    match action {
        Action::Initdb => "initdb",
        Action::StartDisconnected => "start",
        Action::Fence { .. } => "fence",
        Action::Recruit { .. } => "recruit",
        Action::HandOver { .. } => "hand-over",
        Action::Prepare { .. } => "prepare",
        Action::FastForward { .. } => "fast-forward",
        Action::Promote { .. } => "promote",
        Action::Barrier { .. } => "barrier",
        Action::ChangeRule { .. } => "change-rule",
        Action::Follow { .. } => "follow",
        Action::Restart { .. } => "restart",
        Action::ResumeReplay => "resume-replay",
        Action::CheckClone { .. } => "check-clone",
        Action::Rewind { .. } => "rewind",
        Action::Clone { .. } => "clone",
        Action::Checkpoint { .. } => "checkpoint",
        Action::Track { method: FollowAction::Stream | FollowAction::Restart, .. } => "follow-source",
        Action::Track { method: FollowAction::Rewind | FollowAction::Clone, .. } => "rebuild-from-source",
        Action::Stop => "stop",
        Action::Cutover { task: CutoverTask::Uninstall | CutoverTask::Thaw, .. } => "thaw",
        Action::Cutover { task: CutoverTask::Retract, .. } => "retract",
        Action::Cutover { .. } => "cutover",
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
    failures: &BTreeMap<&str, ActionFailures>,
) -> bool {
    matches!(
        (action, running),
        (Action::ChangeRule { .. }, Action::Checkpoint { .. } | Action::Prepare { .. })
    ) && !failures.contains_key(kind_of(action))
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
