//! What a restore in place reads from the backup repository.

use cluster::epoch::Purpose;

use crate::base::wal::Wal;

#[derive(Debug, Default)]
pub struct Repository {
    /// The WAL up to the target of each requested restore. `RestorePlan::target` is the index.
    pub targets: Vec<Wal>,
    /// The system identifier and WAL that the last restore archived before it replaced them.
    pub abandoned: Option<(u64, Wal)>,
}

impl Repository {
    /// Returns `None` for an upgrade.
    pub fn target_of(&self, purpose: &Purpose) -> Option<&Wal> {
        let Purpose::Restore(plan) = purpose else { return None };
        self.targets.get(plan.target.parse::<usize>().ok()?)
    }
}
