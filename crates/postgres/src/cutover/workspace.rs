//! The files of one cutover on this host.
//!
//! ```text
//! pgsql_tmp.tanist/pgsql_tmp.ID/   beside the data directory, or inside if that is a link or a mount point
//!     new/                         the staged data directory
//!     old/                         the files that it has replaced
//!     volumes/wal, volumes/OID     links to directories of the same name, with `new` and `old`, on other volumes
//!     manifest, catalogs           what other members need to stage the same directory
//!     complete                     written once all of this is on disk
//! ```
//!
//! Base backups omit the outer name, and `pg_rewind` the inner one.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use cluster::epoch::ShutdownPoint;
use os::{RunAs, durable};

use crate::error::{Error, Result};
use crate::instance::Frozen;
use crate::layout::{NodeDir, WORKSPACES, is_volume, remove_tree};
use crate::rebuild::volumes::{Volumes, entries, name_of, real_path};

pub const MANIFEST: &str = "manifest";
/// The contents of all files that `pg_upgrade` did not link, in the order of the manifest.
pub const CATALOGS: &str = "catalogs";
pub(super) const COMPLETE: &str = "complete";
/// Names the bootstrap superuser, once the staged directory is ready for `pg_upgrade`.
pub(super) const PREPARED: &str = "prepared";
/// Marks that all old files have been moved out of the data directory.
pub(super) const CLEARED: &str = "cleared";
pub(super) const NEW: &str = "new";
pub(super) const OLD: &str = "old";
const PREFIX: &str = "pgsql_tmp.";

/// Every method blocks, and changes files with the permissions of the server's user.
#[derive(Clone, Debug)]
pub struct Workspace {
    pub(super) dir: NodeDir,
    pub(super) owner: RunAs,
    pub(super) root: PathBuf,
    id: u64,
}

impl Workspace {
    #[must_use]
    pub fn new(dir: &NodeDir, owner: RunAs, id: u64) -> Self {
        Self { dir: dir.clone(), owner, root: root_on(&home(dir), id), id }
    }

    /// The workspaces that exist on this host.
    #[must_use]
    pub fn all(dir: &NodeDir, owner: RunAs) -> Vec<Self> {
        let roots = entries(&home(dir).join(WORKSPACES)).unwrap_or_default();
        let ids = roots.iter().filter_map(|root| name_of(root).strip_prefix(PREFIX)?.parse().ok());
        ids.map(|id| Self::new(dir, owner, id)).collect()
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The staged data directory.
    #[must_use]
    pub fn pgdata(&self) -> PathBuf {
        self.root.join(NEW)
    }

    /// A directory for temporary files.
    #[must_use]
    pub fn scratch(&self) -> PathBuf {
        self.root.join("scratch")
    }

    /// Creates an empty workspace in place of an incomplete one.
    pub fn create(&self) -> Result<()> {
        if Frozen::is_for(&self.dir, self.id)? || self.root.join(COMPLETE).exists() {
            return Err(Frozen::refusal());
        }
        self.reset()
    }

    /// The directory for the staged WAL, if the WAL has its own volume.
    pub fn wal(&self) -> Result<Option<PathBuf>> {
        let pg_wal = self.dir.conf("pg_wal");
        is_volume(&pg_wal).then(|| Ok(self.part("wal", &real_path(&pg_wal)?)?.join(NEW))).transpose()
    }

    /// The directory for a staged tablespace. It is inside the tablespace's location on this host. One that has
    /// been dropped returns to `former` if no server uses that, and otherwise goes to the member's directory.
    pub fn tablespace(&self, oid: &str, former: &Path) -> Result<PathBuf> {
        let is_ours =
            fs::read_link(self.root.join("volumes").join(oid)).is_ok_and(|part| part.starts_with(former));
        let is_unused = former.is_dir()
            && entries(former).is_ok_and(|all| !all.iter().any(|entry| name_of(entry).starts_with("PG_")))
            && (is_ours || !root_on(former, self.id).exists());
        let fallback =
            if is_unused { former.to_owned() } else { self.dir.dir().join("tablespaces").join(oid) };
        let links = self.dir.conf("pg_tblspc");
        let location = fs::read_link(links.join(oid)).map_or(fallback, |to| links.join(to));
        Ok(self.part(oid, &location)?.join(NEW))
    }

    /// The staged database, once it is complete and on disk. This outlasts its installation.
    #[must_use]
    pub fn completed(&self) -> Option<ShutdownPoint> {
        serde_json::from_slice(&fs::read(self.root.join(COMPLETE)).ok()?).ok()
    }

    #[must_use]
    pub fn is_installed(&self) -> bool {
        self.root.join(CLEARED).exists() && !self.pgdata().join("PG_VERSION").exists()
    }

    /// The space that [`Self::discard`] would free.
    #[must_use]
    pub fn unshared_bytes(&self) -> u64 {
        self.owner.with_file_permissions(|| {
            self.parts().iter().chain([&self.root]).map(|dir| unshared_bytes(dir)).sum()
        })
    }

    /// Removes the staged and the replaced files.
    pub fn discard(&self) -> Result<()> {
        if Frozen::is_for(&self.dir, self.id)? { Err(Frozen::refusal()) } else { self.remove() }
    }

    /// Whether `pg_rewind` would find and delete some of the files.
    pub(crate) fn is_within_database(&self) -> bool {
        self.root.starts_with(self.dir.pgdata()) || !self.parts().is_empty()
    }

    /// Whether hard links keep the space of the live data files from being freed.
    pub(crate) fn shares_files(&self) -> bool {
        self.root.join(CATALOGS).exists()
    }

    pub(super) fn reset(&self) -> Result<()> {
        Volumes::of(&self.dir, self.owner)?;
        self.remove()?;
        self.make_root(&self.root, &[NEW, OLD, "scratch", "volumes"])?;
        // A directory quota can forbid links and renames within one file system.
        let probe = self.root.join("probe");
        let link =
            || fs::hard_link(self.dir.conf("PG_VERSION"), &probe).and_then(|()| fs::remove_file(&probe));
        match self.owner.with_file_permissions(link) {
            Err(why) if why.kind() == std::io::ErrorKind::CrossesDevices => {
                Err(Error::file("link a data file to", probe)(why))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Creates this workspace's directory on another volume. It is recorded first, so that it is never forgotten.
    pub(super) fn part(&self, name: &str, volume: &Path) -> Result<PathBuf> {
        let (links, part) = (self.root.join("volumes"), root_on(volume, self.id));
        if !links.join(name).is_symlink() {
            self.link(&part, &links.join(name))?;
            durable::sync_dir(&links)?;
        }
        self.make_root(&part, &[NEW, OLD])?;
        Ok(part)
    }

    /// The final location of a tablespace that is staged in `target`.
    pub(super) fn location_of<'a>(&self, target: &'a Path) -> Option<&'a Path> {
        target.ancestors().nth(3).filter(|location| root_on(location, self.id).join(NEW) == target)
    }

    pub(super) fn link(&self, target: &Path, link: &Path) -> Result<()> {
        self.owner.with_file_permissions(|| symlink(target, link)).map_err(Error::file("create", link))
    }

    pub(super) fn mark(&self, name: &str, contents: &[u8]) -> Result<()> {
        Ok(self
            .owner
            .with_file_permissions(|| durable::replace(&self.root.join(name), contents, self.owner))?)
    }

    /// Kills the programs and servers that work here. The programs come first, because they start servers.
    pub(super) fn kill_processes(&self) -> Result<()> {
        let is_gone =
            [self.scratch(), self.pgdata()].iter().all(|dir| dir.is_symlink() || guard::tree::kill_all(dir));
        if is_gone { Ok(()) } else { Err(Error::WontStop(guard::tree::KILL_LIMIT)) }
    }

    fn make_root(&self, root: &Path, directories: &[&str]) -> Result<()> {
        self.owner.with_file_permissions(|| {
            durable::make_dir(root, 0o700, self.owner)?;
            directories.iter().try_for_each(|name| durable::make_dir(&root.join(name), 0o700, self.owner))?;
            Ok(root.ancestors().take(3).try_for_each(durable::sync_dir)?)
        })
    }

    pub(super) fn parts(&self) -> Vec<PathBuf> {
        let links = entries(&self.root.join("volumes")).unwrap_or_default();
        let targets = links.iter().filter_map(|link| fs::read_link(link).ok());
        targets.filter(|part| part.ends_with(root_on(Path::new(""), self.id))).collect()
    }

    fn remove(&self) -> Result<()> {
        if !self.root.exists() {
            return Ok(());
        }
        self.kill_processes()?;
        self.owner.with_file_permissions(|| {
            durable::remove(&self.root.join(COMPLETE))?;
            durable::remove(&self.root.join(PREPARED))?;
            // The scratch directory may record that the staged files are usable.
            remove_tree(&self.scratch())?;
            for part in self.parts().iter().chain([&self.root]) {
                // Until the old files are gone, the workspace must still count as installed.
                remove_tree(&part.join(OLD))?;
                remove_tree(part)?;
                // This fails while the volume has another workspace.
                let _ = part.parent().map(fs::remove_dir);
            }
            Ok(())
        })
    }
}

/// The error for a directory that cannot be staged or installed.
pub(super) fn unusable(why: impl std::fmt::Display) -> Error {
    Error::Cutover { code: "TAN1105", why: format!("could not stage the new data directory: {why}") }
}

/// Omits the table files that `pg_upgrade` has linked, and follows no symbolic link.
fn unshared_bytes(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => unshared_bytes(&entry.path()),
        Ok(found) if found.nlink() == 1 => found.len(),
        Ok(_) | Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

fn home(dir: &NodeDir) -> PathBuf {
    if is_volume(&dir.pgdata()) { dir.pgdata() } else { dir.dir().to_owned() }
}

fn root_on(volume: &Path, id: u64) -> PathBuf {
    volume.join(WORKSPACES).join(format!("{PREFIX}{id}"))
}
