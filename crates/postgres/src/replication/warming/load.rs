//! Loads pages as fast as the disk allows, on the target of a switchover.
//!
//! A standby cannot create a function for `pg_prewarm`. It reads missing pages into the operating system's cache, and
//! those of tables into its shared buffers with TID scans.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use itertools::Itertools as _;
use os::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{FIRST_USER_FILE, PAGE_BYTES, PageGroup, READ_PAGES_MAX, read_ahead};
use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::SqlConnection;

/// A table's pages are not loaded if samples of these sizes are all in the shared buffers. The first is small,
/// because each miss waits for the disk.
const SAMPLES: [usize; 2] = [8, 128];
/// The pages that one transaction loads. It is short, so that replay hardly waits for its lock.
const SCAN_PAGES_MAX: usize = 1024;
/// How long a connection stays open for the next batch. If the pages are buffered already, a login costs several
/// times as much as the rest of a batch.
const IDLE_LIMIT: Duration = Duration::from_secs(1);

/// Unless it is reused, the connection closes after `IDLE_LIMIT`, or when this is dropped.
struct IdleConnection {
    database: u32,
    sql: Weak<SqlConnection>,
    /// The task that holds the strong reference. Dropping the set aborts it.
    _owner: JoinSet<()>,
}

impl IdleConnection {
    fn new(database: u32, sql: Arc<SqlConnection>) -> Self {
        let weak = Arc::downgrade(&sql);
        let owner = async move {
            sleep(IDLE_LIMIT).await;
            drop(sql);
        };
        Self { database, sql: weak, _owner: JoinSet::from_iter([owner]) }
    }

    fn reuse(self, database: u32) -> Option<Arc<SqlConnection>> {
        self.sql.upgrade().filter(|sql| self.database == database && !sql.is_closed())
    }
}

pub struct Loader {
    pg: Arc<Instance>,
    idle: Mutex<Option<IdleConnection>>,
}

impl Loader {
    pub(crate) fn new(pg: Arc<Instance>) -> Self {
        Self { pg, idle: Mutex::new(None) }
    }

    /// Loads `batch` on the local standby. It skips what the standby lacks, or cannot lock at once. Returns the
    /// size of its shared buffers in bytes.
    pub async fn run(&self, batch: Vec<PageGroup>) -> Result<u64> {
        for (database, groups) in batch.into_iter().into_group_map_by(|group| group.database) {
            self.load_database(database, groups).await?;
        }
        let query = "SELECT pg_size_bytes(current_setting('shared_buffers'))";
        let bytes = self.pg.shared_sql().await?.value("show its shared_buffers", query).await?;
        bytes.parse().map_err(|_| Error::BadAnswer("invalid size of the shared buffers".into()))
    }

    async fn load_database(&self, database: u32, mut groups: Vec<PageGroup>) -> Result<()> {
        let log = |why: &Error| tracing::debug!(%why, "could not load pages into the shared buffers");
        let has_tables = groups.iter().any(|group| group.file >= FIRST_USER_FILE);
        let sql = if has_tables { self.connection(database).await.inspect_err(log).ok() } else { None };
        if let Some(sql) = &sql {
            let _ = remove_buffered(sql, &mut groups).await.inspect_err(log);
        }
        let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
        let read = off_loop(move || {
            owner.with_file_permissions(|| read_files(&pgdata, &groups));
            Ok(groups)
        });
        // After a failed scan, the connection may still be busy, and so is not kept.
        if let (groups, Some(sql)) = (read.await?, sql)
            && scan_tables(&sql, &groups).await.inspect_err(log).is_ok()
        {
            *self.idle.lock() = Some(IdleConnection::new(database, sql));
        }
        Ok(())
    }

    async fn connection(&self, database: u32) -> Result<Arc<SqlConnection>> {
        let idle = self.idle.lock().take();
        match idle.and_then(|idle| idle.reuse(database)) {
            Some(sql) => Ok(sql),
            None => connect(&self.pg, database).await.map(Arc::new),
        }
    }
}

/// Announces all reads before it waits for the first, so that the disk can serve them concurrently.
fn read_files(pgdata: &Path, batch: &[PageGroup]) {
    let open = |group: &PageGroup| Some((group.open(pgdata)?, group.byte_ranges()));
    let files: Vec<_> = batch.iter().filter_map(open).collect();
    let reads = || files.iter().flat_map(|(file, ranges)| ranges.iter().map(move |range| (file, *range)));
    reads().for_each(|(file, range)| read_ahead(file, range));
    let mut buffer = vec![0; READ_PAGES_MAX * PAGE_BYTES as usize];
    for (file, (offset, bytes)) in reads() {
        let _ = file.read_exact_at(&mut buffer[..bytes], offset);
    }
}

async fn connect(pg: &Instance, database: u32) -> Result<SqlConnection> {
    let name = format!("SELECT datname FROM pg_database WHERE oid = {database} AND datallowconn");
    let name = pg.shared_sql().await?.value("name a database", &name).await?;
    let sql = SqlConnection::connect_to(&pg.site.dir, pg.port(), &name).await?;
    sql.rows(
        "prepare to load pages",
        "SET enable_seqscan = off; SET enable_tidscan = on; SET lock_timeout = '10ms'",
    )
    .await?;
    Ok(sql)
}

/// The block numbers of each user relation, by tablespace and file number.
fn pages_by_relation(groups: &[PageGroup]) -> BTreeMap<(u32, u32), Vec<u32>> {
    let mut relations = BTreeMap::<_, Vec<u32>>::new();
    for group in groups.iter().filter(|group| group.file >= FIRST_USER_FILE) {
        relations.entry((group.tablespace, group.file)).or_default().extend(group.pages());
    }
    relations
}

/// Removes the groups of tables that seem to be in the shared buffers already.
async fn remove_buffered(sql: &SqlConnection, groups: &mut Vec<PageGroup>) -> Result<()> {
    let [few, many] = SAMPLES;
    for (relation, pages) in pages_by_relation(groups).into_iter().filter(|(_, pages)| pages.len() > few) {
        let (first, second) = (sample(&pages, few), sample(&pages, many));
        if scan(sql, relation, &first).await? && scan(sql, relation, &second).await? {
            groups.retain(|group| (group.tablespace, group.file) != relation);
        }
    }
    Ok(())
}

/// Evenly spaced pages from a random start. Checking a sample loads it, so a later attempt needs another one.
fn sample(pages: &[u32], size: usize) -> Vec<u32> {
    let step = pages.len().div_ceil(size);
    let start = getrandom::u32().unwrap_or(0) as usize % step;
    pages.iter().copied().skip(start).step_by(step).collect()
}

async fn scan_tables(sql: &SqlConnection, groups: &[PageGroup]) -> Result<()> {
    for (relation, pages) in pages_by_relation(groups) {
        for part in pages.chunks(SCAN_PAGES_MAX) {
            scan(sql, relation, part).await?;
        }
    }
    Ok(())
}

/// Loads `pages` if the relation is a table, and returns whether all were in the shared buffers already. It asks
/// each page for a row number that cannot exist, and so reads no row. The standby may lack the last pages, because
/// the primary extends a table in advance.
async fn scan(sql: &SqlConnection, (tablespace, file): (u32, u32), pages: &[u32]) -> Result<bool> {
    let rows = pages.iter().map(|page| format!("\"({page},65535)\"")).join(",");
    let scan = format!(
        "DO $$ DECLARE t regclass; hits int8; fetches int8; BEGIN
            SELECT oid INTO t FROM pg_class WHERE oid = pg_filenode_relation({tablespace}, {file})
                AND relkind IN ('r', 'm', 't') AND relpersistence = 'p' AND relispopulated;
            IF FOUND THEN
                hits := pg_stat_get_xact_blocks_hit(t);
                fetches := pg_stat_get_xact_blocks_fetched(t);
                EXECUTE format('SELECT FROM ONLY %s WHERE ctid = ANY ($1)', t) USING '{{{rows}}}'::tid[];
                hits := pg_stat_get_xact_blocks_hit(t) - hits;
                fetches := pg_stat_get_xact_blocks_fetched(t) - fetches;
                PERFORM set_config('tanist.buffered', (hits > 0 AND hits = fetches)::text, true);
            END IF;
        EXCEPTION WHEN OTHERS THEN NULL;
        END $$;
        SELECT coalesce(current_setting('tanist.buffered', true), '')"
    );
    Ok(sql.value("load pages", &scan).await? == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_span_the_table_and_differ_between_attempts() {
        let pages = (0..8000).collect_vec();
        let samples = (0..10).map(|_| sample(&pages, 8)).collect_vec();
        assert!(samples.iter().all(|sample| sample.iter().map(|page| page / 1000).eq(0..8)));
        assert!(!samples.iter().all_equal());
    }
}
