//! Reads `global/pg_control`.
//!
//! `pg_controldata` is not used, because every election needs this data and that program's output is
//! localized. The layout is that of the C struct on 64-bit little-endian machines; `maxAlign` and
//! `floatFormat` detect any other.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use cluster::postgres_version::{ControlFileLayout, NEWEST_MAJOR, OLDEST_MAJOR, TABLE, VersionFeatures};
use cluster::{Lsn, Timeline};

use crate::limits::StandbyMinimums;
use crate::page::{WalFormat, u32_at, u64_at};

/// Largest `pg_control` (`PG_CONTROL_FILE_SIZE`).
const FILE_BYTES: u64 = 8192;
/// The offset of the copy of the last checkpoint record.
const CHECKPOINT: usize = 40;
/// `maxAlign` of every 64-bit build.
const MAX_ALIGN: u32 = 8;
/// `FLOATFORMAT_VALUE`: 1234567.0 as this machine's double.
const FLOAT_FORMAT: u64 = 0x4132_D687_0000_0000;
/// The maximum number of attempts to read the control file. A read can be torn, because the server rewrites
/// the file in place.
const READ_ATTEMPTS_MAX: u32 = 20;

#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("could not read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The checksum is wrong, or a field has an impossible value.
    #[error("pg_control is corrupt: {0}")]
    Damaged(&'static str),
    /// The version or the architecture is not supported.
    #[error(
        "pg_control version {0} does not match PostgreSQL {OLDEST_MAJOR} to {NEWEST_MAJOR} on this architecture"
    )]
    Version(u32),
}

/// The server's state when it last wrote the control file (`DBState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DbState {
    /// Occurs only briefly, during `initdb`.
    Startup,
    /// "shut down": cleanly, as a primary.
    ShutDown,
    /// "shut down in recovery": cleanly, as a standby.
    ShutDownInRecovery,
    ShuttingDown,
    InCrashRecovery,
    /// Running or crashed as a standby.
    InArchiveRecovery,
    /// Running or crashed as a primary.
    InProduction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlFile {
    /// System identifier.
    pub sysid: u64,
    /// `pg_control_version`.
    pub version: u32,
    /// `catalog_version_no`.
    pub catalog: u32,
    pub state: DbState,
    /// The start of the last checkpoint record; on a standby, that of the last restartpoint.
    pub checkpoint: Lsn,
    /// Where crash recovery would begin.
    pub redo: Lsn,
    /// The timeline of the last checkpoint.
    pub timeline: Timeline,
    /// The parent timeline if that checkpoint ended a recovery; otherwise equal to `timeline`.
    pub previous_timeline: Timeline,
    /// The next transaction ID at the last checkpoint, without its epoch.
    pub next_xid: u32,
    /// The LSN that a standby must replay to be consistent; 0/0 on a primary.
    pub min_recovery: Lsn,
    /// The timeline of `min_recovery`; 0 on a primary.
    pub min_recovery_timeline: Timeline,
    /// Recovery from a base backup has not yet reached the end of that backup.
    pub backup_end_required: bool,
    /// The start of the base backup that is being recovered; 0/0 if there is none.
    pub backup_start: Lsn,
    pub wal_log_hints: bool,
    pub limits: StandbyMinimums,
    /// Version of the data checksums; 0 when they are off.
    pub checksum_version: u32,
    /// Bytes of a data page.
    pub block_bytes: u32,
    /// Pages in a full file of a relation.
    pub segment_blocks: u32,
    /// Bytes of a WAL page.
    pub page_bytes: u32,
    /// Bytes of a WAL segment.
    pub segment_bytes: u32,
}

impl ControlFile {
    /// Reads `global/pg_control` in `pgdata`, and retries if it looks corrupt.
    pub fn read(pgdata: &Path) -> Result<Self, ControlError> {
        let path = pgdata.join("global/pg_control");
        let mut last = ControlError::Damaged("the file is empty");
        for _ in 0..READ_ATTEMPTS_MAX {
            let mut bytes = Vec::new();
            File::open(&path)
                .and_then(|f| f.take(FILE_BYTES).read_to_end(&mut bytes))
                .map_err(|source| ControlError::Read { path: path.clone(), source })?;
            match Self::parse(&bytes) {
                Ok(control) => return Ok(control),
                Err(e @ ControlError::Damaged(_)) => last = e,
                Err(e @ (ControlError::Read { .. } | ControlError::Version(_))) => return Err(e),
            }
        }
        Err(last)
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, ControlError> {
        let version = u32_at(bytes, 8);
        let features = features_of(version, u32_at(bytes, 12)).ok_or(ControlError::Version(version))?;
        let layout = &features.control_file;
        let covered = bytes.get(..layout.crc).ok_or(ControlError::Damaged("the file is too short"))?;
        if bytes.len() < layout.crc + 4 || crc32c::crc32c(covered) != u32_at(bytes, layout.crc) {
            return Err(ControlError::Damaged("incorrect checksum"));
        }
        let float_format = u64_at(bytes, (layout.max_align + 4).next_multiple_of(8));
        if u32_at(bytes, layout.max_align) != MAX_ALIGN || float_format != FLOAT_FORMAT {
            return Err(ControlError::Version(version));
        }
        let control = read_fields(bytes, features)?;
        control.form().map(|_| control)
    }

    pub fn form(&self) -> Result<WalFormat, ControlError> {
        WalFormat::new(self.major(), self.sysid, self.page_bytes, self.segment_bytes)
            .ok_or(ControlError::Damaged("invalid WAL page or segment size"))
    }

    /// PostgreSQL's major version.
    #[must_use]
    pub fn major(&self) -> u32 {
        features_of(self.version, self.catalog).map_or(0, |features| features.major)
    }
}

fn features_of(version: u32, catalog: u32) -> Option<&'static VersionFeatures> {
    TABLE.iter().rfind(|row| row.control_file.version == version && row.control_file.catalog_min <= catalog)
}

fn read_fields(bytes: &[u8], features: &VersionFeatures) -> Result<ControlFile, ControlError> {
    let layout = &features.control_file;
    let state = match u32_at(bytes, 16) {
        0 => DbState::Startup,
        1 => DbState::ShutDown,
        2 => DbState::ShutDownInRecovery,
        3 => DbState::ShuttingDown,
        4 => DbState::InCrashRecovery,
        5 => DbState::InArchiveRecovery,
        6 => DbState::InProduction,
        _ => return Err(ControlError::Damaged("unknown database state")),
    };
    let format_end = (layout.max_align + 4).next_multiple_of(8) + 8;
    let flag = |at: usize| bytes.get(at).is_some_and(|b| *b != 0);
    Ok(ControlFile {
        sysid: u64_at(bytes, 0),
        version: layout.version,
        catalog: u32_at(bytes, 12),
        state,
        checkpoint: Lsn(u64_at(bytes, 32)),
        redo: Lsn(u64_at(bytes, CHECKPOINT)),
        timeline: Timeline(u32_at(bytes, CHECKPOINT + 8)),
        previous_timeline: Timeline(u32_at(bytes, CHECKPOINT + 12)),
        next_xid: u32_at(bytes, CHECKPOINT + features.wal.next_xid),
        min_recovery: Lsn(u64_at(bytes, layout.min_recovery)),
        min_recovery_timeline: Timeline(u32_at(bytes, layout.min_recovery + 8)),
        backup_start: Lsn(u64_at(bytes, layout.min_recovery + 16)),
        backup_end_required: flag(layout.min_recovery + 32),
        wal_log_hints: flag(layout.wal_log_hints),
        limits: limits(bytes, layout),
        checksum_version: u32_at(bytes, layout.checksum_version),
        block_bytes: u32_at(bytes, format_end),
        segment_blocks: u32_at(bytes, format_end + 4),
        page_bytes: u32_at(bytes, layout.wal_page_size),
        segment_bytes: u32_at(bytes, layout.wal_page_size + 4),
    })
}

/// Reads the hot standby parameters, such as `max_connections`, that follow `wal_log_hints`.
fn limits(bytes: &[u8], layout: &ControlFileLayout) -> StandbyMinimums {
    let senders = usize::from(layout.has_max_wal_senders);
    let limit = |nth: usize| u32_at(bytes, layout.wal_log_hints + 4 + 4 * nth);
    StandbyMinimums {
        max_connections: limit(0),
        max_worker_processes: limit(1),
        max_wal_senders: if senders == 1 { limit(2) } else { 0 },
        max_prepared_transactions: limit(2 + senders),
        max_locks_per_transaction: limit(3 + senders),
    }
}
