//! The text of `backup list`. Its times are in UTC and need no quotes in `restore --to`.

use api::backups::{BackupEntry, BackupList, EarlierWindow, RestoreWindow};

use crate::output;

pub fn contents(list: &BackupList) -> String {
    let heading = format!("Repository {}, stanza {}", list.repository, list.stanza);
    if list.backups.is_empty() && list.earlier_backups.is_empty() {
        return format!("{heading}\n\nNo backup has completed yet, so nothing can be restored.");
    }
    let mut rows = vec![
        ["BACKUP", "TYPE", "COMPLETED", "TIMELINE", "SIZE", "STORED", "STATUS"].map(String::from).to_vec(),
    ];
    rows.extend(list.backups.iter().map(row));
    let mut lines = vec![format!("{heading}, timeline {}\n\n{}\n", list.timeline, output::table(&rows))];
    lines.extend(list.windows.iter().map(window));
    lines.extend(list.gaps.iter().map(|gap| {
        format!("Gap: {} is missing or damaged (LSN {} to {})", gap.file, gap.from_lsn, gap.to_lsn)
    }));
    if list.backups.iter().any(|backup| backup.status == "abandoned") {
        lines.push("An abandoned backup contains WAL that a failover or a restore discarded. Only 'tanist restore --timeline' uses it.".into());
    }
    if list.backups.iter().any(|backup| backup.status == "checksum-errors") {
        lines.push("A backup with checksum errors has pages that were damaged in the database. Only 'tanist restore --backup' uses it.".into());
    }
    lines.extend(list.earlier_backups.iter().map(|backup| {
        let (completed, held) = (time(backup.stopped_ms), if backup.held { ", held" } else { "" });
        format!(
            "Backup of PostgreSQL {}: {}, completed {completed}{held}",
            backup.postgres_major, backup.label
        )
    }));
    lines.extend(list.earlier_windows.iter().map(earlier_window));
    lines.extend(list.broken_chain.iter().map(|why| format!("The newest data cannot be restored: {why}.")));
    lines.join("\n")
}

pub fn schedule(list: &BackupList) -> String {
    let when = |at_ms: Option<u64>| match at_ms {
        Some(at_ms) if at_ms <= output::now_ms() => "due or in progress".to_string(),
        Some(at_ms) => time(at_ms),
        None => "not scheduled".to_string(),
    };
    format!(
        "Next backup: {}\nNext restore test: {}",
        when(list.next_backup_ms),
        when(list.next_restore_test_ms)
    )
}

pub fn earlier_window(window: &EarlierWindow) -> String {
    let end = if window.complete { "the upgrade" } else { "a missing WAL file before the upgrade" };
    format!(
        "PostgreSQL {} is restorable from {} to {end} at {}; backup {} is kept until {}",
        window.postgres_major,
        time(window.from_ms),
        time(window.upgraded_ms),
        window.backup,
        time(window.kept_until_ms)
    )
}

fn row(backup: &BackupEntry) -> Vec<String> {
    vec![
        backup.label.clone(),
        if backup.full {
            "full"
        } else if backup.incremental {
            "incremental"
        } else {
            "differential"
        }
        .to_string(),
        time(backup.stopped_ms),
        backup.timeline.to_string(),
        output::bytes(backup.database_bytes),
        output::bytes(backup.repository_bytes),
        format!("{}{}", backup.status, if backup.held { ", held" } else { "" }),
    ]
}

fn window(window: &RestoreWindow) -> String {
    let (from, positions) = (time(window.from_ms), format!("LSN {} to {}", window.from_lsn, window.to_lsn));
    match window.to_ms {
        // A target time must precede the last commit.
        Some(to_ms) if to_ms > window.from_ms => {
            format!("Restorable from {from} to {} ({positions})", time(to_ms - 1))
        }
        Some(_) => {
            format!("Restorable from {positions}, but not by time: this WAL has no commit after {from}")
        }
        None => format!(
            "Restorable from {positions}, beginning at {from}; the time of the last commit is unknown"
        ),
    }
}

fn time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| "?".to_string(), |at| at.to_string())
}

#[cfg(test)]
mod tests {
    use api::backups::ArchiveGap;
    use failover::backup::Timestamp;

    use super::*;

    #[test]
    fn printed_window_bounds_are_valid_restore_targets() {
        let mut period = RestoreWindow { from_ms: 5000, to_ms: Some(9000), ..RestoreWindow::default() };
        let times: Vec<_> = window(&period).split(' ').filter_map(Timestamp::parse).collect();
        assert_eq!(times, [5000, 8999].map(Timestamp::from_ms));
        period.to_ms = Some(5000);
        assert!(window(&period).contains("not by time"));
    }

    #[test]
    fn gaps_and_abandoned_backups_are_explained() {
        let text = contents(&BackupList {
            backups: vec![BackupEntry { status: "abandoned".into(), ..BackupEntry::default() }],
            gaps: vec![ArchiveGap { file: "00000002.history".into(), ..ArchiveGap::default() }],
            ..BackupList::default()
        });
        assert!(text.contains("Gap: 00000002.history") && text.contains("--timeline"), "{text}");
        assert!(!text.contains("Restorable"), "{text}");
    }
}
