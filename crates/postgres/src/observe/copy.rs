//! Reads the local copy of the database for a comparison with the other members.

mod catalog;
mod disk;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster::Lsn;
use verify::commit_status::Finished;
use verify::compare::Reading;
use verify::files::{Directory, Extent, FileId};
use wal::commits::remove_truncated;
use wal::control_file::ControlFile;

pub use self::catalog::{Lock, identify, resolve};
pub use self::disk::DataFiles;
use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::instance::{Instance, poll_since};
use crate::sql::read;

const REPLAY_LIMIT: Duration = Duration::from_secs(10);
const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
    ELSE pg_current_wal_flush_lsn() END";
/// A shutdown checkpoint has no oldest active transaction, and does not say which ones are prepared.
const FINISHED: &str = "SELECT oldest_active_xid AS until, \
    (SELECT datfrozenxid FROM pg_database WHERE datconnlimit <> -2 ORDER BY age(datfrozenxid) DESC LIMIT 1) AS oldest \
    FROM pg_control_checkpoint()";

impl Instance {
    /// The end of the WAL that the data files may reflect.
    pub(crate) async fn data_position(&self) -> Result<Lsn> {
        let lsn = self.shared_sql().await?.value("report its WAL position", POSITION).await?;
        lsn.parse().map_err(|_| Error::BadAnswer(format!("invalid LSN '{lsn}'")))
    }

    /// Makes the primary flush its WAL, including any asynchronous commits, and returns the position.
    pub async fn flush_wal(&self) -> Result<Lsn> {
        let _committing = self.own_commits.read().await;
        self.sql().await?.rows("flush its WAL", "SELECT pg_logical_emit_message(true, 'tanist', '')").await?;
        self.data_position().await
    }

    /// Runs a checkpoint on the primary, and returns its position.
    pub async fn checkpoint_position(&self) -> Result<Lsn> {
        self.checkpoint().await?;
        Ok(ControlFile::read(&self.site.dir.pgdata())?.checkpoint)
    }

    /// The transactions whose outcome is on disk; `None` until the first online checkpoint.
    pub async fn finished_transactions(&self) -> Result<Option<Finished>> {
        let rows = self.shared_sql().await?.rows("report its last checkpoint", FINISHED).await?;
        let finished = rows
            .first()
            .and_then(|row| Some(Finished { from: read(row, "oldest")?, until: read(row, "until")? }));
        Ok(finished.filter(|finished| finished.until != 0))
    }

    /// Reads pages from disk. A standby first waits briefly until it has replayed `after`, unless it is known to be
    /// `behind` by some time.
    pub async fn read_pages(
        &self,
        (directory, extents): (Directory, Vec<Extent>),
        finished: Finished,
        after: Option<Lsn>,
        behind: Option<Duration>,
    ) -> Result<Reading> {
        let mut is_behind = behind.is_some();
        if let Some(needed) = after.filter(|_| !is_behind) {
            let began = Instant::now();
            while self.data_position().await? < needed && !is_behind {
                is_behind = began.elapsed() > REPLAY_LIMIT;
                poll_since(began).await;
            }
        }
        let pgdata = self.site.dir.pgdata();
        off_loop(move || {
            let files = DataFiles::open(&pgdata)?;
            let pages = files.read(&directory, &extents, finished)?;
            Ok(Reading {
                pages,
                redo: files.redo.0,
                is_behind,
                is_young: files.is_young(behind.unwrap_or_default()),
                is_discredited: false,
            })
        })
        .await
    }

    /// On the primary, names a relation that has lost pages for a reason that its WAL from `since` on does not show.
    /// `short` has the files that are longer on another member, with their sizes here.
    pub async fn unexplained_loss(
        &self,
        directory: &Directory,
        short: &[(FileId, Option<u32>)],
        since: Lsn,
    ) -> Result<Option<String>> {
        let numbers: Vec<u32> = short.iter().map(|(file, _)| file.number).collect();
        let relations = identify(self, directory, &numbers, Lock::None).await?;
        let key = |number: u32| [directory.tablespace(), directory.database().unwrap_or(0), number];
        let (pgdata, lineage, range) =
            (self.site.dir.pgdata(), self.lineage(), (since, self.data_position().await?));
        let segment_pages = u64::from(ControlFile::read(&pgdata)?.segment_blocks);
        let pages = |file: &FileId, size: &Option<u32>| {
            u64::from(file.segment) * segment_pages + u64::from(size.unwrap_or(0))
        };
        // A relation ends in its first short file.
        let known = short.iter().rev().filter(|(file, _)| relations.contains_key(&file.number));
        let mut unexplained: BTreeMap<_, _> =
            known.map(|(file, size)| (key(file.number), pages(file, size))).collect();
        let (has_all_wal, unexplained) = off_loop(move || {
            Ok((remove_truncated(&pgdata, &lineage, range, &mut unexplained).is_some(), unexplained))
        })
        .await?;
        if !has_all_wal {
            tracing::info!(
                "the WAL since {since} cannot be searched for truncations; using the sizes in pg_class"
            );
        }
        for (file, size) in short {
            let Some(relation) = relations.get(&file.number) else { continue };
            // VACUUM lowers the size in the catalog when it truncates a table.
            let is_unexplained = unexplained
                .get(&key(file.number))
                .is_some_and(|pages| has_all_wal || relation.pages > *pages);
            if is_unexplained || size.is_none() && file.segment == 0 {
                return Ok(Some(format!("{} (file {})", relation.name, directory.path(*file))));
            }
        }
        Ok(None)
    }
}
