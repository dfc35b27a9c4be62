//! Reads, installs and removes the directories of replication slots.
//!
//! PostgreSQL reads `pg_replslot` only at startup (`StartupReplicationSlots` in slot.c), and then deletes the
//! directories named `*.tmp`. Renaming one therefore installs or removes a slot atomically.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use os::durable;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::remove_tree;
use crate::quote::literal;
use crate::sql::SqlConnection;

pub(super) const STATE: &str = "state";

/// PostgreSQL reads the file, so that a symbolic link cannot make the agent read a file as root.
pub(super) async fn read_state(sql: &SqlConnection, slot: &str) -> Result<Vec<u8>> {
    let path = literal(&format!("pg_replslot/{slot}/{STATE}"));
    let query = format!("SELECT encode(pg_read_binary_file({path}), 'base64')");
    decode_state(slot, &sql.value("read a replication slot", &query).await?)
}

pub(super) fn decode_state(slot: &str, base64: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD
        .decode(base64.replace('\n', ""))
        .map_err(|e| Error::BadAnswer(format!("could not decode the state of slot {slot}: {e}")))
}

/// Creates the slot's directory with these names and contents. The server must be stopped.
pub(super) fn install(pg: &Instance, slot: &str, files: &[(&str, &[u8])]) -> Result<()> {
    let (directory, owner) = (pg.site.dir.slot(slot), pg.site.run_as);
    let making = directory.with_extension("tmp");
    remove_tree(&making)?;
    durable::make_dir(&making, 0o700, owner)?;
    for (name, contents) in files {
        durable::replace(&making.join(name), contents, owner)?;
    }
    rename(&making, &directory)
}

/// The server must be stopped.
pub(super) fn remove(directory: &Path) -> Result<()> {
    rename(directory, &directory.with_extension("tmp"))
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    std::fs::rename(from, to).map_err(Error::file("rename", from))?;
    Ok(to.parent().map_or(Ok(()), durable::sync_dir)?)
}
