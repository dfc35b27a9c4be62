//! Loads the pages that a primary has in its shared buffers on a standby. Replay loads only pages that are written.
//!
//! Neither side needs an extension to be installed in a database. The primary calls the library of `pg_buffercache`
//! through a temporary function, in a transaction that never commits. A standby cannot create such a function for
//! `pg_prewarm`. It reads all pages into the operating system's cache, and those of tables into its shared buffers
//! with TID scans.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use itertools::Itertools as _;
use rustix::fs::{Advice, fadvise};
use serde::{Deserialize, Serialize};

use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::{major_of, version_directory};
use crate::sql::{SqlConnection, read, text};

const PAGE_BYTES: u64 = 8192;
const SEGMENT_PAGES: u32 = 131_072;
/// The kernel may ignore the rest of a longer request to read ahead.
const READ_PAGES_MAX: usize = 16;
const DEFAULT_TABLESPACE: u32 = 1663;
/// Relations with lower file numbers are system catalogs, most of which every backend reads anyway.
const FIRST_USER_FILE: u32 = 16384;

/// Groups the pages by megabyte of their file, and returns the most used groups first. Groups of one database stay
/// together where possible, because the standby connects to each.
const DECLARE: &str = "CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record LANGUAGE c
        AS 'pg_buffercache', 'pg_buffercache_pages';
    DECLARE hot NO SCROLL CURSOR FOR
    SELECT database, tablespace, file, string_agg(page::text, ' ' ORDER BY page) AS pages,
        sum(count(*)) OVER () AS total
    FROM pg_temp.buffers()
        AS (id int4, file oid, tablespace oid, database oid, fork int2, page int8, dirty bool, uses int2)
    WHERE fork = 0 AND database <> 0
    GROUP BY database, tablespace, file, page / 128
    ORDER BY round(avg(uses)) DESC, database, tablespace, file, page / 128";
/// A batch has at most 64 MB of pages.
const FETCH: &str = "FETCH 64 FROM hot";

/// Pages within one segment file of a relation's main fork.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageGroup {
    database: u32,
    tablespace: u32,
    file: u32,
    /// Block numbers in ascending order.
    pages: Vec<u32>,
}

/// The pages in the local server's shared buffers, at the time of the first call of `next_batch`.
pub struct HotPages {
    sql: SqlConnection,
    limit: Duration,
    returned: u64,
    total: u64,
}

impl HotPages {
    /// Fails if `pg_buffercache` is not installed on this host. The server gives up on each statement after `limit`.
    pub async fn open(pg: &Instance, limit: Duration) -> Result<Self> {
        let sql = SqlConnection::connect(&pg.site.dir, pg.port()).await?;
        let begin = format!("SET statement_timeout = {}; BEGIN; {DECLARE}", limit.as_millis());
        sql.rows("list its shared buffers", &begin).await?;
        Ok(Self { sql, limit, returned: 0, total: 0 })
    }

    /// Returns an empty batch after the last page.
    pub async fn next_batch(&mut self) -> Result<Vec<PageGroup>> {
        let mut batch = Vec::new();
        for row in self.sql.rows_within("list its shared buffers", FETCH, self.limit).await? {
            let number = |name| read(&row, name).ok_or_else(|| Error::BadAnswer(format!("invalid {name}")));
            let pages: Vec<u32> =
                text(&row, "pages").unwrap_or_default().split(' ').flat_map(str::parse).collect();
            (self.returned, self.total) =
                (self.returned + pages.len() as u64, read(&row, "total").unwrap_or(0));
            let (database, tablespace, file) = (number("database")?, number("tablespace")?, number("file")?);
            batch.push(PageGroup { database, tablespace, file, pages });
        }
        Ok(batch)
    }

    /// The size of the pages returned so far, and of all, in bytes.
    #[must_use]
    pub fn bytes(&self) -> (u64, u64) {
        (self.returned * PAGE_BYTES, self.total * PAGE_BYTES)
    }
}

/// Loads `batch` on the local standby. It skips what the standby lacks, or cannot lock at once.
pub async fn load(pg: &Instance, batch: Vec<PageGroup>) -> Result<()> {
    let (pgdata, owner) = (pg.site.dir.pgdata(), pg.site.run_as);
    let batch = off_loop(move || {
        owner.with_file_permissions(|| read_files(&pgdata, &batch));
        Ok(batch)
    });
    let tables = batch.await?.into_iter().filter(|group| group.file >= FIRST_USER_FILE);
    for (database, groups) in tables.into_group_map_by(|group| group.database) {
        if let Err(why) = scan_tables(pg, database, &groups).await {
            tracing::debug!(%why, database, "could not load pages into the shared buffers");
        }
    }
    Ok(())
}

/// Announces all reads before it waits for the first, so that the disk can serve them concurrently.
fn read_files(pgdata: &Path, batch: &[PageGroup]) {
    let open = |group: &PageGroup| Some((File::open(group.path(pgdata)?).ok()?, group.byte_ranges()));
    let files: Vec<_> = batch.iter().filter_map(open).collect();
    let reads = || files.iter().flat_map(|(file, ranges)| ranges.iter().map(move |range| (file, *range)));
    // Errors are ignored, because a relation may have been truncated, or not yet extended by replay.
    for (file, (offset, bytes)) in reads() {
        let _ = fadvise(file, offset, NonZeroU64::new(bytes as u64), Advice::WillNeed);
    }
    let mut buffer = vec![0; READ_PAGES_MAX * PAGE_BYTES as usize];
    for (file, (offset, bytes)) in reads() {
        let _ = file.read_exact_at(&mut buffer[..bytes], offset);
    }
}

/// Asks each page for a row number that cannot exist, which loads the page and reads no row. Each group is a short
/// transaction of its own, so that replay hardly waits for its lock.
async fn scan_tables(pg: &Instance, database: u32, groups: &[PageGroup]) -> Result<()> {
    let name = format!("SELECT datname FROM pg_database WHERE oid = {database} AND datallowconn");
    let Some(name) = pg.shared_sql().await?.column("name a database", &name).await?.pop() else {
        return Ok(());
    };
    let sql = SqlConnection::connect_to(&pg.site.dir, pg.port(), &name).await?;
    sql.rows("prepare to load pages", "SET enable_seqscan = off; SET lock_timeout = '10ms'").await?;
    for PageGroup { tablespace, file, pages, .. } in groups {
        let rows = pages.iter().map(|page| format!("\"({page},65535)\"")).join(",");
        let scan = format!(
            "DO $$ DECLARE t regclass; BEGIN
                SELECT oid INTO t FROM pg_class WHERE oid = pg_filenode_relation({tablespace}, {file})
                    AND relkind IN ('r', 'm', 't') AND relpersistence = 'p' AND relispopulated;
                IF FOUND THEN
                    EXECUTE format('SELECT FROM ONLY %s WHERE ctid = ANY ($1)', t) USING '{{{rows}}}'::tid[];
                END IF;
            EXCEPTION WHEN OTHERS THEN NULL;
            END $$"
        );
        sql.rows("load pages", &scan).await?;
    }
    Ok(())
}

impl PageGroup {
    fn path(&self, pgdata: &Path) -> Option<PathBuf> {
        let databases = match self.tablespace {
            DEFAULT_TABLESPACE => pgdata.join("base"),
            other => version_directory(&pgdata.join(format!("pg_tblspc/{other}")), major_of(pgdata))?,
        };
        let file = databases.join(format!("{}/{}", self.database, self.file));
        let segment = self.pages.first()? / SEGMENT_PAGES;
        Some(if segment == 0 { file } else { file.with_extension(segment.to_string()) })
    }

    /// The offset and length of each run of consecutive pages.
    fn byte_ranges(&self) -> Vec<(u64, usize)> {
        let runs = self.pages.chunk_by(|page, next| page.checked_add(1) == Some(*next));
        let range =
            |run: &[u32]| (u64::from(run[0] % SEGMENT_PAGES) * PAGE_BYTES, run.len() * PAGE_BYTES as usize);
        runs.flat_map(|run| run.chunks(READ_PAGES_MAX)).map(range).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_beyond_the_first_gigabyte_are_read_from_their_segment_in_short_runs() {
        let pages = (1..=18).chain([30]).map(|page| 2 * SEGMENT_PAGES + page).collect();
        let group = PageGroup { database: 5, tablespace: DEFAULT_TABLESPACE, file: 16400, pages };
        assert_eq!(group.path(Path::new("/data")), Some("/data/base/5/16400.2".into()));
        assert_eq!(group.byte_ranges(), [(8192, 16 * 8192), (17 * 8192, 2 * 8192), (30 * 8192, 8192)]);
    }
}
