//! The backup with which a cluster can return to the version that it ran before a major upgrade.

use cluster::epoch::{Epoch, Purpose};

use super::catalog::{Backup, Catalog};

/// The last backup of the old version, with its WAL, is kept for this long after an upgrade.
pub const WAY_BACK_DAYS: u64 = 14;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WayBack {
    pub backup: Backup,
    /// Whether its WAL reaches the shutdown of the old version.
    pub is_complete: bool,
}

/// Until when the way back from the upgrade that began `epoch` is exempt from expiry, in Unix milliseconds.
#[must_use]
pub fn kept_until_ms(epoch: &Epoch) -> u64 {
    epoch.at_ms.saturating_add(WAY_BACK_DAYS * 86_400_000)
}

/// The upgrades whose way back is still kept, each with the version that it replaced.
pub fn recent_upgrades(epochs: &[Epoch], now_ms: u64) -> impl Iterator<Item = (u32, &Epoch)> {
    epochs.iter().filter_map(move |epoch| match &epoch.plan.purpose {
        Purpose::Upgrade(plan) if now_ms < kept_until_ms(epoch) => Some((plan.from, epoch)),
        Purpose::Upgrade(_) | Purpose::Restore(_) => None,
    })
}

impl Catalog {
    /// The way back from the upgrade that began `epoch`, in the catalog of the old version. No two versions share a
    /// timeline that has backups, so the catalog of another version has none.
    #[must_use]
    pub fn way_back(&self, epoch: &Epoch) -> Option<WayBack> {
        let coverage = self.coverage(&epoch.previous.lineage);
        let backup = coverage.usable().next_back()?.clone();
        // The last segment holds only the shutdown checkpoint.
        let end = self.start_of(self.segment_of(epoch.previous.end));
        Some(WayBack { backup, is_complete: coverage.windows.last()?.to_lsn >= end })
    }
}
