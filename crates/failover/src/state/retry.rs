//! How soon a deed that failed may be tried again, and how often.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use cluster::standby_cluster::FollowAction;
use cluster::{Action, Time};

/// First wait after a failure; doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_millis(200);
/// Longest wait between two tries.
const RETRY_LONGEST: Duration = Duration::from_secs(10);
/// Failures of following an open leader, for reasons of the data, before the
/// directory is made anew.
pub(crate) const FOLLOW_TRIES_MAX: u32 = 8;
/// Failures of `pg_rewind` after it had begun before the directory is cloned
/// instead: it leaves behind what can't be trusted (its documentation, "Warning").
pub(crate) const REWIND_TRIES_MAX: u32 = 1;

/// Why a deed could not be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionError {
    /// In one sentence.
    pub why: String,
    /// The data directory itself may be to blame, so that a new copy may be the
    /// cure. Not so for a taken port, a full disk or a leader out of reach: a copy
    /// would take hours and change nothing.
    pub of_the_data: bool,
}

/// The failures of one kind of action since it last succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionFailures {
    /// How often in a row.
    pub count: u32,
    /// How often of these the data may have been to blame.
    pub of_the_data: u32,
    /// When the last one ended.
    pub at: Time,
    /// Why, in one sentence.
    pub why: String,
}

impl ActionFailures {
    /// When the next try may begin.
    pub(crate) fn next_try(&self) -> Time {
        self.at + backoff(self.count)
    }
}

/// The wait after so many consecutive failures.
pub(crate) fn backoff(failures: u32) -> Duration {
    (RETRY_FIRST * (1 << failures.saturating_sub(1).min(8))).min(RETRY_LONGEST)
}

/// The kind of an action: failures are counted by it.
#[must_use]
pub fn kind_of(action: &Action) -> &'static str {
    match action {
        Action::Initdb => "initdb",
        Action::StartCut => "start",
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

/// Whether `action` is worth breaking off what is under way. Only what guards
/// acknowledged commits is: ending an ack path, a leadership, a server.
pub(crate) fn preempts(action: &Action, running: &Action) -> bool {
    let urgent = matches!(
        action,
        Action::Fence { .. } | Action::Recruit { .. } | Action::Stop | Action::HandOver { .. }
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
            | (Action::Promote { .. }, Action::Follow { .. } | Action::Restart { .. } | Action::StartCut)
    );
    (urgent && !protected) || moved
}

/// Whether a change of the commit rule goes before a checkpoint, which may take minutes and goes on
/// without us. A change that has failed does not: standbys that it needs may be waiting to be cloned.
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

/// Whether a deed leaves the server following whom it follows.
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
