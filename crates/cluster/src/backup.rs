//! Backups: their settings, the address of the repository, and the runs that the cluster state records.

mod repository;
mod runs;
mod settings;

pub use repository::{BadRepository, Repository, S3};
pub use runs::{
    BackupChange, BackupEvent, Backups, Claim, Failure, Job, JobState, Marker, Outcome, Run, Success,
};
pub use settings::BackupSettings;

/// The compatibility level that backup settings and runs require.
pub const BACKUP_LEVEL: u32 = 4;
