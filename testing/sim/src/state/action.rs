//! The progress of an action that an agent is executing.

use cluster::Action;
use cluster::report::RecruitReply;

use crate::base::clock::Micros;

/// An action under way.
#[derive(Clone, Debug)]
pub struct RunningAction {
    /// What is done.
    pub action: Action,
    /// Which of the host's actions this is.
    pub number: u32,
    /// The step that comes next.
    pub step: u8,
    /// When this step was first tried.
    pub since: Micros,
    /// What earlier steps found out.
    pub found: ActionFindings,
}

#[derive(Clone, Debug, Default)]
pub struct ActionFindings {
    pub count: usize,
    pub next_xid: u64,
    pub recruited: Option<RecruitReply>,
    pub clean: bool,
    pub read_at: Micros,
}
