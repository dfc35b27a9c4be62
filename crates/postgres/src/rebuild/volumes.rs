//! Replaces the contents of the data directory without changing where they are stored.
//!
//! The data directory and `pg_wal` may each be a symbolic link or a mount point, so neither is ever
//! renamed or removed. A new copy is staged on the same file system as its destination and then
//! installed entry by entry:
//!
//! ```text
//!   staged ─▶ COMPLETE: delete the old files ─▶ CLEARED: move the new files in ─▶ remove the staging directory
//! ```
//! The marker in the staging directory lets `resume` finish after a crash at any point. `PG_VERSION` is
//! deleted first and moved last, so a half-installed directory counts as empty and is never started.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use os::{RunAs, durable};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use crate::error::{Error, Result};
use crate::layout::{
    LOST_AND_FOUND, MAIN_CONF, NodeDir, STAGING, WORKSPACES, is_vacant, is_volume, remove_tree,
    tablespace_links,
};

/// Marks a staged copy that is complete and durable.
const COMPLETE: &str = "tanist.complete";
/// The `COMPLETE` marker file is renamed to this once the old data files are deleted.
const CLEARED: &str = "tanist.cleared";
const PG_VERSION: &str = "PG_VERSION";
/// A directory with one of these entries is, or was, a data directory.
const DATA_DIRECTORY_SIGNS: [&str; 5] = [PG_VERSION, MAIN_CONF, "base", "global", "pg_tblspc"];

/// Where this host stores the data directory and the WAL.
#[derive(Clone, Debug)]
pub struct Volumes {
    pgdata: PathBuf,
    staging: PathBuf,
    /// The real path of `pg_wal`, if that is a link or a mount point.
    wal: Option<PathBuf>,
    owner: RunAs,
}

impl Volumes {
    /// Reads the layout of `dir` and checks that a new copy can be installed there.
    pub fn of(dir: &NodeDir, owner: RunAs) -> Result<Self> {
        let pgdata = dir.pgdata();
        if is_volume(&pgdata) {
            if !pgdata.is_symlink() {
                // A new file system belongs to root.
                owner.own(&pgdata)?;
            }
            require_writable(&pgdata, owner)?;
            if !is_vacant(&pgdata) && !DATA_DIRECTORY_SIGNS.iter().any(|name| pgdata.join(name).exists()) {
                return Err(bad(&pgdata, "it contains files that are not a PostgreSQL data directory"));
            }
        }
        for entry in entries(&pgdata)? {
            if name_of(&entry) != "pg_wal" && is_database_entry(name_of(&entry)) && is_volume(&entry) {
                let why = "it is a link or a mount point, which is supported only for pg_wal and tablespaces";
                return Err(bad(&entry, why));
            }
        }
        let pg_wal = pgdata.join("pg_wal");
        let mut wal = None;
        if is_volume(&pg_wal) {
            require_writable(&pg_wal, owner)?;
            wal = Some(real_path(&pg_wal)?);
        }
        Ok(Self { pgdata, staging: dir.pgdata_new(), wal, owner })
    }

    /// Where the WAL of a new copy is staged, if the WAL has its own volume.
    pub fn wal_staging(&self) -> Option<PathBuf> {
        self.wal.as_ref().map(|wal| wal.join(STAGING))
    }

    /// The option that makes `initdb` or `pg_basebackup` write the WAL to `wal_staging`.
    pub fn waldir_option(&self) -> Option<String> {
        self.wal_staging().map(|path| format!("--waldir={}", path.display()))
    }

    /// Creates the staging directory, for a method that expects it to exist.
    pub fn create_staging(&self) -> Result<()> {
        Ok(self
            .data_rights()
            .with_file_permissions(|| durable::make_dir(&self.staging, 0o700, self.owner))?)
    }

    /// Moves the WAL of the staged copy to the WAL volume, for methods that cannot write it there.
    pub fn relocate_wal(&self) -> Result<()> {
        let (Some(to), from) = (self.wal_staging(), self.staging.join("pg_wal")) else { return Ok(()) };
        // A custom clone command may already have put the WAL on that volume.
        if fs::canonicalize(&from).is_ok_and(|real| real == to || Some(real) == self.wal) {
            return Ok(());
        }
        self.owner.with_file_permissions(|| {
            copy_tree(&from, &to, self.owner)?;
            remove_tree(&from)?;
            symlink(&to, &from).map_err(Error::file("create", &from))
        })
    }

    /// Removes a staged copy that will not be installed.
    pub fn clear_staging(&self) -> Result<()> {
        self.data_rights().with_file_permissions(|| {
            durable::remove(&self.staging.join(COMPLETE))?;
            durable::remove(&self.staging.join(CLEARED))?;
            remove_tree(&self.staging)
        })?;
        self.owner.with_file_permissions(|| self.wal_staging().map_or(Ok(()), |path| remove_tree(&path)))
    }

    /// Deletes the old copy to make room. Its tablespace links stay: they say where the new ones go.
    pub fn discard_old(&self) -> Result<()> {
        self.delete_old(&self.pgdata, &["pg_tblspc"])?;
        self.delete_old_wal()
    }

    /// Replaces the old copy with the staged one, which must be durable.
    pub fn install(&self) -> Result<()> {
        self.owner.with_file_permissions(|| {
            self.wal.as_deref().map_or(Ok(()), durable::sync_dir)?;
            durable::replace(&self.staging.join(COMPLETE), b"", self.owner)
        })?;
        self.resume()
    }

    /// Whether replacing the data directory with the staged copy was interrupted.
    pub fn is_interrupted(&self) -> bool {
        let marked = [COMPLETE, CLEARED].iter().any(|marker| self.staging.join(marker).exists());
        marked && !self.pgdata.join(PG_VERSION).exists()
    }

    /// Finishes moving a staged clone into the data directory. Does nothing if that move has not begun.
    pub fn resume(&self) -> Result<()> {
        let (complete, cleared) = (self.staging.join(COMPLETE), self.staging.join(CLEARED));
        let rights = self.data_rights();
        if complete.exists() {
            rights.with_file_permissions(|| durable::remove(&self.pgdata.join(PG_VERSION)))?;
            self.owner.with_file_permissions(|| install_tablespaces(&self.staging))?;
            self.delete_old(&self.staging, &[])?;
            if self.wal_staging().is_some_and(|path| path.exists()) {
                self.delete_old_wal()?;
            }
            rights.with_file_permissions(|| rename(&complete, &cleared))?;
            durable::sync_dir(&self.staging)?;
        }
        if !cleared.exists() {
            return Ok(());
        }
        if let Some((from, to)) = self.wal_staging().filter(|path| path.exists()).zip(self.wal.as_ref()) {
            self.owner
                .with_file_permissions(|| move_entries(&from, to, &[]).and_then(|()| remove_tree(&from)))?;
        }
        rights.with_file_permissions(|| self.move_data())
    }

    fn move_data(&self) -> Result<()> {
        let mode = fs::metadata(&self.staging).map_err(Error::file("read", &self.staging))?.permissions();
        fs::create_dir_all(&self.pgdata).map_err(Error::file("create", &self.pgdata))?;
        if !self.pgdata.is_symlink() {
            self.owner.own(&self.pgdata)?;
            self.pgdata.parent().map_or(Ok(()), durable::sync_dir)?;
        }
        fs::set_permissions(&self.pgdata, mode).map_err(Error::file("set permissions of", &self.pgdata))?;
        move_entries(&self.staging, &self.pgdata, &[CLEARED, PG_VERSION])?;
        if self.staging.join(PG_VERSION).exists() {
            rename(&self.staging.join(PG_VERSION), &self.pgdata.join(PG_VERSION))?;
        }
        durable::sync_dir(&self.pgdata)?;
        remove_tree(&self.staging)
    }

    /// Empties the data directory, except for the names in `except`, other volumes and tablespaces in use.
    /// `linked_from` is the data directory whose `pg_tblspc` links identify those tablespaces.
    fn delete_old(&self, linked_from: &Path, except: &[&str]) -> Result<()> {
        if !self.pgdata.exists() {
            return Ok(());
        }
        let spaces = tablespace_links(linked_from).into_iter().filter_map(|(link, _)| real_path(&link).ok());
        let in_use: Vec<PathBuf> = spaces.chain(self.wal.clone()).collect();
        let real = real_path(&self.pgdata)?;
        self.data_rights().with_file_permissions(|| {
            durable::remove(&real.join(PG_VERSION))?;
            for entry in entries(&real)? {
                let name = name_of(&entry);
                let stays = [STAGING, WORKSPACES, LOST_AND_FOUND].contains(&name)
                    || except.contains(&name)
                    || (entry.is_dir() && is_volume(&entry))
                    || in_use.iter().any(|path| path.starts_with(&entry));
                if !stays {
                    remove_entry(&entry)?;
                }
            }
            Ok(durable::sync_dir(&real)?)
        })
    }

    /// Deletes the old WAL from its volume. Removes only PostgreSQL's and Tanist's files, because `pg_wal`
    /// could link to the root of a shared volume.
    fn delete_old_wal(&self) -> Result<()> {
        let Some(wal) = &self.wal else { return Ok(()) };
        self.owner.with_file_permissions(|| {
            entries(wal)?
                .iter()
                .filter(|entry| is_wal_entry(entry))
                .try_for_each(|entry| remove_entry(entry))?;
            Ok(durable::sync_dir(wal)?)
        })
    }

    /// The user whose permissions apply to changes in the data directory. If the directory is a symbolic
    /// link, this is the server's user, because that user could point the link anywhere.
    fn data_rights(&self) -> RunAs {
        if self.pgdata.is_symlink() { self.owner } else { RunAs::current() }
    }
}

/// Refuses a directory in which the server's user cannot create files.
pub fn require_writable(path: &Path, owner: RunAs) -> Result<()> {
    let access = || accessat(CWD, path, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS);
    owner.with_file_permissions(access).map_err(|e| {
        let target =
            fs::read_link(path).map_or("it".to_string(), |to| format!("its target {}", to.display()));
        bad(path, &format!("the PostgreSQL user cannot write to {target}: {}", std::io::Error::from(e)))
    })
}

/// Moves each staged tablespace to its final location, and updates its link in the staged data directory
/// `fresh`. Safe to repeat after a crash.
fn install_tablespaces(fresh: &Path) -> Result<()> {
    for (link, to) in tablespace_links(fresh) {
        let Some(place) = to.parent().filter(|_| to.ends_with(STAGING)) else { continue };
        // From this file PostgreSQL would recreate the links as they are on the primary's host.
        durable::remove(&fresh.join("tablespace_map"))?;
        if to.exists() {
            move_up(place)?;
        }
        let new_link = fresh.join("tanist.link");
        durable::remove(&new_link)?;
        symlink(place, &new_link).map_err(Error::file("create", &new_link))?;
        fs::rename(&new_link, &link).map_err(Error::file("rename a file to", &link))?;
        durable::sync_dir(&fresh.join("pg_tblspc"))?;
    }
    Ok(())
}

/// Replaces the tablespace at `place` by its new copy.
fn move_up(place: &Path) -> Result<()> {
    let fresh = place.join(STAGING);
    for entry in fs::read_dir(&fresh).map_err(Error::file("list", &fresh))? {
        let entry = entry.map_err(Error::file("list", &fresh))?;
        let to = place.join(entry.file_name());
        remove_tree(&to)?;
        rename(&entry.path(), &to)?;
    }
    remove_tree(&fresh)?;
    Ok(durable::sync_dir(place)?)
}

fn bad(path: &Path, why: &str) -> Error {
    Error::BadVolume { path: path.to_owned(), why: why.to_string() }
}

/// Whether a top-level entry holds database state, unlike a log directory.
pub(crate) fn is_database_entry(name: &str) -> bool {
    let of_postgres = name.starts_with("pg_") && !name.contains('.');
    ["base", "global"].contains(&name) || (of_postgres && !["pg_log", "pg_stat_tmp"].contains(&name))
}

/// Whether an entry of `pg_wal` belongs to PostgreSQL or Tanist.
pub(crate) fn is_wal_entry(entry: &Path) -> bool {
    let name = name_of(entry);
    let stem = name.split('.').next().unwrap_or_default();
    let is_wal = [8, 24].contains(&stem.len()) && stem.bytes().all(|b| b.is_ascii_hexdigit());
    let is_temporary = ["xlogtemp", "tanist", "RECOVERYXLOG", "RECOVERYHISTORY"].contains(&stem);
    (!entry.is_dir() && (is_wal || is_temporary)) || ["archive_status", "summaries"].contains(&name)
}

/// Moves the entries of `from` into `to`. Skips names that are already a directory or a link to one there,
/// because those were kept on purpose.
fn move_entries(from: &Path, to: &Path, except: &[&str]) -> Result<()> {
    for entry in entries(from)? {
        let destination = to.join(entry.file_name().unwrap_or_default());
        if !except.contains(&name_of(&entry)) && !destination.is_dir() {
            rename(&entry, &destination)?;
        }
    }
    Ok(durable::sync_dir(to)?)
}

pub(crate) fn copy_tree(from: &Path, to: &Path, owner: RunAs) -> Result<()> {
    durable::make_dir(to, 0o700, owner)?;
    for entry in entries(from)? {
        let destination = to.join(entry.file_name().unwrap_or_default());
        if entry.is_dir() {
            copy_tree(&entry, &destination, owner)?;
        } else {
            let copied = fs::copy(&entry, &destination).and_then(|_| File::open(&destination)?.sync_all());
            copied.map_err(Error::file("copy", &entry))?;
        }
    }
    Ok(durable::sync_dir(to)?)
}

/// Lists a directory; empty if it does not exist.
pub(crate) fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => {
            listed.and_then(|all| all.map(|e| Ok(e?.path())).collect()).map_err(Error::file("list", dir))
        }
    }
}

fn remove_entry(path: &Path) -> Result<()> {
    if path.is_dir() { remove_tree(path) } else { fs::remove_file(path).map_err(Error::file("remove", path)) }
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(Error::file("rename", from))
}

pub(crate) fn real_path(path: &Path) -> Result<PathBuf> {
    fs::canonicalize(path).map_err(Error::file("resolve", path))
}

pub(crate) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A host whose data directory, WAL, log and tablespace are links, with a new copy staged.
    fn staged(top: &Path) -> NodeDir {
        let dir = NodeDir::new(top.join("node")).unwrap();
        for old in [
            "data/PG_VERSION",
            "data/base/old",
            "wal/000000010000000000000001",
            "wal/archive_status/old",
            "space/PG_15/old",
        ] {
            write(&top.join(old), "old");
        }
        for foreign in ["wal/dump.sql", "wal/other/file", "logs/file"] {
            write(&top.join(foreign), "foreign");
        }
        fs::create_dir(dir.dir()).unwrap();
        symlink(top.join("data"), dir.pgdata()).unwrap();
        symlink("../wal", dir.conf("pg_wal")).unwrap();
        symlink(top.join("logs"), dir.conf("log")).unwrap();
        let fresh = dir.pgdata_new();
        for new in [PG_VERSION, "base/new", "pg_wal/new", "pg_wal/archive_status/new", "log/new"] {
            write(&fresh.join(new), "new");
        }
        write(&top.join("space").join(STAGING).join("PG_15/new"), "new");
        fs::create_dir(fresh.join("pg_tblspc")).unwrap();
        symlink(top.join("space").join(STAGING), fresh.join("pg_tblspc/7")).unwrap();
        volumes(&dir).relocate_wal().unwrap();
        dir
    }

    fn volumes(dir: &NodeDir) -> Volumes {
        Volumes::of(dir, RunAs::current()).unwrap()
    }

    /// Every file and link below `top`.
    fn listing(top: &Path, below: &Path) -> Vec<String> {
        let mut all = Vec::new();
        for entry in entries(below).unwrap() {
            let name = entry.strip_prefix(top).unwrap().display();
            match fs::read_link(&entry) {
                Ok(to) => all.push(format!("{name} -> {}", to.strip_prefix(top).unwrap_or(&to).display())),
                Err(_) if entry.is_dir() => all.extend(listing(top, &entry)),
                Err(_) => all.push(format!("{name}: {}", fs::read_to_string(&entry).unwrap())),
            }
        }
        all.sort();
        all
    }

    const INSTALLED: [&str; 12] = [
        "data/PG_VERSION: new",
        "data/base/new: new",
        "data/log -> logs",
        "data/pg_tblspc/7 -> space",
        "data/pg_wal -> ../wal",
        "logs/file: foreign",
        "node/pgdata -> data",
        "space/PG_15/new: new",
        "wal/archive_status/new: new",
        "wal/dump.sql: foreign",
        "wal/new: new",
        "wal/other/file: foreign",
    ];

    #[test]
    fn installing_a_clone_keeps_symlinks_and_can_resume_after_any_step() {
        for steps in 0..=7 {
            let top = tempfile::tempdir().unwrap();
            let dir = staged(top.path());
            let (v, fresh, wal) = (volumes(&dir), dir.pgdata_new(), top.path().join("wal"));
            write(&fresh.join(COMPLETE), "");
            fs::remove_file(dir.conf(PG_VERSION)).unwrap();
            let all: [&dyn Fn() -> Result<()>; 7] = [
                &|| install_tablespaces(&fresh),
                &|| v.delete_old(&fresh, &[]),
                &|| v.delete_old_wal(),
                &|| rename(&fresh.join(COMPLETE), &fresh.join(CLEARED)),
                &|| rename(&wal.join(STAGING).join("new"), &wal.join("new")),
                &|| {
                    move_entries(&wal.join(STAGING), &wal, &[]).and_then(|()| remove_tree(&wal.join(STAGING)))
                },
                &|| rename(&fresh.join("base"), &dir.conf("base")),
            ];
            all.iter().take(steps).for_each(|step| step().unwrap());
            let after_crash = volumes(&dir);
            assert!(after_crash.is_interrupted(), "after {steps} steps");
            after_crash.resume().unwrap();
            assert_eq!(listing(top.path(), top.path()), INSTALLED, "after {steps} steps");
        }
    }

    #[test]
    fn discarding_old_data_before_installing_a_clone_keeps_the_volume_layout() {
        let top = tempfile::tempdir().unwrap();
        let dir = staged(top.path());
        volumes(&dir).discard_old().unwrap();
        assert!(!dir.conf("base").exists() && !top.path().join("wal/000000010000000000000001").exists());
        volumes(&dir).install().unwrap();
        assert_eq!(listing(top.path(), top.path()), INSTALLED);
    }

    #[test]
    fn a_missing_volume_or_a_foreign_directory_is_refused() {
        let top = tempfile::tempdir().unwrap();
        let dir = staged(top.path());
        let refusal = || Volumes::of(&dir, RunAs::current()).unwrap_err().to_string();
        fs::remove_dir_all(top.path().join("wal")).unwrap();
        assert!(refusal().starts_with("TAN0462") && refusal().contains("its target ../wal"), "{}", refusal());
        fs::remove_dir_all(top.path().join("data")).unwrap();
        write(&top.path().join("data/photos/1.jpg"), "foreign");
        assert!(refusal().contains("not a PostgreSQL data directory"), "{}", refusal());
    }
}
