//! Checks that each file system has room for its part of a new copy.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::config::host::HostCapabilities;
use crate::error::{Error, Result};
use crate::layout::{STAGING, WORKSPACES};

/// Room for the WAL that a copy starts with. The WAL written during the copy cannot be known in advance.
pub const WAL_BYTES_MIN: u64 = 16 << 20;

/// The bytes that a base backup would copy, by tablespace OID; the key "" is the data directory.
pub type Sizes = BTreeMap<String, u64>;

/// The query for `Sizes`. It needs only the privileges of `pg_rewind`. Like a base backup, it omits temporary
/// and unlogged relations. JIT is off because compiling would take longer than running the query.
pub const SIZES: &str = "SET jit = off;
    WITH RECURSIVE files(space, dir, name, size, isdir) AS (
        SELECT * FROM (
            SELECT '', '.', unnest(ARRAY['base', 'global', 'pg_xact', 'pg_multixact', 'pg_commit_ts']), 0::int8, true
            UNION ALL
            SELECT oid::text, 'pg_tblspc/' || oid, format('PG_%s_%s', current_setting('server_version_num')::int / 10000,
                (pg_control_system()).catalog_version_no), 0, true
            FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%') AS roots
        UNION ALL
        SELECT f.space, f.dir || '/' || f.name, entry, s.size, s.isdir
        FROM files f, pg_ls_dir(f.dir || '/' || f.name, true, false) AS entry,
            pg_stat_file(f.dir || '/' || f.name || '/' || entry, true) AS s
        WHERE f.isdir AND entry <> 'pgsql_tmp'),
    relations AS (
        SELECT space, sum(size) AS bytes FROM files WHERE NOT isdir AND name !~ '^t[0-9]'
        GROUP BY space, dir, substring(name FROM '^[^._]*') HAVING NOT bool_or(right(name, 5) = '_init'))
    SELECT json_object_agg(space, bytes) FROM (SELECT space, sum(bytes)::int8 AS bytes FROM relations GROUP BY space) AS t";

/// One part of a copy: the data directory, the WAL or a tablespace.
#[derive(Clone)]
pub struct ClonePart {
    /// Leftovers of an earlier attempt in this directory count as free space.
    pub staging: PathBuf,
    pub bytes: u64,
    /// The existing directory that this part replaces, if any.
    pub old: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClonePlacement {
    /// The new copy fits next to the old one.
    Beside,
    /// The new copy fits only after the old one has been deleted.
    Instead,
}

/// Checks all `parts`; those on one file system share its free space.
pub fn check(parts: &[ClonePart], may_discard: bool) -> Result<ClonePlacement> {
    let mut by_device: BTreeMap<u64, (&Path, Vec<&ClonePart>)> = BTreeMap::new();
    for part in parts {
        let path = part.staging.parent().map_or(Path::new("/"), nearest_existing);
        let device = fs::metadata(path).map_err(Error::file("read", path))?.dev();
        by_device.entry(device).or_insert((path, Vec::new())).1.push(part);
    }
    let mut placement = ClonePlacement::Beside;
    for (path, parts) in by_device.into_values() {
        if let Some(free) = free_bytes(path)? {
            placement = placement.max(fit_on(path, free, &parts, may_discard)?);
        }
    }
    Ok(placement)
}

/// The space for WAL in `pg_wal` that the `parts` will leave on its file system; `None` if that is unknown.
pub fn room_for_wal(pg_wal: &Path, parts: &[ClonePart]) -> Option<u64> {
    let device = |path: &Path| fs::metadata(nearest_existing(path)).ok().map(|found| found.dev());
    let volume = nearest_existing(pg_wal);
    let free = free_bytes(volume).ok()??;
    let beside = parts.iter().filter(|part| device(&part.staging) == device(volume));
    Some((free + WAL_BYTES_MIN).saturating_sub(beside.map(|part| part.bytes).sum()))
}

/// `None` if the file system's figures do not say how many bytes of files fit.
fn free_bytes(path: &Path) -> Result<Option<u64>> {
    // ZFS and Btrfs may compress.
    if HostCapabilities::of(path).copy_on_write {
        return Ok(None);
    }
    let stat = rustix::fs::statvfs(path).map_err(|e| Error::file("read", path)(e.into()))?;
    // Some FUSE file systems report no sizes at all.
    Ok(if stat.f_blocks > 0 { Some(stat.f_bavail.saturating_mul(stat.f_frsize)) } else { None })
}

/// `path` itself, or the closest directory above it that exists.
pub fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|p| p.symlink_metadata().is_ok()).unwrap_or(path)
}

/// Bytes of the files below `path`, as far as they can be read. Links, other file systems and nested
/// staging directories are not entered.
pub fn tree_bytes(path: &Path) -> u64 {
    let (Ok(top), Ok(entries)) = (fs::metadata(path), fs::read_dir(path)) else { return 0 };
    let size = |e: fs::DirEntry| match e.metadata() {
        Ok(m) if m.is_file() => m.len(),
        Ok(m)
            if m.is_dir()
                && m.dev() == top.dev()
                && e.file_name() != STAGING
                && e.file_name() != WORKSPACES =>
        {
            tree_bytes(&e.path())
        }
        Ok(_) | Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}

fn fit_on(path: &Path, free: u64, parts: &[&ClonePart], may_discard: bool) -> Result<ClonePlacement> {
    let needed: u64 = parts.iter().map(|part| part.bytes).sum();
    let free = free + parts.iter().map(|part| tree_bytes(&part.staging)).sum::<u64>();
    if needed <= free {
        return Ok(ClonePlacement::Beside);
    }
    let old = || parts.iter().filter_map(|part| part.old.as_deref()).map(tree_bytes).sum::<u64>();
    if may_discard && needed <= free + old() {
        return Ok(ClonePlacement::Instead);
    }
    Err(Error::NoRoom { path: path.to_owned(), needed_mb: needed.div_ceil(1 << 20), free_mb: free >> 20 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_includes_staging_leftovers_and_discardable_old_data() {
        let dir = tempfile::tempdir().unwrap();
        let (old, staging) = (dir.path().to_owned(), dir.path().join(crate::layout::STAGING));
        fs::create_dir(&staging).unwrap();
        fs::write(staging.join("leftover"), [0; 10]).unwrap();
        fs::write(old.join("table"), [0; 50]).unwrap();
        let part = ClonePart { staging, bytes: 100, old: Some(old) };
        let code = |e: Error| e.to_string()[..7].to_string();
        let fit = |free, may_discard| fit_on(dir.path(), free, &[&part], may_discard).map_err(code);
        assert_eq!((fit(90, false), fit(89, false)), (Ok(ClonePlacement::Beside), Err("TAN0461".into())));
        assert_eq!((fit(90, true), fit(40, true)), (Ok(ClonePlacement::Beside), Ok(ClonePlacement::Instead)));
        assert_eq!(fit(39, true), Err("TAN0461".into()));
    }
}
