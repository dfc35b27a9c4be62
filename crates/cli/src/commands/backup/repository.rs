//! Reads a backup repository without a cluster.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use api::backups::BackupList;
use backup::{Pgbackrest, Scope};
use cluster::backup::Repository;
use host_config::RestoreSection;
use os::RunAs;
use postgres::Programs;
use tokio::signal::unix::{SignalKind, signal};

use crate::output;

/// Lists the backups in a repository. The temporary pgBackRest configuration contains the credentials, so it
/// is removed even if a signal interrupts the command.
pub async fn read(section: &RestoreSection) -> Result<BackupList> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hangup = signal(SignalKind::hangup())?;
    let run_as = RunAs::for_server()?;
    // The server's user may be unable to enter root's TMPDIR.
    let parent = if run_as == RunAs::current() { std::env::temp_dir() } else { PathBuf::from("/tmp") };
    let dir = create_dir(&parent).with_context(|| {
        format!("TAN1088: could not create a temporary directory in '{}'", parent.display())
    })?;
    let pgbackrest = Pgbackrest::new(dir.join("pgbackrest"), "", run_as);
    let found = tokio::select! {
        found = read_with(pgbackrest, section) => Some(found),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = hangup.recv() => None,
    };
    let _ = fs::remove_dir_all(&dir);
    found.unwrap_or_else(|| Err(anyhow!("TAN1088: reading the repository was interrupted")))
}

/// Creates a directory in `parent` that other users can traverse, but not list or change.
fn create_dir(parent: &Path) -> std::io::Result<PathBuf> {
    let name = format!("tanist-backup-{}-{}", std::process::id(), output::now_ms());
    let dir = std::path::absolute(parent.join(name))?;
    DirBuilder::new().mode(0o700).create(&dir)?;
    fs::set_permissions(&dir, Permissions::from_mode(0o711))?;
    Ok(dir)
}

async fn read_with(mut pgbackrest: Pgbackrest, section: &RestoreSection) -> Result<BackupList> {
    let address = section.repository.parse::<Repository>().map_err(|bad| anyhow!("{}: {bad}", bad.code()))?;
    // Listing backups needs no data directory, so any path will do.
    pgbackrest.configure(&section.access(1), &pgbackrest.dir)?;
    pgbackrest.choose_stanza(section.stanza.as_deref()).await?;
    let mut catalog = pgbackrest.catalog(Scope::Settled).await?;
    let lineage = catalog.lineage(None);
    // Without `pg_waldump`, only the time of the last commit is unknown.
    let bin = pgbackrest.newest_major().await?.and_then(host_config::find_postgres_preferring);
    if let Some(programs) = bin.and_then(|bin| Programs::find(&bin).ok()) {
        pgbackrest.find_commits(&mut catalog, &lineage, &programs).await?;
    }
    Ok(BackupList::new(&address, &pgbackrest.stanza, &catalog.coverage(&lineage))
        .with_earlier(catalog.earlier))
}
