//! Has a new leader archive what a promotion would leave out. A restore stops at either gap, silently:
//!
//! - Segments that the old leader had not archived when it ended. A standby takes all that it
//!   streams for archived.
//! - History files of the timelines that elections skip. Say a backup is of timeline 2 and the
//!   leader on 4: PostgreSQL asks for the history of 3, and without it takes 2 for the latest.
//!
//! Never writes to the archive: it marks files as ready, and the server's own archiver does the rest.

use cluster::Timeline;

use super::Means;
use super::archive::file_name;
use crate::control_file::ControlFile;
use crate::durable;
use crate::error::Result;
use crate::history;
use crate::perform::Hands;

/// With so many files in a row in the archive, older ones are too. One would not do: some tools
/// archive several at a time.
const FOUND_IN_A_ROW: u32 = 16;
/// Where a file goes that is only fetched to see that it is there.
const PROBED: &str = "pg_wal/tanist.probed";

impl Hands {
    /// For the leader that has opened `timeline`. May be repeated.
    ///
    /// # Errors
    /// `File`, `Sql` and its kin.
    pub async fn close_archive_gaps(&self, timeline: Timeline, replica: &Means) -> Result<()> {
        if self.sql().await?.value("show its archive_mode", "SHOW archive_mode").await? == "off" {
            return Ok(());
        }
        let pgdata = self.site.dir.pgdata();
        let pg_wal = pgdata.join("pg_wal");
        if !replica.has_archive() {
            // Many an archive_command fails for ever on a file that is there already. Only of this
            // one it is known that it is not: no other election has that number below its own.
            let name = history::file_name(Timeline(timeline.0.saturating_sub(1)));
            let done = pg_wal.join(format!("archive_status/{name}.done")).exists();
            return if done { Ok(()) } else { self.mark_ready(&name) };
        }
        let (form, lineage) = (ControlFile::read(&pgdata)?.form()?, history::lineage(&pg_wal, timeline)?);
        let switch = lineage.ancestors.last().map_or(0, |parent| form.segment_of(parent.end.0));
        let segments = (0..switch).rev().map(|number| file_name(&lineage, &form, number));
        self.offer(segments.take_while(|name| pg_wal.join(name).exists()).collect(), replica).await?;
        let older = history::list(&pg_wal)?.into_iter().rev().filter(|t| *t < timeline);
        self.offer(older.map(history::file_name).collect(), replica).await
    }

    /// Marks those of `names`, newest first, that the archive does not give.
    async fn offer(&self, names: Vec<String>, replica: &Means) -> Result<()> {
        let (pgdata, mut found) = (self.site.dir.pgdata(), 0);
        for name in names {
            if let Ok(path) = self.fetch(replica, &pgdata, &name, PROBED).await {
                durable::remove(&path)?;
                found += 1;
            } else {
                self.mark_ready(&name)?;
                found = 0;
            }
            if found == FOUND_IN_A_ROW {
                break;
            }
        }
        Ok(())
    }

    fn mark_ready(&self, name: &str) -> Result<()> {
        let pg_wal = self.site.dir.pgdata().join("pg_wal");
        if !pg_wal.join(name).exists() {
            return Ok(());
        }
        tracing::info!("the archive lacks {name}, which this server archives now");
        // In this order: the archiver may rename the one to the other at any moment.
        durable::remove(&pg_wal.join(format!("archive_status/{name}.done")))?;
        durable::replace(&pg_wal.join(format!("archive_status/{name}.ready")), b"", self.site.run_as)
    }
}
