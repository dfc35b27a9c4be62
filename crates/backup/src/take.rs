//! What the primary writes to the repository: the stanza, backups, and their expiry.

use std::path::Path;

use failover::backup::Coverage;
use postgres::NodeDir;
use postgres::blocking::off_loop;
use postgres::sql::{self, SqlConnection};
use wal::control_file::ControlFile;
use wal::history;

use crate::catalog::RUN_ANNOTATION;
use crate::error::{Error, Result};
use crate::pgbackrest::{Pgbackrest, Report, copy};
use crate::process::{self, REQUEST_LIMIT, TRANSFER_LIMIT};

/// Only the newest history files matter, because each one lists all its ancestors.
const HISTORIES_MAX: usize = 16;

impl Pgbackrest {
    /// Creates the stanza, or upgrades it after a major upgrade, and archives the history files that predate
    /// archiving. `archive_command` fails until the primary has done this. May be repeated.
    ///
    /// # Errors
    /// `NotInstalled`, `OtherCluster`, `Repository`.
    pub async fn prepare(&self, pgdata: &Path) -> Result<()> {
        self.check_version().await?;
        self.check_owner().await?;
        let dir = pgdata.to_owned();
        let (control, timelines) =
            off_loop(move || Ok((ControlFile::read(&dir)?, history::list(&dir.join("pg_wal"))?))).await?;
        let info = self.info(&[]).await?;
        let archived = match info.database(None) {
            Some(database) if database.system_id == control.sysid => {
                self.request(&["repo-ls", &database.archive(&self.stanza)], TRANSFER_LIMIT).await?
            }
            Some(database) if database.is_of(control.major()) => {
                return Err(Error::OtherCluster(format!("system identifier {}", database.system_id)));
            }
            known => {
                let command = if known.is_some() { "stanza-upgrade" } else { "stanza-create" };
                self.request(&[command, "--no-online"], REQUEST_LIMIT).await?;
                String::new()
            }
        };
        for name in timelines.into_iter().rev().take(HISTORIES_MAX).map(history::file_name) {
            // Two writers of one file would share its temporary name, so the archiver's are left to it.
            let is_queued = pgdata.join(format!("pg_wal/archive_status/{name}.ready")).exists();
            if !is_queued && !archived.lines().any(|line| line == name) {
                let path = pgdata.join("pg_wal").join(name).display().to_string();
                self.request(&["archive-push", &path], REQUEST_LIMIT).await?;
            }
        }
        Ok(())
    }

    /// Takes a full or differential backup of the local primary, annotated with `run`. A differential one is
    /// based on the newest full backup, which the caller must know to be usable.
    ///
    /// # Errors
    /// `Failed`, `Postgres`.
    pub async fn backup(
        &self,
        node: &NodeDir,
        port: u16,
        full: bool,
        run: u64,
        report: Report<'_>,
    ) -> Result<()> {
        let user = SqlConnection::connect(node, port)
            .await?
            .value("name its superuser", "SELECT session_user")
            .await?;
        let mut command = self.command(&["backup", if full { "--type=full" } else { "--type=diff" }]);
        command.env("PGOPTIONS", sql::options(node)).args([
            format!("--annotation={RUN_ANNOTATION}={run}"),
            format!("--pg1-socket-path={}", node.sockets().display()),
            format!("--pg1-port={port}"),
            format!("--pg1-user={user}"),
        ]);
        copy("backup", command, report).await
    }

    /// Removes what is older than the newest `keep_full` usable full backups. `coverage` must be current.
    ///
    /// # Errors
    /// `Failed`. The next expiry continues the work.
    pub async fn expire(&self, coverage: &Coverage, keep_full: u32) -> Result<()> {
        let Some(count) = coverage.retention_full(keep_full) else { return Ok(()) };
        let command = self.command(&["expire", &format!("--repo1-retention-full={count}")]);
        process::output(command, TRANSFER_LIMIT * 6)
            .await
            .map(drop)
            .map_err(|why| Error::Failed("expire", why))
    }
}
