//! Every command that has `--dry-run` predicts its refusal, and a refusal changes nothing.

use std::collections::BTreeSet;
use std::fs;

use crate::backups::source::command;
use crate::harness::{TestCluster, run_test, tanist};

/// Each command, and arguments that it refuses. `DIR` is a directory with the files that the test has written.
const REFUSED: [(&str, &str); 30] = [
    ("adopt", "--name db1 --address 127.0.0.1 --pgdata DIR/none --dir DIR/etc --data-dir DIR/data"),
    ("cloudwatch", "--once --region us-east-1 --every never"),
    ("databases apply", "DIR/databases.toml"),
    ("drill", "no-such-plan"),
    ("failover", "--accept-loss STANDBY"),
    ("force-new-store", "--dead STANDBY"),
    ("maintenance", "n9 on"),
    ("rds failover", "none --region us-east-1"),
    ("rds multi-az disable", "none --region us-east-1"),
    ("rds multi-az enable", "none --region us-east-1"),
    ("rds replica create", "new --source-db-instance-identifier none --region us-east-1"),
    ("rds replica delete", "none --region us-east-1"),
    ("rds replica promote", "none --region us-east-1"),
    ("release", "--no-unit --to DIR/released --config DIR/PRIMARY/tanist.toml"),
    ("restart", "STANDBY n9"),
    ("restore", "--in-place --to latest"),
    ("settings apply", "DIR/settings.toml --restart"),
    ("settings edit", "DIR/settings.toml"),
    ("settings hba add", "nonsense"),
    ("settings hba catch-all", "sometimes"),
    ("settings hba remove", "nonsense"),
    ("settings ident add", "nonsense"),
    ("settings ident remove", "nonsense"),
    ("settings set", "work_mem=8MB shared_buffers=many"),
    ("settings undo", "999"),
    ("site follow", "DIR/link"),
    ("site move", "--to STANDBY"),
    ("site promote", ""),
    ("switchover", "--to PRIMARY --at +1h"),
    ("upgrade", "--to 11"),
];

/// The commands that have the option, according to the generated reference.
fn documented() -> BTreeSet<&'static str> {
    let sections = include_str!("../../docs/reference/commands.md").split("## tanist ").skip(1);
    sections.filter(|text| text.contains("\n| `--dry-run`")).filter_map(|text| text.lines().next()).collect()
}

#[test]
fn every_dry_run_predicts_a_refusal_that_changes_nothing() {
    assert_eq!(BTreeSet::from(REFUSED.map(|(name, _)| name)), documented());
    run_test(async {
        let cluster = TestCluster::begin("dry-runs", 3).await;
        cluster.whole().await;
        let (primary, standby) = (cluster.leader().await, cluster.standby().await);
        let dir = cluster.stage.plan.dir.display().to_string();
        fs::write(format!("{dir}/settings.toml"), "acks = 2\n[parameters]\nshared_buffers = 'many'\n")
            .unwrap();
        fs::write(format!("{dir}/databases.toml"), "databases.shop.owner = 'nobody'\n").unwrap();
        tanist(&cluster, &["site", "link", "west", "--output", &format!("{dir}/link")]);
        // A scheduled operation makes `release` refuse.
        tanist(&cluster, &["pause", "--at", "+2h"]);
        let revision = cluster.wait_until("the schedule", |status| !status.plans.is_empty()).await.revision;
        for (name, arguments) in REFUSED {
            let line = format!("{name} {arguments} --yes").replace("DIR", &dir);
            let line =
                line.replace("PRIMARY", primary.name.as_str()).replace("STANDBY", standby.name.as_str());
            let code = |line: &str| {
                let mut command = command(&cluster, &line.split_whitespace().collect::<Vec<_>>());
                command.envs([
                    ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
                    ("AWS_EC2_METADATA_DISABLED", "true"),
                ]);
                command.envs([("AWS_ACCESS_KEY_ID", "none"), ("AWS_SECRET_ACCESS_KEY", "none")]);
                let output = command.output().unwrap();
                let said = String::from_utf8_lossy(&output.stderr).into_owned();
                assert!(!output.status.success(), "{line}: {output:?}");
                (output.status.code(), said.find("TAN").map(|at| said[at..at + 7].to_string()))
            };
            assert_eq!(code(&format!("{line} --dry-run")), code(&line), "{line}");
            assert_eq!(cluster.revision().await, revision, "{line}");
        }
        cluster.writes_flow().await;
    });
}
