//! `pg_basebackup` fails on a page with a wrong checksum. That must not leave the primary without a standby.

use std::fs;
use std::os::unix::fs::FileExt as _;

use api::Status;

use super::{DAMAGED, PAGE, create_table, has_problem, open, others, path, run_verify, verify};
use crate::harness::{TestCluster, local_sql, run_test, tanist};

#[test]
fn invalid_page_of_the_primary_is_cloned_only_if_no_good_copy_is_lost_unasked() {
    run_test(async {
        let cluster = TestCluster::begin("invalid-page", 3).await;
        cluster.whole().await;
        let primary = cluster.leader().await;
        let [emptied, broken] = others(&cluster, &primary).try_into().unwrap();
        let file = create_table(&cluster, &primary, "invoices");
        assert!(verify(&cluster, &[]).is_empty());
        open(&cluster, &primary, &file).write_all_at(b"?", 3 * PAGE + 8000).unwrap();

        // A member without data has nothing to lose, so commits resume without the third member.
        cluster.stage.stop(&broken);
        cluster.stage.stop(&emptied);
        fs::remove_dir_all(path(&cluster, &emptied, "")).unwrap();
        cluster.stage.start(&emptied).unwrap();
        cluster.wait_until("the clone's verdict", |status| has_problem(status, DAMAGED, &emptied)).await;
        cluster.writes_flow().await;

        // This member cannot start, but it has the last good copy of the page.
        let good_copy = fs::read(path(&cluster, &broken, &file)).unwrap();
        fs::remove_dir_all(path(&cluster, &broken, "pg_notify")).unwrap();
        cluster.stage.start(&broken).unwrap();
        let explains = |status: &Status, why: &str| {
            status.problems.iter().any(|one| one.subject == broken.name.as_str() && one.what.contains(why))
        };
        cluster.wait_until("the failed clone", |status| explains(status, "checksum")).await;
        assert_eq!(run_verify(&cluster, &[]).1, Some(3));
        cluster.stage.stop(&emptied);
        cluster.wait_until("the refusal", |status| explains(status, "TAN1202")).await;
        assert!(fs::read(path(&cluster, &broken, &file)).unwrap() == good_copy);

        tanist(&cluster, &["problem", "accept", DAMAGED, &format!("{}/file:{file}", primary.name)]);
        cluster.wait_until("the clone's verdict", |status| has_problem(status, DAMAGED, &broken)).await;
        cluster.writes_flow().await;

        local_sql(&cluster, &primary, "DROP TABLE invoices");
        cluster.stage.start(&emptied).unwrap();
        cluster.end().await;
    });
}
