//! The layout of a node's directory.
//!
//! ```text
//! <dir>/pgdata    the data directory, 0700; may be a link or a mount point
//! <dir>/secrets   passwords and the credential of the current term, 0700
//! <dir>/run       unix sockets (elsewhere if the path would be too long)
//! <dir>/log       what the server writes to stderr
//! ```
//!
//! The server's user needs search permission on `<dir>`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::Term;
use os::{RunAs, durable};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::error::{Error, Result};

/// `sun_path` has 108 bytes, including the terminating NUL.
pub const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Defaults, cluster-wide parameters and the settings that Tanist manages.
pub const MAIN_CONF: &str = "tanist.conf";
/// The settings that a copy of the data directory must not have. `pg_basebackup` and pgBackRest omit every
/// file whose name begins with `pgsql_tmp`, and PostgreSQL removes such files only in subdirectories.
pub const MEMBER_CONF: &str = "pgsql_tmp.tanist.conf";
/// Holds `synchronous_standby_names` and `synchronized_standby_slots`.
pub const SYNC_CONF: &str = "tanist.sync.conf";
/// Holds `primary_conninfo` and related settings.
pub const UPSTREAM_CONF: &str = "tanist.upstream.conf";
/// An empty marker in the directory of a logical slot that Tanist copies. Dropping the slot removes it.
pub const SHARED_SLOT: &str = "tanist.shared";
/// An empty marker in the directory of a slot that PostgreSQL synchronized until the standby was delayed.
pub(crate) const ABANDONED_SLOT: &str = "tanist.abandoned";
/// The promotion trigger file, relative to the data directory, for versions that support one.
pub const TRIGGER_FILE: &str = "tanist.promote";
/// The name of the directory in which a new clone is staged on each volume.
pub(crate) const STAGING: &str = "tanist.new";
/// The directory on each volume that holds the files of major upgrades and restores in place.
pub const WORKSPACES: &str = "pgsql_tmp.tanist";
/// The directory that some file systems keep at their root.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDir {
    dir: PathBuf,
    sockets: PathBuf,
    pgdata: PathBuf,
}

impl NodeDir {
    /// Puts the sockets in `<dir>/run`; use `with_sockets` if that path is too long. `dir` must be absolute,
    /// because the server has a different working directory.
    pub fn new(dir: impl Into<PathBuf>) -> Result<Self> {
        let dir = dir.into();
        let sockets = dir.join("run");
        Self::with_sockets(dir, sockets)
    }

    pub fn with_sockets(dir: impl Into<PathBuf>, sockets: impl Into<PathBuf>) -> Result<Self> {
        let (dir, sockets) = (dir.into(), sockets.into());
        assert!(dir.is_absolute() && sockets.is_absolute(), "a node's paths are absolute: {}", dir.display());
        let longest = sockets.join(".s.PGSQL.65535").as_os_str().len();
        if longest > SOCKET_PATH_BYTES_MAX {
            return Err(Error::SocketPathTooLong { path: sockets, max: SOCKET_PATH_BYTES_MAX });
        }
        let pgdata = dir.join("pgdata");
        Ok(Self { dir, sockets, pgdata })
    }

    /// Creates all directories except `pgdata`, which `initdb` or a clone installs once it is complete.
    pub fn create(&self, owner: RunAs) -> Result<()> {
        durable::make_dir(&self.dir, 0o755, owner)?;
        durable::make_dir(&self.secrets(), 0o700, owner)?;
        durable::make_dir(&self.sockets, 0o755, owner)?;
        durable::make_dir(&self.logs(), 0o700, owner)?;
        Ok(durable::sync_dir(&self.dir)?)
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    #[must_use]
    pub fn pgdata(&self) -> PathBuf {
        self.pgdata.clone()
    }

    /// Where WAL is saved before it is discarded.
    #[must_use]
    pub fn lost(&self) -> PathBuf {
        self.dir.join("lost")
    }

    /// Where `initdb` or a clone stages a new data directory: always on the file system of `pgdata`.
    #[must_use]
    pub fn pgdata_new(&self) -> PathBuf {
        if is_volume(&self.pgdata) { self.pgdata.join(STAGING) } else { self.dir.join("pgdata.new") }
    }

    /// The same layout, with the staging directory as its data directory.
    #[must_use]
    pub fn with_staged_pgdata(&self) -> Self {
        self.with_pgdata(&self.pgdata_new())
    }

    #[must_use]
    pub fn with_pgdata(&self, pgdata: &Path) -> Self {
        Self { pgdata: pgdata.to_owned(), ..self.clone() }
    }

    #[must_use]
    pub fn secrets(&self) -> PathBuf {
        self.dir.join("secrets")
    }

    #[must_use]
    pub fn sockets(&self) -> &Path {
        &self.sockets
    }

    #[must_use]
    pub fn logs(&self) -> PathBuf {
        self.dir.join("log")
    }

    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.logs().join("postgres.log")
    }

    /// The password file with which a standby streams from the primary of `term`.
    #[must_use]
    pub fn passfile(&self, term: Term) -> PathBuf {
        self.secrets().join(passfile_name(term))
    }

    #[must_use]
    pub fn conf(&self, name: &str) -> PathBuf {
        self.pgdata().join(name)
    }

    #[must_use]
    pub fn slot(&self, name: &str) -> PathBuf {
        self.pgdata().join("pg_replslot").join(name)
    }

    /// Exists while this server synchronizes logical slots whatever its `wal_level`. It must outlast a restart,
    /// because a gap in the standby's feedback can invalidate the copies.
    #[must_use]
    pub fn slot_sync_mark(&self) -> PathBuf {
        self.dir().join("sync-slots")
    }

    /// The directories of the slots marked with `SHARED_SLOT`; empty if they cannot be read.
    pub fn shared_slots(&self) -> impl Iterator<Item = PathBuf> {
        self.slots_with(SHARED_SLOT)
    }

    pub(crate) fn slots_with(&self, marker: &'static str) -> impl Iterator<Item = PathBuf> {
        let all = std::fs::read_dir(self.slot("")).into_iter().flatten().flatten();
        all.map(|slot| slot.path())
            .filter(move |slot| slot.extension().is_none() && slot.join(marker).exists())
    }
}

/// Whether the data directory is missing or holds nothing but prepared volumes, such as a `pg_wal` link.
#[must_use]
pub fn is_vacant(pgdata: &Path) -> bool {
    let prepared = |entry: std::fs::DirEntry| {
        let (name, path) = (entry.file_name(), entry.path());
        name == LOST_AND_FOUND
            || name == WORKSPACES
            || name.as_encoded_bytes().starts_with(b"tanist.")
            || is_volume(&path)
    };
    match std::fs::read_dir(pgdata) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(prepared)),
        Err(e) => e.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Whether `path` is a symbolic link or a mount point, so that it must not be renamed or removed.
pub(crate) fn is_volume(path: &Path) -> bool {
    let (Ok(own), Some(Ok(parent))) = (path.symlink_metadata(), path.parent().map(Path::metadata)) else {
        return false;
    };
    // A bind mount may have the same device ID as its parent. `statx` detects it on Linux 5.8 and later.
    let is_mount_root = || {
        statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
            .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    };
    own.is_symlink() || (own.is_dir() && (own.dev() != parent.dev() || is_mount_root()))
}

fn passfile_name(term: Term) -> String {
    format!("repl-t{term}.pass")
}

/// The term that a passfile's path names; `None` for any other file.
#[must_use]
pub fn term_of_passfile(path: &str) -> Option<Term> {
    let name = path.rsplit('/').next()?;
    name.strip_prefix("repl-t")?.strip_suffix(".pass")?.parse().ok().map(Term)
}

/// Removes a directory recursively. A missing directory is not an error.
pub fn remove_tree(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::file("remove", path)(e)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The major version of the data directory.
pub(crate) fn major_of(pgdata: &Path) -> Option<u32> {
    std::fs::read_to_string(pgdata.join("PG_VERSION")).ok()?.trim().parse().ok()
}

/// The directory in a tablespace's `location` that has the files of version `major`.
pub(crate) fn version_directory(location: &Path, major: Option<u32>) -> Option<PathBuf> {
    let (prefix, mut entries) = (format!("PG_{}_", major?), std::fs::read_dir(location).ok()?.flatten());
    entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)).map(|entry| entry.path())
}

/// The links in `pg_tblspc`, and where each leads.
pub(crate) fn tablespace_links(pgdata: &Path) -> Vec<(PathBuf, PathBuf)> {
    let entries = std::fs::read_dir(pgdata.join("pg_tblspc")).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.path(), std::fs::read_link(entry.path()).ok()?))).collect()
}

/// Removes the empty `lost+found` of each volume. The server's user cannot read it, which makes
/// `pg_rewind` and base backups of this server fail. `fsck` creates it again when it needs it.
pub(crate) fn remove_empty_lost_and_found(pgdata: &Path) {
    let spaces = tablespace_links(pgdata).into_iter().map(|(link, _)| link);
    for volume in spaces.chain([pgdata.to_owned(), pgdata.join("pg_wal")]) {
        // Errors are ignored: the directory usually does not exist, and a nonempty one is left to the
        // operator.
        let _ = std::fs::remove_dir(volume.join(LOST_AND_FOUND));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passfile_term_is_parsed_and_long_socket_paths_are_rejected() {
        let node = NodeDir::new("/var/lib/tanist/n1").unwrap();
        assert_eq!(term_of_passfile(node.passfile(Term(7)).to_str().unwrap()), Some(Term(7)));
        for other in ["superuser.pass", "repl-t.pass", "repl-tx.pass", "repl-t7", ""] {
            assert_eq!(term_of_passfile(other), None, "{other}");
        }
        let deep = format!("/{}", "d".repeat(100));
        assert!(matches!(NodeDir::new(&deep), Err(Error::SocketPathTooLong { .. })));
        assert!(NodeDir::with_sockets(&deep, "/tmp/x").is_ok());
    }
}
