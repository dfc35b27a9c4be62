//! What the primary writes to the repository: the stanza and backups.

use std::path::{Path, PathBuf};

use failover::backup::BackupStep;
use futures_util::{StreamExt as _, stream};
use postgres::NodeDir;
use postgres::blocking::off_loop;
use postgres::sql::{self, SqlConnection};
use wal::control_file::ControlFile;
use wal::history;

use crate::catalog::RUN_ANNOTATION;
use crate::error::{Error, Result};
use crate::pgbackrest::{Pgbackrest, Report, copy};
use crate::process::TRANSFER_LIMIT;

/// Only the newest history files matter, because each one lists all its ancestors.
const HISTORIES_MAX: usize = 16;
const UPLOADS_MAX: usize = 4;
const FAILURES_MAX: usize = 16;

/// What a backup does with the files of an interrupted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupted {
    Discard,
    /// Keeps the files whose checksums still match. Nothing else may be writing to that backup.
    Resume,
}

impl Pgbackrest {
    /// Creates the stanza, or upgrades it after a major upgrade, and archives the history files that predate
    /// archiving. `archive_command` fails until the primary has done this. May be repeated. If the cluster
    /// `has_backups`, an empty repository is more likely a missing mount, and nothing is created.
    pub async fn prepare(&self, pgdata: &Path, has_backups: bool) -> Result<()> {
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
            None if has_backups => return Err(Error::StanzaMissing(self.stanza.clone())),
            None => self.create_stanza().await.map(|()| String::new())?,
            Some(_) => self.upgrade_stanza().await.map(|()| String::new())?,
        };
        for name in timelines.into_iter().rev().take(HISTORIES_MAX).map(history::file_name) {
            // Skip files queued for the archiver: two uploads of one file would share a temporary name.
            let is_queued = pgdata.join(format!("pg_wal/archive_status/{name}.ready")).exists();
            if !is_queued && !archived.lines().any(|line| line == name) {
                self.push(&pgdata.join("pg_wal").join(name)).await?;
            }
        }
        Ok(())
    }

    /// Takes the backup that `step` asks for from the local primary, and annotates it with `run`.
    pub async fn backup(
        &self,
        node: &NodeDir,
        port: u16,
        step: BackupStep<'_>,
        run: u64,
        interrupted: Interrupted,
        report: Report<'_>,
    ) -> Result<()> {
        const LINE_BREAK: &str = "SELECT coalesce(min(name), '') FROM (SELECT datname::text FROM pg_database \
             UNION SELECT spcname::text FROM pg_tablespace) names(name) WHERE strpos(name, chr(10)) > 0";
        let connection = SqlConnection::connect(node, port).await?;
        let user = connection.value("name its superuser", "SELECT session_user").await?;
        let name = connection.value("list its databases", LINE_BREAK).await?;
        drop(connection);
        if !name.is_empty() {
            return Err(Error::DatabaseName(name));
        }
        let kind = match step {
            BackupStep::Record(_) => return Ok(()),
            BackupStep::Full => "--type=full",
            BackupStep::Differential => "--type=diff",
            BackupStep::Incremental => "--type=incr",
        };
        let mut command = self.command(&["backup", kind]);
        command.env("PGOPTIONS", sql::options(node)).args([
            format!("--annotation={RUN_ANNOTATION}={run}"),
            format!("--pg1-socket-path={}", node.sockets().display()),
            format!("--pg1-port={port}"),
            format!("--pg1-user={user}"),
        ]);
        if interrupted == Interrupted::Resume {
            // The modification times on another member say nothing about the contents.
            command.args(["--resume", "--delta"]);
        }
        copy("backup", command, report).await
    }

    /// Archives segments in parallel, and passes each result through `conclude`. They must belong to the stanza's
    /// current version, even if the data directory has been upgraded.
    pub async fn push_all(
        &self,
        segments: &[PathBuf],
        conclude: &(dyn Fn(&Path, Result<()>) -> Result<()> + Sync),
    ) -> Result<()> {
        let uploads: Vec<_> = segments
            .iter()
            .map(|file| async move {
                let path = file.to_string_lossy();
                let args = [
                    "archive-push",
                    "--no-archive-async",
                    "--reset-pg1-path",
                    "--archive-header-check",
                    &path,
                ];
                conclude(file, self.request(&args, TRANSFER_LIMIT).await.map(drop))
            })
            .collect();
        // Continue past a few rejected segments, but give up early if the repository is down.
        let failures = stream::iter(uploads)
            .buffer_unordered(UPLOADS_MAX)
            .filter_map(|result| std::future::ready(result.err()));
        failures.take(FAILURES_MAX).collect::<Vec<_>>().await.pop().map_or(Ok(()), Err)
    }

    /// Archives a WAL file that is not in the queue of PostgreSQL's archiver.
    pub async fn push(&self, file: &Path) -> Result<()> {
        self.request(&["archive-push", "--no-archive-async", &file.to_string_lossy()], TRANSFER_LIMIT)
            .await
            .map(drop)
    }
}
