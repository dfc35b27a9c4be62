//! Settings for every member at once: judged before they are agreed, and in force afterwards.

use playground::layout::PlannedNode;

use crate::story::{Story, all_went_well, sql_beside, tanist, told, try_tanist, wait_until};
use crate::upkeep::release;

/// Every server says `value` for `name`.
async fn every_server_has(story: &Story, name: &str, value: &str) {
    let says = |node: &PlannedNode| sql_beside(story, node, &format!("SHOW {name}"));
    let all = || story.stage.plan.data_nodes().all(|n| says(n).as_deref() == Ok(value));
    wait_until(all, &format!("{name} = {value}")).await;
}

#[test]
fn settings_reach_every_server_and_what_waits_for_a_restart_comes_with_one() {
    told(async {
        let story = Story::begin_behind_proxy("settings").await;
        // No standby answers a transaction of that kind, and the agents' own must be others.
        tanist(
            &story,
            &["settings", "set", "work_mem = '8MB' # pasted", "default_transaction_isolation=serializable"],
        );
        every_server_has(&story, "work_mem", "8MB").await;
        // Up and down: a standby must never have less than its leader.
        for (value, order) in [("260", "n2, n3, n1"), ("120", "")] {
            let said = tanist(&story, &["settings", "set", &format!("max_connections={value}")]);
            assert!(said.contains("'tanist restart' does it."), "{said}");
            let told = |s: &api::Status| s.members.iter().all(|m| m.note.contains("max_connections waits"));
            // A script waits for nothing, and the order is right all the same.
            if !order.is_empty() {
                story.wait_until("it to be told", told).await;
            }
            let said = tanist(&story, &["restart"]);
            assert!(said.contains("restarted n1, n2, n3 in") && said.contains(order), "{said}");
            every_server_has(&story, "max_connections", value).await;
            story.whole().await;
        }
        let verbose = ["log_error_verbosity=verbose", "shared_preload_libraries=pg_stat_statements"];
        tanist(&story, &["settings", "set", "--dry-run", verbose[0], verbose[1], "logging_collector=on"]);
        tanist(&story, &["settings", "set", "default_transaction_isolation="]);
        let before = tanist(&story, &["settings", "show"]);
        for (bad, why) in [
            ("wrok_mem=8MB", "unrecognized configuration parameter"),
            (
                "shared_preload_libraries=nothing_of_that_name",
                "could not access file \"nothing_of_that_name\"",
            ),
            ("session_preload_libraries=auto_explian", "is not installed"),
            ("unix_socket_group=nobody_of_that_name", "could not start"),
            ("logging_collector=on log_directory=/etc/logs", "may not write into the log_directory"),
            ("max_connections=2", "must be less than"),
            ("shared_buffers=900TB", "TAN0409"),
            ("timng.shrink_ms=3s", "did you mean 'timing.shrink_ms'"),
            ("acks=7", "TAN0120"),
        ] {
            let words: Vec<&str> = ["settings", "set"].into_iter().chain(bad.split(' ')).collect();
            // Each is judged by itself, whatever is asked at the same moment.
            let refused = std::thread::scope(|scope| {
                scope.spawn(|| tanist(&story, &["settings", "set", "--dry-run", "work_mem=9MB"]));
                try_tanist(&story, &words).expect_err("it is wrong")
            });
            assert!(refused.contains(why), "{bad}: {refused}");
        }
        assert!(try_tanist(&story, &["settings", "edit", "/dev/null"]).unwrap_err().contains("TAN0040"));
        let line = "host all nobody 127.0.0.1/32 reject";
        assert!(try_tanist(&story, &["settings", "hba", "add", &line.replace("host", "hots")]).is_err());
        assert_eq!(tanist(&story, &["settings", "show"]), before);
        // Who is away gets them when it comes back.
        let away = story.standby().await;
        story.stage.stop(&away);
        tanist(&story, &["settings", "hba", "add", line]);
        tanist(&story, &["settings", "set", "work_mem=5MB"]);
        story.stage.start(&away).unwrap();
        every_server_has(&story, "work_mem", "5MB").await;
        let rules = "SELECT count(*) FROM pg_hba_file_rules WHERE user_name = '{nobody}'";
        for node in story.stage.plan.data_nodes() {
            assert_eq!(sql_beside(&story, node, rules).as_deref(), Ok("1"), "{}", node.name);
        }
        tanist(&story, &["settings", "undo"]);
        every_server_has(&story, "work_mem", "8MB").await;
        all_went_well(story).await;
    });
}

/// The second promotion of one server never ended: see `wal::partial`.
#[test]
fn soak_leaders_change_on_and_on_with_an_archive_and_summaries() {
    told(async {
        let story = Story::begin_with("summaries", |o| o.pg_bin = Some(release("17"))).await;
        tanist(
            &story,
            &["settings", "set", "summarize_wal=on", "archive_mode=on", "archive_command=/bin/true"],
        );
        tanist(&story, &["restart"]);
        for _ in 0..6 {
            story.whole().await;
            story.hand_over().await;
        }
        story.end().await;
    });
}
