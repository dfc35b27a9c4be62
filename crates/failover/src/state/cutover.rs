//! What this agent process has done for a major upgrade or a restore in place.

use alloc::string::String;

use cluster::Time;
use cluster::epoch::{CutoverTask, ShutdownPoint};

/// The results of the tasks of one cutover. A restarted agent repeats the tasks.
#[derive(Clone, Debug, Default)]
pub struct CutoverProgress {
    pub id: u64,
    pub has_archived: bool,
    /// `Freeze` or `Retract` has succeeded, including its checks.
    pub has_frozen: bool,
    pub has_staged: bool,
    /// The result of `Convert`.
    pub base: Option<ShutdownPoint>,
    pub failures: u32,
    pub error: Option<String>,
    /// When this agent first saw the operation's current step, or last completed a checkpoint.
    pub step_since: Time,
}

impl CutoverProgress {
    /// The progress of the cutover `id`.
    pub(crate) fn of(&self, id: u64) -> Self {
        if self.id == id { self.clone() } else { Self { id, step_since: self.step_since, ..Self::default() } }
    }

    pub(crate) fn record(
        &mut self,
        id: u64,
        task: &CutoverTask,
        result: Result<Option<ShutdownPoint>, String>,
    ) {
        *self = self.of(id);
        match (task, result) {
            (_, Err(why)) => (self.failures, self.error) = (self.failures.saturating_add(1), Some(why)),
            (CutoverTask::Archive, Ok(_)) => self.has_archived = true,
            (CutoverTask::Freeze | CutoverTask::Retract, Ok(_)) => self.has_frozen = true,
            (CutoverTask::Convert | CutoverTask::Receive { .. }, Ok(base)) => {
                (self.has_staged, self.base) = (true, base)
            }
            (CutoverTask::Install | CutoverTask::Uninstall | CutoverTask::Thaw, Ok(_)) => {
                (self.has_frozen, self.has_staged) = (false, false)
            }
        }
    }
}
