//! Exchanges the live database with the staged one, by renames only.
//!
//! ```text
//!   move the old files out ─▶ CLEARED ─▶ move the new files in
//! ```
//!
//! Each half can be repeated after a crash. `PG_VERSION` leaves first and arrives last, so a half-installed directory
//! counts as empty. The data directory and `pg_wal` themselves stay, and with them the configuration files, the logs
//! and the stamp that detects a restored disk.

use std::path::{Path, PathBuf};

use os::durable;

use super::workspace::{CLEARED, COMPLETE, OLD, Workspace, unusable};
use crate::error::Result;
use crate::layout::{major_of, remove_tree, tablespace_links, version_directory};
use crate::rebuild::volumes::{entries, is_database_entry, is_wal_entry, name_of, real_path, rename};

const PG_VERSION: &str = "PG_VERSION";
/// Files outside the database's directories that apply only to the old database.
pub(super) const OBSOLETE: [&str; 9] = [
    "backup_label",
    "backup_manifest",
    "postmaster.opts",
    "postmaster.pid",
    "promote",
    "recovery.conf",
    "recovery.signal",
    "standby.signal",
    "tablespace_map",
];
/// The control file, and the name with which `pg_upgrade` keeps a server from starting.
pub(super) const CONTROL_FILES: [&str; 2] = ["global/pg_control", "global/pg_control.old"];

impl Workspace {
    pub(super) fn has_begun_install(&self) -> bool {
        self.root.join(OLD).join(PG_VERSION).exists()
    }

    /// The staged directory must be complete.
    pub(super) fn install(&self) -> Result<()> {
        self.owner.with_file_permissions(|| {
            if !self.root.join(CLEARED).exists() {
                self.move_out()?;
                self.mark(CLEARED, b"")?;
            }
            self.check_volumes()?;
            self.move_in()
        })
    }

    /// Undoes any part of the installation of an upgrade, and can be repeated like it. The new version's directories
    /// in the tablespaces remain, and the old control file keeps the name with which no server starts.
    pub(super) fn uninstall(&self) -> Result<()> {
        let (live, old) = (self.dir.pgdata(), self.root.join(OLD));
        self.owner.with_file_permissions(|| {
            self.check_volumes()?;
            durable::remove(&self.root.join(COMPLETE))?;
            if self.root.join(CLEARED).exists() {
                durable::remove(&live.join(PG_VERSION))?;
                remove_matching(&live.join("pg_wal"), is_wal)?;
                remove_matching(&live, |entry| {
                    is_moved(&old.join(name_of(entry))) || OBSOLETE.contains(&name_of(entry))
                })?;
                durable::remove(&self.root.join(CLEARED))?;
            }
            for part in self.parts() {
                let Some(volume) = part.ancestors().nth(2) else { continue };
                move_matching(&part.join(OLD), volume, |_| true)?;
            }
            if old.join("pg_wal").exists() {
                move_matching(&old.join("pg_wal"), &live.join("pg_wal"), |_| true)?;
            }
            move_matching(&old, &live, |entry| !["pg_wal", PG_VERSION].contains(&name_of(entry)))?;
            move_matching(&old, &live, |entry| name_of(entry) == PG_VERSION)
        })
    }

    pub(super) fn check_volumes(&self) -> Result<()> {
        let missing = self.parts().into_iter().find(|part| !part.exists());
        missing
            .map_or(Ok(()), |part| Err(unusable(format!("{} is missing. Mount its volume", part.display()))))
    }

    fn move_out(&self) -> Result<()> {
        let (live, new, old) = (self.dir.pgdata(), self.pgdata(), self.root.join(OLD));
        move_matching(&live, &old, |entry| name_of(entry) == PG_VERSION)?;
        for (link, _) in tablespace_links(&live) {
            let location = real_path(&link)?;
            let (kept, own) =
                (self.part(name_of(&link), &location)?, version_directory(&location, major_of(&old)));
            move_matching(&location, &kept.join(OLD), |entry| Some(entry) == own.as_deref())?;
        }
        let old_wal = self.wal()?.map_or_else(|| old.join("pg_wal"), |staged| staged.with_file_name(OLD));
        durable::make_dir(&old_wal, 0o700, self.owner)?;
        move_matching(&live.join("pg_wal"), &old_wal, is_wal)?;
        // A server in the old directory would damage the data files or tablespaces of the new one.
        let [control, disabled] = CONTROL_FILES.map(|name| live.join(name));
        if control.exists() {
            rename(&control, &disabled)?;
        }
        move_matching(&live, &old, |entry| {
            is_moved(&new.join(name_of(entry))) || OBSOLETE.contains(&name_of(entry))
        })
    }

    fn move_in(&self) -> Result<()> {
        let (live, new) = (self.dir.pgdata(), self.pgdata());
        for (link, target) in tablespace_links(&new) {
            // `pg_upgrade` writes a tablespace in its final location.
            let Some(location) = self.location_of(&target) else { continue };
            move_matching(&target, location, |entry| name_of(entry).starts_with("PG_"))?;
            let replacement = self.root.join("link");
            durable::remove(&replacement)?;
            self.link(location, &replacement)?;
            rename(&replacement, &link)?;
            durable::sync_dir(&new.join("pg_tblspc"))?;
        }
        move_matching(&new.join("pg_wal"), &live.join("pg_wal"), is_wal)?;
        move_matching(&new, &live, is_moved)?;
        move_matching(&new, &live, |entry| name_of(entry) == PG_VERSION)
    }
}

/// Whether a top-level entry of the staged directory replaces the live one as a whole.
fn is_moved(staged: &Path) -> bool {
    is_database_entry(name_of(staged)) && name_of(staged) != "pg_wal" && staged.exists()
}

fn is_wal(entry: &Path) -> bool {
    is_wal_entry(entry) && !name_of(entry).starts_with("tanist.")
}

fn remove_matching(dir: &Path, is_wanted: impl Fn(&Path) -> bool) -> Result<()> {
    for entry in entries(dir)?.iter().filter(|entry| is_wanted(entry)) {
        if entry.is_dir() {
            remove_tree(entry)?;
        } else {
            durable::remove(entry)?;
        }
    }
    Ok(durable::sync_dir(dir)?)
}

fn move_matching(from: &Path, to: &Path, is_wanted: impl Fn(&Path) -> bool) -> Result<()> {
    let wanted: Vec<PathBuf> = entries(from)?.into_iter().filter(|entry| is_wanted(entry)).collect();
    wanted.iter().try_for_each(|entry| rename(entry, &to.join(name_of(entry))))?;
    Ok([to, from].into_iter().try_for_each(durable::sync_dir)?)
}
