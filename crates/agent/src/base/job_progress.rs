//! The progress of this member's background jobs, for its reports.

use cluster::ClusterState;
use cluster::operation::OperationKind;
use cluster::report::Progress;
use os::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct JobProgress {
    pub backup: Mutex<Option<Progress>>,
    pub restore_test: Mutex<Option<Progress>>,
    pub verification: Mutex<Option<Progress>>,
    /// The work for a major upgrade or a restore in place.
    pub cutover: Mutex<Option<String>>,
}

impl JobProgress {
    pub fn report(&self, state: &ClusterState) -> Vec<Progress> {
        let mut all = Vec::new();
        for (kind, job) in
            [(OperationKind::Backup, &self.backup), (OperationKind::RestoreTest, &self.restore_test)]
        {
            all.extend(job.lock().clone().map(|progress| Progress { what: kind.to_string(), ..progress }));
        }
        all.extend(self.verification.lock().clone());
        if let (Some(detail), Some(operation)) = (self.cutover.lock().clone(), state.cutover_operation()) {
            all.push(Progress { what: operation.kind.to_string(), percent: None, detail });
        }
        all
    }
}
