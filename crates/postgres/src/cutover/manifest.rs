//! Describes a staged directory, and stages the same directory on another member.
//!
//! After `pg_upgrade --link`, a file that shares its inode with an old one is described by the old path. A standby
//! links its own file of that path, so only the catalogs cross the network.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Component, Path, PathBuf};

use cluster::epoch::ShutdownPoint;
use os::durable;
use serde::{Deserialize, Serialize};
use wal::control_file::ControlFile;

use super::flush::{flush, flush_volumes};
use super::workspace::{CATALOGS, CLEARED, COMPLETE, MANIFEST, NEW, Workspace, unusable};
use crate::error::{Error, Result};
use crate::layout::{major_of, remove_tree, tablespace_links, version_directory};
use crate::rebuild::volumes::{copy_tree, entries, is_database_entry, name_of};

/// Only the last chunk of a file is shorter.
pub const CHUNK_BYTES: usize = 512 << 10;
/// A large file is flushed at this interval, so that its dirty pages do not delay the running server's commits.
const FLUSH_BYTES: u64 = 64 << 20;
/// A transfer leaves this much space, or 1/20 of a small volume, to the running server.
const RESERVE_BYTES: u64 = 512 << 20;
/// PostgreSQL extends a table by at most 4 MB at a time.
const UNUSED_BYTES_MAX: u64 = 16 << 20;

/// Paths relative to the data directory. A directory precedes its entries.
type Manifest = Vec<(PathBuf, Entry)>;
/// Relative paths by device and inode.
type Inodes = HashMap<(u64, u64), PathBuf>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Entry {
    Directory,
    /// Has the OID in the live database, which `pg_upgrade` keeps only from version 15, and the source's location.
    Tablespace(String, PathBuf),
    /// Has the size in bytes.
    File(u64),
    /// Has the path in the old data directory.
    Link(PathBuf),
}

impl Workspace {
    /// Flushes a restored directory that was shut down cleanly, and offers it to the other members.
    pub fn mark_complete(&self) -> Result<ShutdownPoint> {
        self.owner.with_file_permissions(|| {
            let pg_wal = self.pgdata().join("pg_wal");
            if let Some(volume) = self.wal()?.filter(|_| !pg_wal.is_symlink()) {
                copy_tree(&pg_wal, &volume, self.owner)?;
                remove_tree(&pg_wal)?;
                self.link(&volume, &pg_wal)?;
            }
            self.check_tablespaces()?;
            let manifest = self.describe(&Inodes::new())?;
            self.write_manifest(&manifest)?;
            self.complete(manifest, None)
        })
    }

    /// Reads a part of a file for another member. `path` is relative to the workspace.
    pub fn read_chunk(&self, path: &Path, offset: u64) -> Result<Vec<u8>> {
        if !self.root.join(COMPLETE).exists() {
            return Err(unusable("the member does not have the files"));
        }
        let (path, mut bytes) = (self.root.join(checked(path)?), Vec::with_capacity(CHUNK_BYTES));
        let read = || {
            let mut file = File::open(&path)?;
            file.seek(SeekFrom::Start(offset))?;
            file.take(CHUNK_BYTES as u64).read_to_end(&mut bytes)
        };
        self.owner.with_file_permissions(read).map_err(Error::file("read", &path))?;
        Ok(bytes)
    }

    /// Stores the result of another member's `read_chunk`.
    pub fn write_chunk(&self, path: &Path, offset: u64, bytes: &[u8]) -> Result<()> {
        let path = self.root.join(checked(path)?);
        let write = || {
            let file = open_for_writing(&path)?;
            if !has_room(&path, 0) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all_at(bytes, offset)?;
            let end = offset + bytes.len() as u64;
            if end > 0 && end.is_multiple_of(FLUSH_BYTES) { file.sync_data() } else { Ok(()) }
        };
        self.owner.with_file_permissions(write).map_err(Error::file("write", &path))
    }

    /// Creates the directories of a received manifest. Returns the files to fetch, with their sizes.
    pub fn begin_copy(&self) -> Result<Vec<(PathBuf, u64)>> {
        let manifest = self.read_manifest()?;
        self.owner.with_file_permissions(|| self.create_directories(&manifest))?;
        Ok(files(&manifest).map(|(path, bytes)| (Path::new(NEW).join(path), bytes)).collect())
    }

    /// Flushes the fetched files, and checks that they hold the database `base`.
    pub fn finish_copy(&self, base: &ShutdownPoint) -> Result<()> {
        self.check_tablespaces()?;
        self.complete(self.read_manifest()?, Some(base)).map(drop)
    }

    /// Like `mark_complete`, for the result of `pg_upgrade`.
    pub(super) fn mark_converted(&self) -> Result<ShutdownPoint> {
        let manifest = self.while_flushing(|| self.pack())?;
        self.complete(manifest, None)
    }

    /// Stages the upgraded database `base` from the received manifest and catalogs, and the local data files.
    pub(super) fn link_upgraded(&self, base: &ShutdownPoint) -> Result<()> {
        let manifest = self.while_flushing(|| self.unpack())?;
        let has_checksums = ControlFile::read(&self.pgdata())?.checksum_version != 0;
        check_checksums(&self.dir.pgdata(), has_checksums)?;
        self.check_tablespaces()?;
        self.complete(manifest, Some(base)).map(drop)
    }

    /// Checks that nothing is lost since the directory was completed. It passes once the new files are being moved.
    pub(super) fn check_complete(&self) -> Result<()> {
        let base = self.completed().ok_or_else(|| unusable("its files are incomplete"))?;
        if self.root.join(CLEARED).exists() { Ok(()) } else { self.examine(Some(&base)).map(drop) }
    }

    pub(super) fn flush_staged(&self) -> Result<()> {
        self.flush_entries(self.describe(&Inodes::new())?)
    }

    /// Writes the manifest and the catalogs. Unlike the staged files, they do not change when the server starts.
    pub(super) fn pack(&self) -> Result<Manifest> {
        let live = self.dir.pgdata();
        let is_replicated = |(path, found): &(PathBuf, Metadata)| {
            found.is_file() && !is_unused_segment(&live.join(path), found)
        };
        let old = walk(&live)?.into_iter().filter(is_replicated);
        let manifest =
            self.describe(&old.map(|(path, found)| ((found.dev(), found.ino()), path)).collect())?;
        let (pgdata, packed) = (self.pgdata(), self.root.join(CATALOGS));
        let mut catalogs = open_for_writing(&packed).map_err(Error::file("create", &packed))?;
        for (path, bytes) in files(&manifest).filter(|(_, bytes)| *bytes > 0) {
            let copied =
                File::open(pgdata.join(path)).and_then(|file| copy_exactly(&file, &mut catalogs, bytes));
            copied.map_err(Error::file("copy", path))?;
        }
        self.write_manifest(&manifest)?;
        Ok(manifest)
    }

    pub(super) fn unpack(&self) -> Result<Manifest> {
        let (manifest, packed) = (self.read_manifest()?, self.root.join(CATALOGS));
        let (old, new) = (self.dir.pgdata(), self.pgdata());
        self.create_directories(&manifest)?;
        let catalogs = File::open(&packed).map_err(Error::file("open", &packed))?;
        for (path, bytes) in files(&manifest) {
            let path = new.join(path);
            let copied =
                open_for_writing(&path).and_then(|mut file| copy_exactly(&catalogs, &mut file, bytes));
            copied.map_err(Error::file("write", path))?;
        }
        for (path, entry) in &manifest {
            let Entry::Link(from) = entry else { continue };
            let from = old.join(checked(from)?);
            match fs::hard_link(&from, new.join(path)) {
                Err(why) if why.kind() == io::ErrorKind::NotFound && may_be_absent(&from) => {}
                linked => linked.map_err(Error::file("link", from))?,
            }
        }
        Ok(manifest)
    }

    fn describe(&self, old: &Inodes) -> Result<Manifest> {
        let pgdata = self.pgdata();
        let describe = |(path, found): (PathBuf, Metadata)| {
            let entry = if found.is_file() {
                old.get(&(found.dev(), found.ino())).cloned().map_or(Entry::File(found.len()), Entry::Link)
            } else if let Some(target) =
                fs::read_link(pgdata.join(&path)).ok().filter(|_| is_tablespace(&path))
            {
                let live = tablespace_links(&self.dir.pgdata()).into_iter().find(|(_, to)| *to == target);
                let oid = name_of(live.as_ref().map_or(&path, |(link, _)| link)).to_string();
                Entry::Tablespace(oid, self.location_of(&target).unwrap_or(&target).to_owned())
            } else {
                Entry::Directory
            };
            (path, entry)
        };
        Ok(walk(&pgdata)?.into_iter().map(describe).collect())
    }

    fn write_manifest(&self, manifest: &Manifest) -> Result<()> {
        let shared: Vec<_> = manifest.iter().filter(|(path, _)| is_shared(path)).collect();
        let path = self.root.join(MANIFEST);
        fs::write(&path, serde_json::to_vec(&shared).map_err(unusable)?).map_err(Error::file("write", &path))
    }

    fn read_manifest(&self) -> Result<Manifest> {
        let path = self.root.join(MANIFEST);
        let bytes =
            self.owner.with_file_permissions(|| fs::read(&path)).map_err(Error::file("read", &path))?;
        let manifest: Manifest = serde_json::from_slice(&bytes).map_err(unusable)?;
        manifest.iter().try_for_each(|(path, _)| checked(path).map(drop))?;
        Ok(manifest)
    }

    fn create_directories(&self, manifest: &Manifest) -> Result<()> {
        for (path, entry) in manifest {
            let target = match entry {
                Entry::File(_) | Entry::Link(_) => continue,
                Entry::Directory if path == Path::new("pg_wal") => self.wal()?,
                Entry::Directory => None,
                Entry::Tablespace(oid, location) => {
                    Some(self.tablespace(name_of(checked(Path::new(oid))?), location)?)
                }
            };
            let path = self.pgdata().join(path);
            match target {
                Some(target) => self.link(&target, &path)?,
                None => DirBuilder::new().mode(0o700).create(&path).map_err(Error::file("create", &path))?,
            }
        }
        Ok(())
    }

    /// Checks that each tablespace is staged here, and will replace only files of the live database.
    fn check_tablespaces(&self) -> Result<()> {
        let (live, major) = (self.dir.pgdata(), major_of(&self.pgdata()));
        for (link, target) in tablespace_links(&self.pgdata()) {
            let name = name_of(&link).to_string();
            let location = self.location_of(&target);
            let location =
                location.ok_or_else(|| unusable(format!("tablespace {name} is in {}", target.display())))?;
            let is_replaced =
                major == major_of(&live) && tablespace_links(&live).iter().any(|(_, to)| to == location);
            if let Some(path) = version_directory(location, major).filter(|_| !is_replaced) {
                return Err(Error::TablespaceTaken { name, path });
            }
        }
        Ok(())
    }

    fn complete(&self, manifest: Manifest, expected: Option<&ShutdownPoint>) -> Result<ShutdownPoint> {
        let point = self.examine(expected)?;

        self.flush_entries(manifest)?;
        self.mark(COMPLETE, &serde_json::to_vec(&point).map_err(unusable)?)?;
        Ok(point)
    }

    /// Reads where the staged database ends, and checks that all its volumes are present.
    fn examine(&self, expected: Option<&ShutdownPoint>) -> Result<ShutdownPoint> {
        let pgdata = self.pgdata();
        let wal = wal::clean_shutdown(&pgdata)?.ok_or_else(|| unusable("it was not shut down cleanly"))?.wal;
        let sysid = ControlFile::read(&pgdata)?.sysid;
        let point = ShutdownPoint { sysid, lineage: wal.lineage, end: wal.end };
        if expected.is_some_and(|expected| *expected != point) {
            return Err(unusable("it differs from the primary's"));
        }

        let lost = tablespace_links(&pgdata)
            .into_iter()
            .find(|(link, _)| version_directory(link, major_of(&pgdata)).is_none());
        lost.map_or(Ok(point), |(_, target)| {
            Err(unusable(format!("the files in {} are missing", target.display())))
        })
    }

    /// Runs `work` while the files that exist already are flushed, which shortens the final flush.
    fn while_flushing(&self, work: impl FnOnce() -> Result<Manifest>) -> Result<Manifest> {
        std::thread::scope(|scope| {
            let flushed = scope.spawn(|| flush_volumes(&self.dir.pgdata()));
            let manifest = self.owner.with_file_permissions(work);
            flushed.join().expect("flushing does not panic").and(manifest)
        })
    }

    fn flush_entries(&self, manifest: Manifest) -> Result<()> {
        let pgdata = self.pgdata();
        let written = manifest.into_iter().filter(|(_, entry)| !matches!(entry, Entry::Link(_)));
        let own = [NEW, MANIFEST, CATALOGS]
            .map(|name| self.root.join(name))
            .into_iter()
            .filter(|path| path.exists());
        flush(&pgdata, &written.map(|(path, _)| pgdata.join(path)).chain(own).collect::<Vec<_>>())
    }
}

/// Whether `bytes` fit on the volume of `path` without taking the space that the server needs.
#[must_use]
pub fn has_room(path: &Path, bytes: u64) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|volume| {
        let block = volume.f_frsize.max(1);
        volume.f_bavail >= bytes / block + (RESERVE_BYTES / block).min(volume.f_blocks / 20)
    })
}

/// A standby's pages come under the primary's control file, so they must have checksums if the primary's have.
pub(crate) fn check_checksums(pgdata: &Path, are_required: bool) -> Result<()> {
    if !are_required || ControlFile::read(pgdata)?.checksum_version != 0 {
        return Ok(());
    }
    let why = "the primary has data checksums, but this member has none. Re-clone it with 'tanist reinit'";
    Err(Error::Cutover { code: "TAN1104", why: why.into() })
}

/// Lists the database's files and directories in `pgdata`, including the WAL and the tablespaces.
fn walk(pgdata: &Path) -> Result<Vec<(PathBuf, Metadata)>> {
    let (mut all, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(parent) = pending.pop() {
        let (dir, is_top) = (pgdata.join(&parent), parent.as_os_str().is_empty());
        // A tablespace's location may hold other versions too.
        let listed = if is_tablespace(&parent) {
            Vec::from_iter(version_directory(&dir, major_of(pgdata)))
        } else {
            entries(&dir)?
        };
        for entry in listed {
            let name = name_of(&entry);
            let is_foreign = is_top && !is_database_entry(name) && name != "PG_VERSION";
            if is_foreign
                || ["pgsql_tmp", "tanist.", "lost+found"].iter().any(|prefix| name.starts_with(prefix))
            {
                continue;
            }
            let (path, found) = (parent.join(name), entry.metadata().map_err(Error::file("read", &entry))?);
            if found.is_dir() {
                pending.push(path.clone());
            }
            all.push((path, found));
        }
    }
    Ok(all)
}

/// The files whose contents are sent, with their sizes.
fn files(manifest: &Manifest) -> impl Iterator<Item = (&Path, u64)> {
    manifest.iter().filter_map(|(path, entry)| match entry {
        Entry::File(bytes) if is_shared(path) => Some((path.as_path(), *bytes)),
        _ => None,
    })
}

/// Logical slots stay on the source, because a standby does not synchronize a slot whose name is taken.
fn is_shared(path: &Path) -> bool {
    !path.as_os_str().as_encoded_bytes().starts_with(b"pg_replslot/")
}

fn is_tablespace(path: &Path) -> bool {
    path.parent() == Some(Path::new("pg_tblspc"))
}

/// Whether a correct standby can lack this relation file. Unlogged relations are not replicated, and neither is
/// the creation of a free space map or of an empty visibility map.
fn may_be_absent(path: &Path) -> bool {
    let name = name_of(path);
    let relation = name.split(['_', '.']).next().unwrap_or_default();
    name.contains("_fsm") || name.contains("_vm") || path.with_file_name(format!("{relation}_init")).exists()
}

/// Whether this is a table's last segment and holds only zeros. Extending a table writes no WAL, so a standby may
/// lack such a file, and receives it with the catalogs.
fn is_unused_segment(path: &Path, found: &Metadata) -> bool {
    let is_zero = |file| io::BufReader::new(file).bytes().all(|byte| matches!(byte, Ok(0)));
    path.extension().is_some() && found.len() <= UNUSED_BYTES_MAX && File::open(path).is_ok_and(is_zero)
}

/// Refuses a path from another host that could lead out of its directory.
fn checked(path: &Path) -> Result<&Path> {
    let is_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
    if is_inside { Ok(path) } else { Err(unusable(format!("invalid path {path:?}"))) }
}

fn open_for_writing(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(durable::PRIVATE).open(path)
}

fn copy_exactly(from: &File, to: &mut File, bytes: u64) -> io::Result<()> {
    if io::copy(&mut from.take(bytes), to)? == bytes {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
