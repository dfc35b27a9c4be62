//! Decides which backups and which WAL expire.

use alloc::string::String;
use alloc::vec::Vec;

use cluster::backup::BackupSettings;

use super::catalog::Backup;
use super::coverage::{BackupStatus, Coverage, consistent_at};

const DAY_MS: u64 = 86_400_000;

/// What to remove from the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The full backups to remove, each with those that depend on it.
    pub sets: Vec<String>,
    /// WAL older than this full backup is removed, unless a remaining backup needs it to become consistent.
    pub wal_before: Option<String>,
    /// The full backups of earlier major versions that must stay. pgBackRest keeps all WAL after the last backup of
    /// each version.
    pub ways_back: Vec<String>,
}

impl Coverage {
    /// Decides what expires under the retention settings. Backups on hold are kept. So is the backup that
    /// passed a restore test, whose label is `proven`.
    #[must_use]
    pub fn expiry(&self, settings: &BackupSettings, proven: Option<&str>, now_ms: u64) -> Expiry {
        let (full, since_ms) =
            (self.full_by_label(), now_ms.saturating_sub(u64::from(settings.keep_days) * DAY_MS));
        let is_old = |backup: &Backup| settings.keep_days == 0 || consistent_at(backup).as_ms() <= since_ms;
        let wal_before =
            self.oldest_kept(settings.keep_full, is_old, proven).map(|backup| backup.label.clone());
        // While the database has an invalid page, every new backup contains it. Only the newest of these
        // backups are worth keeping.
        let superseded = full.len().saturating_sub(settings.keep_full as usize);
        let expires = |index: usize, backup: &Backup| {
            let is_useless =
                backup.has_invalid_pages && !self.usable().any(|other| other.set() == backup.label);
            Some(&backup.label) < wal_before.as_ref()
                || index < superseded && is_useless && is_old(&full[index + 1].0)
        };
        let expired = full.iter().enumerate().filter(|(index, (backup, _))| expires(*index, backup));
        let sets =
            expired.map(|(_, (backup, _))| backup.label.clone()).filter(|set| !self.is_exempt(set, proven));
        Expiry { sets: sets.collect(), wal_before, ways_back: Vec::new() }
    }

    /// Whether a backup set must be kept, because it contains a backup that is on hold or that passed a
    /// restore test. `proven` is the label of the tested backup.
    fn is_exempt(&self, set: &str, proven: Option<&str>) -> bool {
        self.backups
            .iter()
            .any(|(backup, _)| backup.set() == set && (backup.is_held || Some(&*backup.label) == proven))
    }

    /// The oldest full backup to keep; `None` if the usable backups do not yet satisfy the retention
    /// settings.
    fn oldest_kept(
        &self,
        count: u32,
        is_old: impl Fn(&Backup) -> bool,
        proven: Option<&str>,
    ) -> Option<&Backup> {
        let mut kept: Vec<_> = self.usable().rev().filter(|backup| backup.full).collect();
        let last = (count.max(1) as usize - 1..kept.len()).find(|index| is_old(kept[*index]))?;
        // Extend retention to keep the WAL after the backup that passed a restore test. Extend it by at most
        // one full backup, so that failing tests cannot fill the repository.
        let is_proven =
            kept.get(last + 1).zip(proven).is_some_and(|(next, proven)| proven.starts_with(&next.label));
        kept.truncate(last + 1 + usize::from(is_proven));
        kept.extend(self.usable().next_back());
        // pgBackRest orders backups by label, which differs from WAL order if two primaries overlapped.
        let spares_all =
            |first: &Backup| kept.iter().all(|b| first.label <= b.label && first.start_lsn <= b.start_lsn);
        let first = self
            .full_by_label()
            .into_iter()
            .rfind(|(first, status)| *status == BackupStatus::Usable && spares_all(first));
        first.map(|(backup, _)| backup)
    }
}
