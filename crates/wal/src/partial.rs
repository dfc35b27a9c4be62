//! The last segment of a timeline that our server was promoted from, under its own name again.
//!
//! With `archive_mode` on, a promotion renames it to `*.partial` (`CleanupAfterArchiveRecovery` in
//! xlog.c). After its next start the WAL summarizer of 17 goes through all timelines of which there is
//! a segment, misses that one, and never gets further. A promotion waits for the summarizer, so
//! that server could not lead again.

use std::fs;
use std::path::Path;

use os::{RunAs, durable};

use crate::between::{NEW, copy, write_failed};
use crate::error::WalError;

/// Copies each `*.partial` of `pg_wal` to the name that it had, as it is without an archive: after a
/// promotion, and before a start. Also while the summarizer is off: a reload switches it on.
pub fn restore_or_log(pgdata: &Path, owner: RunAs) {
    if let Err(why) = restore(pgdata, owner) {
        tracing::warn!(%why, "the WAL summarizer may miss a segment");
    }
}

fn restore(pgdata: &Path, owner: RunAs) -> Result<(), WalError> {
    let pg_wal = pgdata.join("pg_wal");
    if !pg_wal.join("summaries").is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(&pg_wal).map_err(WalError::read(&pg_wal))? {
        let entry = entry.map_err(WalError::read(&pg_wal))?;
        let (from, name) = (entry.path(), entry.file_name());
        let Some(name) = name.to_str().and_then(|name| name.strip_suffix(".partial")) else { continue };
        let wanted = pg_wal.join(name);
        if wanted.exists() {
            continue;
        }
        // First: the archive may have the whole segment of that name from the leader before.
        let done = pg_wal.join(format!("archive_status/{name}.done"));
        durable::replace(&done, b"", owner).map_err(write_failed("create", &done))?;
        let bytes = entry.metadata().map_err(WalError::read(&from))?.len();
        copy(&from, &pg_wal.join(NEW), bytes, bytes, owner)?;
        fs::rename(pg_wal.join(NEW), &wanted).map_err(WalError::write("rename a file to", &wanted))?;
    }
    Ok(())
}
