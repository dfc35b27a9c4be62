//! Lists the directories that the server writes to, and tests the volume of each. Every call may block indefinitely.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use cluster::report::{VolumeCondition, VolumeContents};
use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, accessat, open, statvfs};
use rustix::io::Errno;

use crate::layout::{NodeDir, tablespace_links};

/// The write test's temporary file on file systems without `O_TMPFILE`. Backups and `pg_rewind` skip names
/// with this prefix.
const NAMED_FILE: &str = "pgsql_tmp.tanist.check";
/// A volume with less free space cannot hold even the smallest WAL segment.
const FULL_BYTES: u64 = 1 << 20;
/// A volume is nearly full if less than a twentieth is free, and also less than these amounts.
const LOW_BYTES: u64 = 2 << 30;
const LOW_INODES: u64 = 10_000;

/// A directory that may be on a volume of its own.
#[derive(Clone, Debug)]
pub struct Directory {
    /// The directory's path, which may be a symbolic link.
    pub path: PathBuf,
    pub contents: VolumeContents,
}

/// The data directory, the WAL directory and the tablespaces, in that order.
#[must_use]
pub fn database_directories(dir: &NodeDir) -> Vec<Directory> {
    let pgdata = dir.pgdata();
    let of = |contents| move |path| Directory { path, contents };
    let spaces = tablespace_links(&pgdata).into_iter().map(|(_, to)| pgdata.join("pg_tblspc").join(to));
    let database = [pgdata.clone(), pgdata.join("pg_wal")].map(of(VolumeContents::Database));
    database.into_iter().chain(spaces.map(of(VolumeContents::Tablespace))).collect()
}

/// The directory of the logging collector, if it runs.
#[must_use]
pub fn collector_directory(dir: &NodeDir) -> Option<Directory> {
    let current = fs::read_to_string(dir.pgdata().join("current_logfiles")).ok()?;
    let file = dir.pgdata().join(current.lines().next()?.split_once(' ')?.1);
    Some(Directory { path: file.parent()?.to_owned(), contents: VolumeContents::ServerLog })
}

impl Directory {
    /// Checks that the directory is mounted and writable, and returns its device number.
    pub fn device(&self) -> Result<u64, VolumeCondition> {
        let inspect = || {
            if matches!(self.contents, VolumeContents::Database | VolumeContents::Tablespace) {
                // A mount point without its volume is empty.
                fs::read_dir(&self.path)?.next().ok_or(ErrorKind::NotFound)??;
            }
            accessat(CWD, &self.path, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?;
            Ok(fs::metadata(&self.path)?.dev())
        };
        inspect().map_err(condition_of)
    }

    /// Writes and flushes a file that leaves no trace in the directory.
    pub fn check_writes(&self) -> Result<(), VolumeCondition> {
        check_file(unnamed_file(&self.path), b"1")
    }

    /// Checks the space and the inodes that are left for an unprivileged user, and returns the free bytes.
    pub fn check_space(&self) -> Result<u64, VolumeCondition> {
        let found = statvfs(&self.path).map_err(|e| condition_of(e.into()))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        classify_space((bytes(found.f_bavail), bytes(found.f_blocks)), (found.f_favail, found.f_files))?;
        Ok(bytes(found.f_bavail))
    }
}

/// Overwrites and flushes the beginning of a file.
pub fn check_file(opened: io::Result<File>, contents: &[u8]) -> Result<(), VolumeCondition> {
    let written = opened.and_then(|file| file.write_all_at(contents, 0).and_then(|()| file.sync_data()));
    written.map_err(condition_of)
}

/// Whether a volume check failed because the agent ran out of file descriptors or memory, which says nothing
/// about the volume.
#[must_use]
pub fn is_inconclusive(condition: &VolumeCondition) -> bool {
    [Errno::MFILE, Errno::NFILE, Errno::NOMEM].iter().any(|e| *condition == condition_of((*e).into()))
}

fn unnamed_file(dir: &Path) -> io::Result<File> {
    let (flags, mode) = (OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    match open(dir, flags | OFlags::TMPFILE, mode) {
        Err(Errno::OPNOTSUPP | Errno::ISDIR) => {
            let path = dir.join(NAMED_FILE);
            let file = open(&path, flags | OFlags::CREATE | OFlags::NOFOLLOW, mode)?;
            fs::remove_file(&path).map(|()| file.into())
        }
        opened => Ok(opened?.into()),
    }
}

/// Each pair is the free and the total amount. Some file systems report a total of zero.
fn classify_space(bytes: (u64, u64), inodes: (u64, u64)) -> Result<(), VolumeCondition> {
    let below = |(free, total): (u64, u64), limit: u64| free < limit.min(total / 20);
    if below(bytes, FULL_BYTES) || below(inodes, 1) {
        Err(VolumeCondition::Full)
    } else if below(bytes, LOW_BYTES) || below(inodes, LOW_INODES) {
        Err(VolumeCondition::NearlyFull)
    } else {
        Ok(())
    }
}

fn condition_of(error: io::Error) -> VolumeCondition {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => VolumeCondition::Full,
        ErrorKind::ReadOnlyFilesystem => VolumeCondition::ReadOnly,
        ErrorKind::NotFound => VolumeCondition::Missing,
        _ => VolumeCondition::Failing(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_space_needs_both_a_low_fraction_and_a_low_amount() {
        const GB: u64 = 1 << 30;
        assert_eq!(classify_space((10 * GB, 1000 * GB), (0, 0)), Ok(()));
        assert_eq!(classify_space((GB, 2 * GB), (500, 1000)), Ok(()));
        assert_eq!(classify_space((GB, 1000 * GB), (0, 0)), Err(VolumeCondition::NearlyFull));
        assert_eq!(classify_space((4096, GB), (0, 0)), Err(VolumeCondition::Full));
        assert_eq!(classify_space((GB, GB), (0, 1000)), Err(VolumeCondition::Full));
    }

    #[test]
    fn write_check_leaves_no_file_and_empty_tablespace_counts_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let space = Directory { path: dir.path().into(), contents: VolumeContents::Tablespace };
        assert_eq!(space.check_writes(), Ok(()));
        assert_eq!(space.device(), Err(VolumeCondition::Missing));
        fs::create_dir(dir.path().join("PG_15_202209061")).unwrap();
        assert!(space.device().is_ok());
    }
}
