//! Cluster-wide settings are validated first, and then applied on every member.

use std::time::{Duration, Instant};

use api::settings::SettingsDocument;
use api::status::Activity;
use playground::layout::PlannedNode;
use serde_json::{Value, json};

use crate::harness::{
    TestCluster, end_without_client_errors, local_sql, run_test, tanist, try_local_sql, try_tanist,
    wait_until,
};
use crate::operations::release;

pub async fn every_server_has(cluster: &TestCluster, name: &str, value: &str) {
    let says = |node: &PlannedNode| try_local_sql(cluster, node, &format!("SHOW {name}"));
    let all = || cluster.stage.plan.data_nodes().all(|n| says(n).as_deref() == Ok(value));
    wait_until(all, &format!("{name} = {value}")).await;
}

/// `max_connections` must never be lower on a standby than on its primary.
async fn raise_and_lower_max_connections(cluster: &TestCluster) {
    cluster.full_load().await;
    for (value, order) in [("260", "n2, n3, n1"), ("120", "")] {
        let said = tanist(cluster, &["settings", "set", &format!("max_connections={value}")]);
        assert!(said.contains("'tanist restart' to apply"), "{said}");
        let told = |s: &api::Status| s.members.iter().all(|m| m.note.contains("max_connections"));
        // The second round restarts without waiting, as a script would, and must still choose the right
        // order.
        if !order.is_empty() {
            cluster.wait_until("the pending restart", told).await;
        }
        let said = tanist(cluster, &["restart"]);
        assert!(said.contains("restarted n1, n2, n3 in") && said.contains(order), "{said}");
        every_server_has(cluster, "max_connections", value).await;
        cluster.whole().await;
    }
}

#[test]
fn settings_reach_every_server_by_reload_or_restart() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("settings").await;
        // Standbys reject serializable transactions, so the agents' sessions must override this default.
        tanist(
            &cluster,
            &["settings", "set", "work_mem = '8MB' # pasted", "default_transaction_isolation=serializable"],
        );
        every_server_has(&cluster, "work_mem", "8MB").await;
        raise_and_lower_max_connections(&cluster).await;
        let verbose = ["log_error_verbosity=verbose", "shared_preload_libraries=pg_stat_statements"];
        tanist(&cluster, &["settings", "set", "--dry-run", verbose[0], verbose[1], "logging_collector=on"]);
        tanist(&cluster, &["settings", "set", "default_transaction_isolation="]);
        let before = tanist(&cluster, &["settings", "show"]);
        for (bad, why) in [
            ("wrok_mem=8MB", "unrecognized configuration parameter"),
            (
                "shared_preload_libraries=nothing_of_that_name",
                "could not access file \"nothing_of_that_name\"",
            ),
            ("session_preload_libraries=auto_explian", "is not installed"),
            ("unix_socket_group=nobody_of_that_name", "could not start"),
            ("logging_collector=on log_directory=/etc/logs", "log_directory '/etc/logs' is not writable"),
            ("max_connections=2", "must be less than"),
            ("shared_buffers=900TB", "TAN0409"),
            ("timng.shrink_ms=3s", "did you mean 'timing.shrink_ms'"),
            ("acks=7", "TAN0120"),
        ] {
            let words: Vec<&str> = ["settings", "set"].into_iter().chain(bad.split(' ')).collect();
            // A concurrent validation must not affect the result.
            let refused = std::thread::scope(|scope| {
                scope.spawn(|| tanist(&cluster, &["settings", "set", "--dry-run", "work_mem=9MB"]));
                try_tanist(&cluster, &words).expect_err("it is wrong")
            });
            assert!(refused.contains(why), "{bad}: {refused}");
        }
        assert!(try_tanist(&cluster, &["settings", "edit", "/dev/null"]).unwrap_err().contains("TAN0040"));
        let line = "host all nobody 127.0.0.1/32 reject";
        assert!(try_tanist(&cluster, &["settings", "hba", "add", &line.replace("host", "hots")]).is_err());
        assert_eq!(tanist(&cluster, &["settings", "show"]), before);
        // A stopped member gets the settings when it returns.
        let away = cluster.standby().await;
        cluster.stage.stop(&away);
        tanist(&cluster, &["settings", "hba", "add", line]);
        tanist(&cluster, &["settings", "set", "work_mem=5MB"]);
        cluster.stage.start(&away).unwrap();
        every_server_has(&cluster, "work_mem", "5MB").await;
        let rules = "SELECT count(*) FROM pg_hba_file_rules WHERE user_name = '{nobody}'";
        for node in cluster.stage.plan.data_nodes() {
            assert_eq!(local_sql(&cluster, node, rules), "1", "{}", node.name);
        }
        tanist(&cluster, &["settings", "undo"]);
        every_server_has(&cluster, "work_mem", "8MB").await;
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn longer_failure_detection_ms_delays_failover_and_can_be_reset() {
    run_test(async {
        let cluster = TestCluster::begin("detection", 3).await;
        let show = || -> SettingsDocument {
            serde_json::from_str(&tanist(&cluster, &["settings", "show", "--json"])).unwrap()
        };
        tanist(&cluster, &["settings", "set", "work_mem=8MB"]);
        let (before, client) = (show().settings, cluster.stage.client());
        let put = async |body: Value| client.send::<Value>("PUT", "/v1/settings", &body).await;
        let refused = put(json!({ "failure_detection_ms": 100 })).await.unwrap_err().to_string();
        assert!(refused.contains("TAN0120") && refused.contains("60000"), "{refused}");
        for body in [json!({}), json!({ "settings": { "failure_detection_ms": 3000 } })] {
            assert!(put(body).await.unwrap_err().to_string().contains("failure_detection_ms"));
        }
        every_server_has(&cluster, "work_mem", "8MB").await;
        put(json!({ "failure_detection_ms": 3000 })).await.unwrap();
        assert_eq!(show().failure_detection_ms, 3000);
        // Make a second change and wait for it. A member that has applied it also has the new
        // `failure_detection_ms`.
        tanist(&cluster, &["settings", "set", "jit_above_cost=7000"]);
        every_server_has(&cluster, "jit_above_cost", "7000").await;
        let began = Instant::now();
        cluster.lose_leader().await;
        // The time counts from the last heartbeat, which precedes the failure.
        assert!(began.elapsed() > Duration::from_millis(2500), "{:?}", began.elapsed());
        cluster.whole().await;
        tanist(&cluster, &["settings", "set", "failure_detection_ms=", "jit_above_cost="]);
        assert_eq!(show().settings, before);
        cluster.end().await;
    });
}

/// With WAL summaries and archiving, a server's second promotion can hang; see `wal::partial`.
#[test]
fn soak_repeated_switchovers_work_with_archiving_and_wal_summaries() {
    run_test(async {
        let cluster = TestCluster::begin_with("summaries", |o| o.pg_bin = Some(release("17"))).await;
        tanist(
            &cluster,
            &["settings", "set", "summarize_wal=on", "archive_mode=on", "archive_command=/bin/true"],
        );
        tanist(&cluster, &["restart"]);
        for _ in 0..6 {
            cluster.whole().await;
            cluster.hand_over().await;
        }
        cluster.end().await;
    });
}

#[test]
fn standby_that_missed_the_restart_gets_the_lower_limit_by_itself() {
    run_test(async {
        let cluster = TestCluster::begin("settings-absent", 3).await;
        let postmasters = || -> Vec<_> {
            cluster.stage.plan.data_nodes().map(|n| cluster.stage.pids(n).postmaster).collect()
        };
        let before = postmasters();
        tanist(&cluster, &["settings", "set", "max_connections=120"]);
        let told = |s: &api::Status| s.members.iter().all(|m| m.note.contains("max_connections"));
        cluster.wait_until("the pending restart", told).await;
        cluster.writes_flow().await;
        assert!(!tanist(&cluster, &["history"]).contains("restart of"), "nobody asked for a restart");
        assert_eq!(postmasters(), before);

        let absent = cluster.standby().await;
        cluster.stage.stop(&absent);
        let is_away = |m: &api::status::MemberStatus| {
            m.name == absent.name.as_str() && m.state == Activity::Unreachable
        };
        cluster.wait_until("its absence", |s| s.members.iter().any(is_away)).await;
        tanist(&cluster, &["restart", "--yes"]);
        cluster.stage.start(&absent).unwrap();
        every_server_has(&cluster, "max_connections", "120").await;
        cluster.wait_until("no problem", |s| s.problems.is_empty()).await;
        let history = tanist(&cluster, &["history", "--verbose"]);
        assert_eq!(history.matches(&format!("restart of {} requested", absent.name)).count(), 1, "{history}");
        cluster.end().await;
    });
}

#[test]
fn prepared_transaction_does_not_keep_other_limits_from_being_lowered() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("settings-prepared").await;
        let apply = |settings: &[&str]| {
            tanist(&cluster, &[&["settings", "set"], settings].concat());
            tanist(&cluster, &["restart"]);
        };
        apply(&["max_prepared_transactions=5"]);
        cluster.whole().await;
        local_sql(&cluster, &cluster.leader().await, "BEGIN; PREPARE TRANSACTION 'open'");
        apply(&["max_prepared_transactions=0", "max_connections=120"]);
        every_server_has(&cluster, "max_connections", "120").await;
        every_server_has(&cluster, "max_prepared_transactions", "1").await;
        local_sql(&cluster, &cluster.leader().await, "ROLLBACK PREPARED 'open'");
        end_without_client_errors(cluster).await;
    });
}
