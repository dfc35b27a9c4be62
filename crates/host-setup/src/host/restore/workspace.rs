//! Manages the files and the server of one restore, and advances it from stage to stage.
//!
//! The data goes into the staging directory that `initdb` and clones also use. Everything else is in the
//! subdirectory `restore`, which is locked while a process works on it.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use backup::{Purpose, Recovery, Report};
use cluster::Settings;
use host_config::RestoreSection;
use os::{RunAs, durable};
use postgres::blocking::off_loop;
use postgres::command::watched::progress;
use postgres::layout::{is_vacant, remove_tree};
use postgres::{NodeDir, Programs, Secrets, Volumes, sql};
use wal::control_file::{ControlFile, DbState};

use super::record::{NewHost, Record, Stage, Summary};
use super::reset;
use super::source::{self, Source, TABLESPACES};
use crate::host::{HostError, RESTORE_RECORD, restore_in_progress};

const DIRECTORY: &str = "restore";

pub(crate) struct Workspace {
    pub record: Record,
    home: NodeDir,
    owner: RunAs,
    server: Recovery,
    _lock: File,
}

impl Workspace {
    /// The restore that an earlier process left in `data_dir`.
    pub fn open(data_dir: &Path) -> Result<Option<Self>, HostError> {
        match fs::metadata(data_dir.join(RESTORE_RECORD)) {
            Ok(_) => {}
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(os::Error::file("read", data_dir.join(DIRECTORY))(e).into()),
        }
        let (lock, record) = (lock(data_dir)?, Record::load(data_dir)?);
        // Canceling needs no binaries, and `attach` reports missing ones.
        let programs = Programs::find(&record.pg_bin).unwrap_or_else(|_| Programs::none());
        Self::new(data_dir, record, &programs, lock).map(Some)
    }

    /// Restores the files and replays WAL to the target.
    pub async fn recover(
        data_dir: &Path,
        source: Source,
        pause: bool,
        host: Option<NewHost>,
        report: Report<'_>,
    ) -> Result<Self, HostError> {
        let record = Record {
            source: source.section.clone(),
            pause,
            is_resumable: true,
            host,
            pg_bin: source.pg_bin.clone(),
            created_directory: !data_dir.exists(),
            summary: source.summary(),
            ..Record::default()
        };
        let mut work = Self::create(data_dir, record, &source.programs)?;
        let result = work.replay(Some(source), report).await;
        work.conclude(result).await
    }

    /// Continues a restore that has not reached its target. `section` may name other credentials than before.
    pub async fn resume(mut self, section: RestoreSection, report: Report<'_>) -> Result<Self, HostError> {
        if self.record.stage != Stage::Started {
            return Ok(self);
        }
        self.record.source = section;
        let source = if self.server.suspend().await? {
            None
        } else {
            Some(Source::resume(&self.record, self.home.dir(), report).await?)
        };
        let result = self.replay(source, report).await;
        self.conclude(result).await
    }

    /// After a failure, removes what was written unless the restore can continue.
    async fn conclude(mut self, result: Result<(), HostError>) -> Result<Self, HostError> {
        let Err(why) = result else { return Ok(self) };
        let why = match why {
            HostError::Backup(why) if why.is_temporary() => {
                self.server.suspend().await?;
                return Err(HostError::Restore(format!(
                    "{why}. The restored files were kept: repeat the command to continue, or remove them with --cancel"
                )));
            }
            other => other,
        };
        match self.discard().await {
            Ok(()) => Err(why),
            Err(second) => {
                Err(HostError::Restore(format!("{why}. Its files could not be removed: {second}")))
            }
        }
    }

    pub fn remember(&mut self, host: Option<NewHost>) -> os::Result<()> {
        self.record.host = host.or(self.record.host.take());
        self.record.save(self.home.dir())
    }

    /// Starts the server again if it has stopped, and returns the directory of its socket.
    pub async fn attach(&mut self, report: Report<'_>) -> Result<PathBuf, HostError> {
        Programs::find(&self.record.pg_bin)?;
        self.server.reach_target(report).await?;
        Ok(self.server.sockets())
    }

    /// Turns the recovered server into the stopped database of a new cluster. May be repeated.
    pub async fn finish(&mut self, report: Report<'_>) -> Result<(), HostError> {
        if self.record.stage == Stage::Recovered {
            self.attach(report).await?;
            report(progress("reset", None, "resetting roles and replication settings"));
            let secrets = Secrets::generate()?;
            durable::make_dir(&self.path("secrets"), 0o700, self.owner)?;
            secrets.store(&self.path("secrets"), self.owner)?;
            self.record.summary.notices.extend(self.server.reset_catalogs(&secrets, true).await?);
            if self.record.source.disable_jobs {
                let connection = self.server.connect(sql::DATABASE).await?;
                self.record
                    .summary
                    .notices
                    .extend(reset::deactivate_cron_jobs(&self.server, &connection).await?);
            }
            self.advance(Stage::Reset)?;
        }
        if self.record.stage == Stage::Reset {
            let staging = self.home.pgdata_new();
            if !ControlFile::read(&staging).is_ok_and(|control| control.state == DbState::ShutDown) {
                self.attach(report).await?;
            }
            self.server.stop().await?;
            self.record.summary.notices.extend(reset::files(
                &staging,
                self.owner,
                self.record.source.disable_jobs,
            )?);
            let settings = serde_json::to_vec(&reset::settings(&staging, self.record.source.disable_jobs)?)
                .expect("settings have only plain values");
            durable::replace(&self.path("settings.json"), &settings, self.owner)?;
        }
        Ok(())
    }

    /// The passwords that [`Self::finish`] gave to the roles.
    pub fn secrets(&self) -> Result<Secrets, HostError> {
        let dir = self.path("secrets");
        Ok(Secrets::load(&dir)?.ok_or_else(|| os::Error::file("read", &dir)(ErrorKind::NotFound.into()))?)
    }

    /// The settings that [`Self::finish`] carried over.
    pub fn settings(&self) -> os::Result<Settings> {
        let path = self.path("settings.json");
        serde_json::from_str(&durable::text_if_exists(&path)?)
            .map_err(|e| os::Error::file("read", &path)(e.into()))
    }

    pub fn staging(&self) -> PathBuf {
        self.home.pgdata_new()
    }

    /// Makes the finished copy the member's data directory. May be repeated.
    pub async fn install(&mut self) -> Result<(), HostError> {
        let (pgdata, staging) = (self.home.pgdata(), self.staging());
        let volumes = Volumes::of(&self.home, self.owner)?;
        self.advance(Stage::Installing)?;
        let installed = off_loop(move || {
            volumes.resume()?;
            if staging.join("PG_VERSION").exists() {
                if !is_vacant(&pgdata) {
                    return Err(postgres::Error::DirectoryExists(pgdata));
                }
                volumes.relocate_wal()?;
                volumes.install()?;
            }
            ControlFile::read(&pgdata)?;
            Ok(())
        });
        Ok(installed.await?)
    }

    /// Removes everything but the data. The record goes last, so that an interrupted removal is found again.
    pub fn close(self) -> Result<Summary, HostError> {
        for name in ["pgbackrest", "secrets"] {
            remove_tree(&self.path(name))?;
        }
        durable::remove(&self.path("settings.json"))?;
        durable::remove(&self.home.dir().join(RESTORE_RECORD))?;
        // The directory stays if the operator has put a dump there.
        let _ = fs::remove_dir(self.path(""));
        Ok(self.record.summary)
    }

    /// Stops the server, and removes what the restore wrote.
    pub async fn discard(mut self) -> Result<(), HostError> {
        let data_dir = self.home.dir().to_owned();
        if self.record.stage == Stage::Installing || data_dir.join("bootstrap").exists() {
            return Err(HostError::Restore(format!(
                "TAN1056: the restore in '{}' is already being installed and cannot be canceled. Complete it with \
                 --resume, or start the host if it is declared",
                data_dir.display()
            )));
        }
        self.server.discard().await?;
        // Record that the restore cannot be resumed, because its files are about to be deleted. Removing the
        // server's log has freed disk space for this write.
        self.record.is_resumable = false;
        let was_started = self.record.stage == Stage::Started;
        // A full disk must not prevent the removal, so ignore a failed write if the stage is already
        // `Started`. That is safe, because a restore resumed from that stage compares every file with the
        // backup.
        self.advance(Stage::Started).or_else(|why| if was_started { Ok(()) } else { Err(why) })?;
        let (volumes, owner) = (Volumes::of(&self.home, self.owner)?, self.owner);
        let (tablespaces, own) = (self.record.summary.tablespaces.clone(), data_dir.join(TABLESPACES));
        off_loop(move || {
            volumes.clear_staging()?;
            owner.with_file_permissions(|| {
                tablespaces.values().try_for_each(|dir| clear_tablespace(dir, &own))
            })
        })
        .await?;
        let created_directory = self.record.created_directory;
        self.close()?;
        if created_directory {
            let _ = fs::remove_dir(data_dir);
        }
        Ok(())
    }

    fn create(data_dir: &Path, record: Record, programs: &Programs) -> Result<Self, HostError> {
        let owner = RunAs::for_server()?;
        durable::make_dir(data_dir, 0o755, owner)?;
        Volumes::of(&source::node_dir(data_dir)?, owner)?;
        durable::make_dir(&data_dir.join(DIRECTORY), 0o700, owner)?;
        let lock = lock(data_dir)?;
        // Check again under the lock that the directory is unused, in case another restore has run in the
        // meantime.
        if Record::exists(data_dir) || !is_vacant(&data_dir.join("pgdata")) {
            return Err(restore_in_progress(data_dir));
        }
        record.save(data_dir)?;
        durable::sync_dir(data_dir)?;
        Self::new(data_dir, record, programs, lock)
    }

    fn new(data_dir: &Path, record: Record, programs: &Programs, lock: File) -> Result<Self, HostError> {
        let (home, owner) = (source::node_dir(data_dir)?, RunAs::for_server()?);
        let server =
            Recovery::new(data_dir.join(DIRECTORY).join("server"), home.pgdata_new(), programs, owner);
        Ok(Self { record, home, owner, server, _lock: lock })
    }

    /// Restores the files of `source` and replays WAL to the target. Without a `source`, the files are in
    /// place and recovery continues.
    async fn replay(&mut self, source: Option<Source>, report: Report<'_>) -> Result<(), HostError> {
        let (staging, own) = (self.staging(), self.home.dir().join(TABLESPACES));
        let tool = source::pgbackrest(
            &self.record.source,
            self.path("pgbackrest"),
            &self.record.summary.stanza,
            &staging,
        )?;
        if let Some(Source { plan, tablespaces, .. }) = source {
            if tablespaces.iter().any(|space| space.destination.starts_with(&own)) {
                durable::make_dir(&own, 0o700, self.owner)?;
            }
            report(progress("restore", None, &format!("reading backup {}", plan.backup.label)));
            tool.restore(&plan, &staging, &tablespaces, report).await?;
            self.record.summary.timeline = plan.timeline.0;
            self.server
                .prepare(&tool, &plan, if self.record.pause { Purpose::Pause } else { Purpose::Restore })
                .await?;
        }
        let reached = self.server.reach_target(report).await?;
        self.record.summary.lsn = Some(reached.lsn.to_string());
        self.record.summary.last_commit = reached.last_commit;
        self.record.summary.notices = reached.notices;
        Ok(self.advance(Stage::Recovered)?)
    }

    fn advance(&mut self, stage: Stage) -> os::Result<()> {
        self.record.stage = stage;
        self.record.save(self.home.dir())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.dir().join(DIRECTORY).join(name)
    }
}

fn lock(data_dir: &Path) -> Result<File, HostError> {
    let dir = data_dir.join(DIRECTORY);
    let file = File::open(&dir).map_err(os::Error::file("open", &dir))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(why)) => Err(os::Error::file("lock", &dir)(why).into()),
        Err(TryLockError::WouldBlock) => Err(HostError::Restore(format!(
            "TAN1056: another process is restoring into '{}'. Wait for it to end, or stop it",
            data_dir.display()
        ))),
    }
}

/// Deletes the restored files from tablespace directory `dir`, which was empty when the restore began. `dir`
/// itself is removed only if it is inside the member's default tablespace directory, `own`.
fn clear_tablespace(dir: &Path, own: &Path) -> postgres::Result<()> {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(b"PG_") {
            remove_tree(&entry.path())?;
        }
    }
    if dir.starts_with(own) {
        let _ = fs::remove_dir(dir).and_then(|()| fs::remove_dir(own));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn restore_cannot_be_discarded_once_installation_begins() {
        for (stage, stays) in [(Stage::Started, false), (Stage::Recovered, false), (Stage::Installing, true)]
        {
            let top = tempfile::tempdir_in("/var/tmp").unwrap();
            let (dir, mut record) = (top.path(), Record { stage, ..Record::default() });
            record.summary.tablespaces.insert("fast".into(), dir.join("tablespaces/7"));
            let work = Workspace::create(dir, record, &Programs::none()).unwrap();
            for name in ["pgdata.new", "tablespaces", "tablespaces/7", "tablespaces/7/PG_15_1"] {
                durable::make_dir(&dir.join(name), 0o700, work.owner).unwrap();
            }
            fs::write(dir.join("orders.sql"), "").unwrap();
            assert!(Workspace::open(dir).is_err_and(|why| why.to_string().starts_with("TAN1056")));
            assert_eq!(work.discard().await.is_err(), stays);
            assert_eq!(
                ["pgdata.new", "tablespaces", "restore"].map(|name| dir.join(name).exists()),
                [stays; 3]
            );
            assert!(dir.join("orders.sql").exists());
        }
    }
}
