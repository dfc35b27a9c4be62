//! Restores the files of a backup.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use failover::backup::RestorePlan;
use os::durable;
use postgres::blocking::off_loop;
use postgres::command::watched::progress;
use postgres::{HostCapabilities, Programs};

use crate::catalog::Tablespace;
use crate::config::pgdata_option;
use crate::error::{Error, Result};
use crate::pgbackrest::{Pgbackrest, Report, copy};
use crate::process::OUTAGE_LIMIT;

/// Room for the first WAL that recovery reads.
const WAL_BYTES: u64 = 64 << 20;
const RESERVE_BYTES_MIN: u64 = 512 << 20;
const SPACE_INTERVAL: Duration = Duration::from_millis(250);
const ATTEMPTS_MAX: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Pgbackrest {
    /// The checks that precede [`Self::restore`]. They write nothing.
    pub async fn check_restore(
        &self,
        plan: &RestorePlan,
        pgdata: &Path,
        tablespaces: &[Tablespace],
        programs: &Programs,
    ) -> Result<()> {
        let directories = directories(pgdata, tablespaces);
        directories.iter().try_for_each(|dir| require_empty(dir))?;
        require_room_unless_compressed(&directories, plan.backup.database_bytes.saturating_add(WAL_BYTES))?;
        let (info, major) = (self.info(&[]).await?, programs.version.major());
        match info.database_of(&plan.backup.label) {
            Some(database) if database.is_of(major) => Ok(()),
            Some(database) => Err(Error::WrongMajor(database.version.clone(), major)),
            None => Err(Error::Failed("info", format!("backup {} has expired", plan.backup.label))),
        }
    }

    /// Restores the backup of `plan`. Call [`Self::check_restore`] first, and run a [`crate::Recovery`]
    /// afterwards. `tablespaces` must list every tablespace that [`Self::tablespaces`] returned. If the
    /// repository is unavailable, the restore waits and retries. A repeated call keeps the files that are
    /// already complete.
    pub async fn restore(
        &self,
        plan: &RestorePlan,
        pgdata: &Path,
        tablespaces: &[Tablespace],
        report: Report<'_>,
    ) -> Result<()> {
        for dir in directories(pgdata, tablespaces) {
            durable::make_dir(dir, 0o700, self.run_as)?;
        }
        let accept_invalid_pages = self.option_to_accept_invalid_pages().await?;
        let attempt = || {
            // Without `--target-timeline=current`, recent pgBackRest versions check the backup against the
            // latest timeline, which may be abandoned. `Recovery` later replaces the recovery settings that
            // pgBackRest writes.
            let mut command = self.command(&["restore", "--target-timeline=current", &pgdata_option(pgdata)]);
            command
                .arg(format!("--set={}", plan.backup.label))
                .args(accept_invalid_pages)
                .args(require_empty(pgdata).is_err().then_some("--delta"));
            for Tablespace { oid, destination, .. } in tablespaces {
                command.arg(format!("--tablespace-map={oid}={}", destination.display()));
            }
            copy("restore", command, report)
        };
        for _ in 1..ATTEMPTS_MAX {
            match attempt().await {
                Err(why) if why.is_temporary() => self.wait_for_repository(why, report).await?,
                result => return result,
            }
        }
        attempt().await
    }

    async fn wait_for_repository(&self, cause: Error, report: Report<'_>) -> Result<()> {
        report(progress("waiting", None, &format!("retrying after {cause}")));
        let began = Instant::now();
        while self.archive().await.is_err() {
            if began.elapsed() > OUTAGE_LIMIT {
                return Err(cause);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }
}

/// The space that a restore leaves free for a member's server on the same host.
pub(crate) fn reserve_bytes(database_bytes: u64) -> u64 {
    RESERVE_BYTES_MIN.max(database_bytes / 10)
}

/// Monitors the free space in `scratch`, and fails when it falls below `bytes`. Never returns `Ok`.
pub(crate) async fn monitor_free_space(scratch: &Path, bytes: u64) -> Result<()> {
    loop {
        let dir = scratch.to_owned();
        off_loop(move || Ok(require_room(&[&dir], bytes))).await??;
        tokio::time::sleep(SPACE_INTERVAL).await;
    }
}

/// Skips the check on ZFS and Btrfs: they may compress, so the estimate could wrongly prevent a restore.
pub(crate) fn require_room_unless_compressed(directories: &[&Path], bytes: u64) -> Result<()> {
    let existing = directories[0].ancestors().find(|dir| dir.exists());
    if existing.is_some_and(|dir| HostCapabilities::of(dir).copy_on_write) {
        Ok(())
    } else {
        require_room(directories, bytes)
    }
}

/// Checks that the file systems of `directories` have `bytes` free between them.
pub(crate) fn require_room(directories: &[&Path], bytes: u64) -> Result<()> {
    let free = free_bytes(directories)?;
    if free < bytes {
        return Err(Error::NoRoom(directories[0].into(), free >> 20, bytes.div_ceil(1 << 20)));
    }
    Ok(())
}

pub(crate) fn free_bytes(directories: &[&Path]) -> Result<u64> {
    let mut free_by_device = BTreeMap::new();
    for dir in directories.iter().filter_map(|dir| dir.ancestors().find(|path| path.exists())) {
        let device = fs::metadata(dir).map_err(os::Error::file("read", dir))?.dev();
        let stat = rustix::fs::statvfs(dir).map_err(|e| os::Error::file("read", dir)(e.into()))?;
        // Some FUSE file systems report no sizes at all.
        let free = if stat.f_blocks == 0 { u64::MAX } else { stat.f_bavail.saturating_mul(stat.f_frsize) };
        free_by_device.insert(device, free);
    }
    Ok(free_by_device.into_values().fold(0, u64::saturating_add))
}

pub(crate) fn directories<'a>(pgdata: &'a Path, tablespaces: &'a [Tablespace]) -> Vec<&'a Path> {
    [pgdata].into_iter().chain(tablespaces.iter().map(|space| space.destination.as_path())).collect()
}

fn require_empty(dir: &Path) -> Result<()> {
    match fs::read_dir(dir).map(|entries| entries.flatten().all(|entry| entry.file_name() == "lost+found")) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::NotEmpty(dir.into())),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) => Err(os::Error::file("read", dir)(e).into()),
    }
}
