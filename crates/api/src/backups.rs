//! Backups: what a repository can restore, and the runs that take backups and test restores.

use cluster::backup::{Details, Job, Outcome, Repository};
use cluster::{ClusterState, NodeId};
use failover::backup::{Backup, BackupStatus, Coverage, Gap, Timestamp, Window, due_ms};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The contents of a backup repository. Every list is ordered oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupList {
    /// Address of the repository, without options.
    pub repository: String,
    /// Name of the cluster's pgBackRest stanza.
    pub stanza: String,
    /// The timeline that a restore follows.
    pub timeline: u32,
    /// The completed backups of the current major version.
    pub backups: Vec<BackupEntry>,
    /// The backups from before a major upgrade, which can be restored into a new cluster.
    #[serde(default)]
    pub earlier_backups: Vec<EarlierBackup>,
    /// The ways back from the major upgrades of the last 14 days. Empty if there is no cluster.
    #[serde(default)]
    pub earlier_windows: Vec<EarlierWindow>,
    /// The periods that can be restored.
    pub windows: Vec<RestoreWindow>,
    /// The places where archived WAL is missing or damaged.
    pub gaps: Vec<ArchiveGap>,
    /// Why the newest archived WAL cannot be restored; null if it can.
    pub broken_chain: Option<String>,
    /// When the next backup is due, in Unix milliseconds; null if none is scheduled or there is no cluster.
    pub next_backup_ms: Option<u64>,
    /// When the next restore test is due, in Unix milliseconds; null if none is scheduled or there is no cluster.
    pub next_restore_test_ms: Option<u64>,
}

/// A completed backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupEntry {
    /// Name of the backup in pgBackRest.
    pub label: String,
    /// True for a full backup, false for one that depends on another.
    pub full: bool,
    /// `usable`, `abandoned` (it contains WAL that a failover or a restore discarded), `missing-wal`, `damaged` (in the
    /// repository) or `checksum-errors` (in the database).
    pub status: String,
    /// Whether it records only the changes since the previous backup.
    #[serde(default)]
    pub incremental: bool,
    /// Whether it is exempt from expiry.
    #[serde(default)]
    pub held: bool,
    /// Timeline on which it was taken.
    pub timeline: u32,
    /// WAL position at which its recovery starts.
    pub start_lsn: String,
    /// WAL position at which it becomes consistent.
    pub stop_lsn: String,
    /// Start time, in Unix milliseconds.
    pub started_ms: u64,
    /// End time, in Unix milliseconds.
    pub stopped_ms: u64,
    /// Size of the restored data directory.
    pub database_bytes: u64,
    /// Space that it adds to the repository.
    pub repository_bytes: u64,
    /// ID of the run that took it; null if Tanist did not take it.
    pub run: Option<u64>,
}

/// A backup of an earlier major version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EarlierBackup {
    /// Name of the backup in pgBackRest.
    pub label: String,
    /// The major version of PostgreSQL that restores it.
    pub postgres_major: u32,
    /// End time, in Unix milliseconds.
    pub stopped_ms: u64,
    /// Whether it is exempt from expiry.
    pub held: bool,
}

/// The last backup before a major upgrade with its WAL, which can be restored into a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EarlierWindow {
    /// The major version of PostgreSQL that restores it.
    pub postgres_major: u32,
    /// Label of the backup.
    pub backup: String,
    /// End time of the backup, in Unix milliseconds.
    pub from_ms: u64,
    /// Time of the upgrade, in Unix milliseconds.
    pub upgraded_ms: u64,
    /// Whether the archive has all WAL up to the upgrade.
    pub complete: bool,
    /// Until when it is exempt from expiry, in Unix milliseconds.
    pub kept_until_ms: u64,
    /// The arguments of `tanist restore` that restore its end, without those that describe the host.
    pub restore_arguments: Vec<String>,
}

/// Request body of `POST /v1/restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestoreBody {
    /// Where to stop: a time with a time zone, an LSN, a backup label or a restore point.
    pub to: Option<String>,
    /// Return to the state that the last restore in place replaced. Excludes `to` and `timeline`.
    pub undo: bool,
    /// Label of the backup to start from; chosen for the target if null.
    pub backup: Option<String>,
    /// Timeline to recover along; if null, the current one, or the one that was current at a target time.
    pub timeline: Option<u32>,
    /// Make the checks and return the plan, without restoring.
    pub dry_run: bool,
    /// Wait at the target for `POST /v1/restore/resume`, with a read-only server on the restored copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pause: bool,
}

/// Request body of `POST /v1/restore/resume`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeRestoreBody {
    /// ID of the paused operation.
    pub operation: u64,
}

/// The plan of a restore in place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreSummary {
    /// Where recovery stops.
    pub target: String,
    /// Label of the backup from which recovery starts.
    pub backup: String,
    /// The timeline that recovery follows.
    pub timeline: u32,
    /// Size of the restored backup.
    pub database_bytes: u64,
    /// The members that store the restored copy beside their data. The others are re-cloned.
    pub members: Vec<NodeId>,
    /// What is discarded or affected, in sentences.
    pub notices: Vec<String>,
    /// ID of the `restore-in-place` operation; null in a dry run.
    pub operation: Option<u64>,
}

/// A period with a usable backup at its start and continuous WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreWindow {
    /// Earliest target time, in Unix milliseconds.
    pub from_ms: u64,
    /// Time of the last archived commit, in Unix milliseconds; null if none was found. A target must precede it.
    pub to_ms: Option<u64>,
    /// Earliest target position.
    pub from_lsn: String,
    /// End of the last archived segment.
    pub to_lsn: String,
}

/// A place in the WAL archive that recovery cannot pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveGap {
    /// The first missing segment or timeline history file.
    pub file: String,
    /// Position at which recovery stops.
    pub from_lsn: String,
    /// Position at which the archive continues.
    pub to_lsn: String,
}

/// The result of holding or releasing a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupHold {
    /// Name of the backup.
    pub label: String,
    /// Whether it is now exempt from expiry.
    pub held: bool,
}

/// Request body of `POST /v1/backups/runs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackupBody {
    /// Take a full backup even if a differential one is due.
    pub full: bool,
}

/// The progress or result of a backup or a restore test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRun {
    /// ID of the run. It stays the same across retries and failovers.
    pub id: u64,
    /// State of the run.
    pub state: RunState,
    /// Revision of the cluster state that this response reflects.
    pub revision: u64,
    /// The member that is doing or did the work.
    pub runner: Option<NodeId>,
    /// Description of the current step, while it runs.
    pub step: Option<String>,
    /// Progress of the current step in percent, if known.
    pub percent: Option<u8>,
    /// The backup that was taken or restored, after a success.
    pub label: Option<String>,
    /// How long the backup or the restore took, after a success.
    pub duration_ms: Option<u64>,
    /// Error of the last failed attempt, beginning with its code. It is also set during a retry.
    pub error: Option<String>,
    /// Invalid pages or damaged repository files that the run found, although it completed.
    pub damage: Option<String>,
    /// The first warnings of a completed run.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The part of a successful restore test that restored the files and replayed the WAL, in milliseconds.
    pub restore_ms: Option<u64>,
}

/// The state of a backup or a restore test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    /// It waits for its first or next attempt.
    #[default]
    Waiting,
    /// An attempt is in progress.
    Running,
    /// This run or a later one succeeded.
    Succeeded,
    /// Its last attempt failed.
    Failed,
    /// The repository was changed or unset.
    Canceled,
}

impl BackupList {
    /// Describes `coverage`, which was read from `stanza` in `repository`.
    #[must_use]
    pub fn new(repository: &Repository, stanza: &str, coverage: &Coverage) -> Self {
        let gap = |gap: &Gap| ArchiveGap {
            file: gap.file.clone(),
            from_lsn: gap.from_lsn.to_string(),
            to_lsn: gap.to_lsn.to_string(),
        };
        Self {
            repository: repository.to_string(),
            stanza: stanza.to_string(),
            timeline: coverage.lineage.timeline.0,
            backups: coverage.backups.iter().map(|(backup, status)| entry(backup, *status)).collect(),
            windows: coverage.windows.iter().map(RestoreWindow::from).collect(),
            gaps: coverage.unexpected_gaps().map(gap).collect(),
            broken_chain: coverage.broken_chain(),
            ..Self::default()
        }
    }

    /// Adds the backups of earlier major versions.
    #[must_use]
    pub fn with_earlier(self, backups: Vec<(u32, Backup)>) -> Self {
        let entry = |(postgres_major, Backup { label, stopped_ms, is_held: held, .. })| EarlierBackup {
            label,
            postgres_major,
            stopped_ms,
            held,
        };
        Self { earlier_backups: backups.into_iter().map(entry).collect(), ..self }
    }

    /// Adds the times of the next runs.
    #[must_use]
    pub fn with_schedule(self, state: &ClusterState, now_ms: u64) -> Self {
        let due = |job| due_ms(state, job, now_ms);
        Self { next_backup_ms: due(Job::Backup), next_restore_test_ms: due(Job::Verify), ..self }
    }
}

impl From<&Window> for RestoreWindow {
    fn from(window: &Window) -> Self {
        Self {
            from_ms: window.from.as_ms(),
            to_ms: window.to.map(Timestamp::as_ms),
            from_lsn: window.from_lsn.to_string(),
            to_lsn: window.to_lsn.to_string(),
        }
    }
}

impl BackupRun {
    /// What the cluster state records about run `id`. Only the runner knows `step` and `percent`.
    #[must_use]
    pub fn new(state: &ClusterState, job: Job, id: u64) -> Self {
        let failure = state.backups.job(job).last_failure.as_ref().filter(|failure| failure.run == id);
        let error = failure.map(|failure| failure.why.clone());
        let run = Self { id, revision: state.revision, error, ..Self::default() };
        match state.backups.outcome(job, id, state.leadership.term) {
            Outcome::Waiting => run,
            Outcome::Running(claim) => {
                Self { state: RunState::Running, runner: Some(claim.runner.clone()), ..run }
            }
            Outcome::Succeeded(success) => {
                let Details { damage, warnings, restore_ms } = success.details.clone().unwrap_or_default();
                Self {
                    state: RunState::Succeeded,
                    runner: Some(success.runner.clone()),
                    label: Some(success.label.clone()),
                    duration_ms: Some(success.duration_ms),
                    damage,
                    warnings,
                    restore_ms,
                    ..run
                }
            }
            Outcome::Failed(failure) => Self {
                state: RunState::Failed,
                runner: Some(failure.runner.clone()),
                error: Some(failure.why.clone()),
                ..run
            },
            Outcome::Canceled => Self { state: RunState::Canceled, ..run },
        }
    }
}

fn entry(backup: &Backup, status: BackupStatus) -> BackupEntry {
    BackupEntry {
        label: backup.label.clone(),
        full: backup.full,
        status: status.to_string(),
        incremental: backup.label.ends_with('I'),
        held: backup.is_held,
        timeline: backup.timeline.0,
        start_lsn: backup.start_lsn.to_string(),
        stop_lsn: backup.stop_lsn.to_string(),
        started_ms: backup.started_ms,
        stopped_ms: backup.stopped_ms,
        database_bytes: backup.database_bytes,
        repository_bytes: backup.repository_bytes,
        run: backup.run,
    }
}
