//! Nobody switches quorum commit off by the way.

use crate::story::{Story, sql_beside, told, wait_until};

#[test]
fn the_commit_rule_outlasts_edits_of_the_servers_files() {
    told(async {
        let story = Story::begin("overrides", 3).await;
        story.whole().await;
        let leader = story.leader().await;
        let sql = |text| sql_beside(&story, &leader, text).unwrap_or_default();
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
            let file = story.stage.plan.node_dir(&leader).join("pgdata").join(name);
            std::fs::write(&file, edit(std::fs::read_to_string(&file).unwrap())).unwrap();
            sql("SELECT pg_reload_conf()");
            wait_until(ruled, "the rule, in force again").await;
        }
        story.writes_flow().await;
        story.end().await;
    });
}
