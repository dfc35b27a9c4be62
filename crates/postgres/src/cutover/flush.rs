//! Flushes thousands of new files while clients wait.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use itertools::Itertools as _;

use crate::config::host::HostCapabilities;
use crate::error::{Error, Result};
use crate::layout::tablespace_links;

/// `syncfs` also waits for the writes of other programs, so it is not used if the host has more dirty pages.
const DIRTY_KB_MAX: u64 = 256 << 10;
/// Concurrent calls of `fsync` share journal commits.
const THREADS: usize = 16;

/// Flushes `paths`, which are on the volumes of the data directory `pgdata`.
pub(super) fn flush(pgdata: &Path, paths: &[PathBuf]) -> Result<()> {
    if flush_volumes(pgdata)? {
        return Ok(());
    }
    let sync = |path: &PathBuf| {
        File::open(path).and_then(|file| file.sync_all()).map_err(Error::file("fsync", path))
    };
    std::thread::scope(|scope| {
        let shares = paths.chunks(paths.len() / THREADS + 1);
        let threads: Vec<_> =
            shares.map(|share| scope.spawn(move || share.iter().try_for_each(sync))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("flushing does not panic"))
    })
}

/// Flushes the volumes of `pgdata` as a whole if that is quick and reports errors. Returns whether it did.
pub(super) fn flush_volumes(pgdata: &Path) -> Result<bool> {
    if !HostCapabilities::of(pgdata).has_reliable_syncfs || dirty_kb().is_none_or(|kb| kb > DIRTY_KB_MAX) {
        return Ok(false);
    }
    let spaces = tablespace_links(pgdata).into_iter().map(|(link, _)| link);
    let volumes = spaces.chain([pgdata.join("pg_wal"), pgdata.to_owned()]);
    for path in volumes.unique_by(|path| path.metadata().ok().map(|found| found.dev())) {
        File::open(&path)
            .and_then(|dir| Ok(rustix::fs::syncfs(dir)?))
            .map_err(Error::file("fsync", &path))?;
    }
    Ok(true)
}

fn dirty_kb() -> Option<u64> {
    fs::read_to_string("/proc/meminfo")
        .ok()?
        .split_once("\nDirty:")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}
