//! Writes outside a transaction block, which the proxy wraps in one to learn their outcome.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::TestCluster;
use crate::harness::{WAIT_TIMEOUT, connect, raw, run_test};
use crate::semantics::run;

const CONFIG: &str = "pool.resolve_autocommit = true
    database = [{ name = 'postgres' }, { name = 'quick', dbname = 'postgres', resolve_autocommit = false }]
    user = [{ name = 'hasty', resolve_autocommit = false }]";
const SCHEMA: &str = "CREATE TABLE t (n int); CREATE USER hasty SUPERUSER;
    CREATE FUNCTION slow() RETURNS int LANGUAGE plpgsql
    AS $$BEGIN RAISE NOTICE 'begun'; PERFORM pg_advisory_xact_lock(1); RETURN 1; END$$";

#[test]
fn a_write_is_wrapped_unless_its_client_opts_out_and_sends_its_notices_at_once() {
    run_test(async {
        let cluster = TestCluster::open(CONFIG, |_| {}).await;
        let admin = cluster.servers[0].wait_until_client().await;
        run(&admin, &[SCHEMA, "SELECT pg_advisory_lock(1)"]).await;
        let commits = || cluster.servers[0].log().matches("statement: COMMIT").count();
        for (user, database, wrapped) in [
            ("postgres", "postgres", 2),
            ("hasty", "postgres", 0),
            ("postgres", "quick", 0),
            ("postgres options='-c tanist_proxy.resolve_autocommit=off'", "postgres", 0),
        ] {
            let client = connect(cluster.write, user, database).await.unwrap();
            let before = commits();
            run(
                &client,
                &[
                    "DELETE FROM t",
                    "WITH w AS (DELETE FROM t RETURNING n) TABLE w",
                    "WITH w AS (TABLE t) TABLE w",
                ],
            )
            .await;
            assert_eq!(commits() - before, wrapped, "{user} {database}");
        }

        let mut socket = raw(cluster.write, "postgres", "postgres").await;
        let mut query = Vec::new();
        wire::front::query(&mut query, b"INSERT INTO t VALUES (slow()) RETURNING n");
        socket.write_all(&query).await.unwrap();
        let first = tokio::time::timeout(WAIT_TIMEOUT, socket.read_u8()).await;
        assert_eq!(first.unwrap().unwrap(), wire::back::NOTICE);
    });
}
