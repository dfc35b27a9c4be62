//! Loads pages as fast as the disk allows, on the target of a switchover.
//!
//! A standby cannot create a function for `pg_prewarm`. It reads all pages into the operating system's cache, and
//! those of tables into its shared buffers with TID scans.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use itertools::Itertools as _;

use super::{FIRST_USER_FILE, PAGE_BYTES, PageGroup, READ_PAGES_MAX, read_ahead};
use crate::blocking::off_loop;
use crate::error::Result;
use crate::instance::Instance;
use crate::sql::SqlConnection;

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
    let open = |group: &PageGroup| Some((group.open(pgdata)?, group.byte_ranges()));
    let files: Vec<_> = batch.iter().filter_map(open).collect();
    let reads = || files.iter().flat_map(|(file, ranges)| ranges.iter().map(move |range| (file, *range)));
    reads().for_each(|(file, range)| read_ahead(file, range));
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
