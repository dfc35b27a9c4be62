//! Lists the shared buffers of a real server, and loads them again after it has restarted as a standby.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod real;

use std::time::Duration;

use postgres::warming::HotPages;
use real::TestServer;
use real::local_server::attach;
use test_support::{pg_bin, temp_dir_on_disk, wait_until};

/// Each row has a page of its own.
const TABLE: &str = "CREATE EXTENSION pg_buffercache;
    CREATE TABLE sparse WITH (fillfactor = 10, autovacuum_enabled = off)
        AS SELECT repeat('x', 600) FROM generate_series(1, 3000)";
const BUFFERED: &str = "SELECT relblocknumber FROM pg_buffercache
    WHERE relfilenode = pg_relation_filenode('sparse') AND relforknumber = 0 ORDER BY 1";
const SESSIONS: &str = "SELECT pid FROM pg_stat_activity WHERE application_name = 'tanist'";
const LOADER: &str = "query LIKE 'DO %pg_filenode_relation%'";

#[tokio::test(flavor = "multi_thread")]
async fn exactly_the_listed_pages_are_loaded_through_a_connection_that_is_reused_and_then_closed() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    server.sql(TABLE);
    server.stop_fast();
    server.start();
    // These include both ends of each word of a bitmap, and groups with only one word in use.
    let hot: Vec<u32> = [0, 63, 64, 127].into_iter().chain((129..3000).step_by(150)).collect();
    let rows: Vec<_> = hot.iter().map(|page| format!("'({page},1)'")).collect();
    server.sql(&format!("SELECT count(*) FROM sparse WHERE ctid IN ({})", rows.join(",")));
    let local = attach(dir.path(), &server).await;
    let mut pages = HotPages::list(&local.pg, Duration::from_secs(60)).await.unwrap();
    let groups = pages.next_batch(10_000).await.unwrap();

    server.stop_fast();
    server.start_standby(None);
    assert_eq!(server.sql(BUFFERED), "");
    for group in &groups {
        local.page_loader.run(vec![group.clone()]).await.unwrap();
    }
    assert_eq!(server.sql(BUFFERED).lines().map(|page| page.parse().unwrap()).collect::<Vec<u32>>(), hot);

    // On a slow machine, the connection may expire between two batches.
    let mut previous = String::new();
    wait_until("two batches in one session", || {
        let load = local.page_loader.run(groups.clone());
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(load)).unwrap();
        let pid = server.sql(&format!("{SESSIONS} AND {LOADER} ORDER BY backend_start DESC LIMIT 1"));
        std::mem::replace(&mut previous, pid) == previous && !previous.is_empty()
    });
    wait_until("the end of the idle session", || server.sql(SESSIONS).is_empty());
}
