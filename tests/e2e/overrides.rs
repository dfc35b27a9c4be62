//! Manual changes cannot disable synchronous commit or make a former primary writable.

use fault_matrix::fault;
use playground::layout::PlannedNode;
use postgres::RunAs;
use postgres::command::{command, run};

use crate::harness::{TestCluster, run_test, try_local_sql, wait_until, wait_until_async};

fn edit_file(cluster: &TestCluster, node: &PlannedNode, name: &str, edit: fn(String) -> String) {
    let file = cluster.stage.plan.node_dir(node).join("pgdata").join(name);
    std::fs::write(&file, edit(std::fs::read_to_string(&file).unwrap())).unwrap();
}

#[test]
fn synchronous_standby_names_is_restored_after_manual_edits() {
    run_test(async {
        let cluster = TestCluster::begin("overrides", 3).await;
        cluster.whole().await;
        let leader = cluster.leader().await;
        let sql = |text| try_local_sql(&cluster, &leader, text).unwrap_or_default();
        let ruled = || {
            let in_files = "SELECT setting FROM pg_file_settings WHERE name = 'synchronous_standby_names' \
                            ORDER BY seqno DESC LIMIT 1";
            [in_files, "SHOW synchronous_standby_names"].into_iter().all(|asked| !sql(asked).is_empty())
        };
        let appended: fn(String) -> String = |text| text + "synchronous_standby_names = ''\n";
        let from_a_template = |text: String| text.replace("include 'tanist.conf'", "");
        for (name, edit) in [
            ("postgresql.auto.conf", appended),
            ("postgresql.conf", appended),
            ("postgresql.conf", from_a_template),
            ("tanist.conf", appended),
            ("tanist.sync.conf", appended),
        ] {
            edit_file(&cluster, &leader, name, edit);
            sql("SELECT pg_reload_conf()");
            wait_until(ruled, "the rule, in force again").await;
        }
        // These edits stay unread until a promotion reloads the configuration.
        for node in cluster.stage.plan.data_nodes().filter(|n| n.name != leader.name) {
            edit_file(&cluster, node, "tanist.conf", appended);
        }
        cluster.hand_over().await;
        cluster.writes_flow().await;
        cluster.end().await;
    });
}

#[test]
fn former_primary_started_with_pg_ctl_is_read_only() {
    run_test(async {
        let cluster = TestCluster::begin("by-hand", 3).await;
        cluster.whole().await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        fault::kill_node(&cluster.stage, &leader);
        cluster.next_term(term).await;
        let dir = cluster.stage.plan.node_dir(&leader);
        let pg_ctl = async |verb: &str| {
            let args = [verb, "--wait", "--pgdata=pgdata", "--log=pgdata/by-hand.log"].map(String::from);
            let program = cluster.stage.plan.pg_bin.join("pg_ctl");
            run("pg_ctl", command(&program, &args, RunAs::for_server().unwrap(), &dir)).await
        };
        // `pg_ctl start` fails until the killed postmaster has been reaped.
        wait_until_async(async || pg_ctl("start").await.is_ok(), "a start by hand").await;
        let recovers = try_local_sql(&cluster, &leader, "SELECT pg_is_in_recovery()");
        pg_ctl("stop").await.unwrap();
        assert_eq!(recovers.as_deref(), Ok("t"));
        cluster.stage.start(&leader).unwrap();
        cluster.end().await;
    });
}
