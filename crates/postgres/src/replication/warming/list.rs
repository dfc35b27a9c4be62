//! Lists the pages that the local server uses most.
//!
//! The library of `pg_buffercache` is called through a temporary function, in a transaction that never commits. The
//! list goes to an unnamed file, so that the transaction need not last while standbys read, and the agent stays small.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use guard::cgroup::memory::Spare;
use os::sync::Mutex;
use rustix::fs::statvfs;
use tokio::runtime::Handle;
use tokio_postgres::SimpleQueryRow;

use super::{BATCH_GROUPS_MAX, PageGroup, statistics};
use crate::blocking::off_loop;
use crate::config::capacity::spare_memory_bytes;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::{ANSWER_LIMIT, read};

const WHAT: &str = "list its shared buffers";
/// Returns no row if `pg_buffercache` is not installed on this host, or the server cannot create a function.
const BUFFERS: &str = "SELECT setting FROM pg_settings, pg_available_extensions e
    WHERE pg_settings.name = 'shared_buffers' AND e.name = 'pg_buffercache' AND NOT pg_is_in_recovery()";
/// Twice the memory that the module allocates for each buffer.
const BYTES_PER_BUFFER: u64 = 64;
/// Hashing spares the server a sort of all buffers. Before PostgreSQL 13, a hash table could exceed `work_mem`
/// without limit, so those versions sort.
const CHOOSE_PLAN: &str = "SELECT set_config('enable_hashagg', can_spill::text, false),
        set_config('enable_sort', (NOT can_spill)::text, false)
    FROM (SELECT current_setting('server_version_num')::int >= 130000 AS can_spill) server";
/// Returns a row for each `PageGroup` of 128 pages, the most used groups first. Groups of one database stay
/// together where possible, because the standby connects to each. The function is called in a select list, because
/// the server would copy its rows to a temporary file if it were in `FROM`.
const DECLARE: &str = "CREATE FUNCTION pg_temp.buffers()
        RETURNS TABLE (id int4, file oid, tablespace oid, database oid, fork int2, page int8, dirty bool, uses int2)
        LANGUAGE c AS 'pg_buffercache', 'pg_buffercache_pages';
    DECLARE hot NO SCROLL CURSOR FOR
    SELECT database, tablespace, file, page / 128 * 128 AS start,
        coalesce(bit_or(1::int8 << (page & 63)::int) FILTER (WHERE page & 64 = 0), 0) AS low,
        coalesce(bit_or(1::int8 << (page & 63)::int) FILTER (WHERE page & 64 <> 0), 0) AS high
    FROM (SELECT (buffer).* FROM (SELECT pg_temp.buffers() AS buffer) records) buffers
    WHERE fork = 0 AND database <> 0
    GROUP BY database, tablespace, file, start
    ORDER BY round(avg(uses)) DESC, database, tablespace, file, start";
const FETCH: &str = "FETCH 256 FROM hot";
/// The server's temporary files for the list may take this fraction of the free space.
const FREE_SPACE_DIVISOR: u64 = 10;

/// A list of pages, the most used first.
pub struct HotPages {
    /// Has one `PageGroup` in JSON on each line. Only `drop` takes it away.
    file: Option<Arc<Mutex<BufReader<File>>>>,
    directory: PathBuf,
    returned_bytes: u64,
    total_bytes: u64,
}

impl HotPages {
    /// Lists the shared buffers, or estimates their contents if that is not possible. The server gives up on each
    /// statement after `limit`.
    pub async fn list(pg: &Instance, limit: Duration) -> Result<Self> {
        match Self::from_buffers(pg, limit).await {
            Ok(Some(pages)) => return Ok(pages),
            Ok(None) => {}
            Err(why @ Error::Sql { .. }) => {
                tracing::info!(%why, "estimating the cached pages from statistics")
            }
            Err(why) => return Err(why),
        }
        Self::from_groups(pg.site.dir.dir(), statistics::estimate(pg).await?).await
    }

    pub(super) async fn from_groups(
        directory: &Path,
        groups: impl Iterator<Item = PageGroup>,
    ) -> Result<Self> {
        let (mut pages, mut groups) = (Self::empty(directory).await?, groups.peekable());
        while groups.peek().is_some() {
            pages.append(groups.by_ref().take(BATCH_GROUPS_MAX).collect()).await?;
        }
        pages.rewind().await?;
        Ok(pages)
    }

    /// Returns `None` if `pg_buffercache` is not installed, or the host lacks the memory for it.
    async fn from_buffers(pg: &Instance, limit: Duration) -> Result<Option<Self>> {
        let (sql, pgdata) = (pg.sql().await?, pg.site.dir.pgdata());
        let buffers = sql.column(WHAT, BUFFERS).await?.pop().and_then(|count| count.parse::<u64>().ok());
        let (volume, spare_bytes) = off_loop(move || {
            let volume = statvfs(&pgdata).map_err(|e| Error::file("examine", &pgdata)(e.into()))?;
            Ok((volume, spare_memory_bytes(Spare::FreeOrInactive)))
        })
        .await?;
        if buffers.is_none_or(|buffers| buffers * BYTES_PER_BUFFER > spare_bytes) {
            return Ok(None);
        }
        let free_kb = volume.f_bavail.saturating_mul(volume.f_frsize) >> 10;
        let begin = format!(
            "SET statement_timeout = {limit}; SET idle_in_transaction_session_timeout = {limit};
            SET work_mem = '16MB'; SET temp_tablespaces = ''; SET temp_file_limit = {};
            {CHOOSE_PLAN}; BEGIN; {DECLARE}",
            i32::try_from(free_kb / FREE_SPACE_DIVISOR).unwrap_or(i32::MAX),
            limit = limit.as_millis()
        );
        let mut pages = Self::empty(pg.site.dir.dir()).await?;
        sql.rows(WHAT, &begin).await?;
        loop {
            let rows = sql.rows_within(WHAT, FETCH, limit + ANSWER_LIMIT).await?;
            if rows.is_empty() {
                sql.rows(WHAT, "ROLLBACK").await?;
                pages.rewind().await?;
                return Ok(Some(pages));
            }
            let groups: Option<_> = rows.iter().map(parse_group).collect();
            pages.append(groups.ok_or_else(|| Error::BadAnswer("invalid list of pages".into()))?).await?;
        }
    }

    async fn empty(directory: &Path) -> Result<Self> {
        let directory = directory.to_path_buf();
        off_loop(move || {
            let file =
                tempfile::tempfile_in(&directory).map_err(Error::file("create a file in", &directory))?;
            let file = Some(Arc::new(Mutex::new(BufReader::new(file))));
            Ok(Self { file, directory, returned_bytes: 0, total_bytes: 0 })
        })
        .await
    }

    async fn append(&mut self, groups: Vec<PageGroup>) -> Result<()> {
        self.total_bytes += groups.iter().map(PageGroup::bytes).sum::<u64>();
        self.with_file(move |file| {
            groups.iter().try_for_each(|group| {
                file.get_mut().write_all((serde_json::to_string(group)? + "\n").as_bytes())
            })
        })
        .await
    }

    /// Makes the next batch begin with the first page.
    pub async fn rewind(&mut self) -> Result<()> {
        self.returned_bytes = 0;
        self.with_file(BufReader::rewind).await
    }

    /// Returns an empty batch after the last page.
    pub async fn next_batch(&mut self, groups: usize) -> Result<Vec<PageGroup>> {
        self.next_batch_by_cost(groups as u64, |_| 1).await
    }

    /// Takes groups until their total cost reaches `budget`.
    pub(super) async fn next_batch_by_cost(
        &mut self,
        mut budget: u64,
        cost: fn(&PageGroup) -> u64,
    ) -> Result<Vec<PageGroup>> {
        let read = self.with_file(move |file| {
            let (mut lines, mut batch) = (file.lines(), Vec::new());
            while budget > 0
                && let Some(line) = lines.next()
            {
                let group = serde_json::from_str(&line?)?;
                budget = budget.saturating_sub(cost(&group));
                batch.push(group);
            }
            Ok(batch)
        });
        let batch = read.await?;
        self.returned_bytes += batch.iter().map(PageGroup::bytes).sum::<u64>();
        Ok(batch)
    }

    #[must_use]
    pub fn returned_bytes(&self) -> u64 {
        self.returned_bytes
    }

    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    async fn with_file<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut BufReader<File>) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (file, directory) =
            (self.file.clone().expect("the list has not been dropped"), self.directory.clone());
        off_loop(move || work(&mut file.lock()).map_err(Error::file("keep a list of pages in", directory)))
            .await
    }
}

impl Drop for HotPages {
    /// Closing the file deletes it, which blocks if the disk hangs.
    fn drop(&mut self) {
        if let (Ok(runtime), Some(file)) = (Handle::try_current(), self.file.take()) {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

fn parse_group(row: &SimpleQueryRow) -> Option<PageGroup> {
    Some(PageGroup {
        database: read(row, "database")?,
        tablespace: read(row, "tablespace")?,
        file: read(row, "file")?,
        start: read(row, "start")?,
        bitmap: [read(row, "low")?, read(row, "high")?].map(i64::cast_unsigned),
    })
}

/// How many times a shared buffer has received another page. While this stays the same, so do the cached pages.
pub async fn buffer_allocations(pg: &Instance) -> Result<u64> {
    let query = "SELECT buffers_alloc FROM pg_stat_bgwriter";
    let count = pg.sql().await?.value("count its buffer allocations", query).await?;
    count.parse().map_err(|_| Error::BadAnswer("invalid number of buffer allocations".into()))
}
