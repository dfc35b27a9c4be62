//! Damaged data files are found and blamed on the right member, and never replace good ones.

mod false_alarms;
mod invalid_primary;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;

use api::Status;
use api::verification::Verification;
use cluster::operation::Outcome;
use playground::layout::PlannedNode;

use crate::harness::{
    TestCluster, local_sql, run_test, tanist, try_local_sql, try_tanist, wait_until, wait_until_async,
};
use crate::proxy::client;
use crate::random::Random;
use crate::storage::is_recloned_by;

const PAGE: u64 = 8192;
const DAMAGED: &str = "TAN1200";

/// A member, a file and a block.
type Finding = (String, String, u32);

/// Runs `tanist verify` at full speed, and returns what it blames for certain.
fn verify(cluster: &TestCluster, args: &[&str]) -> BTreeSet<Finding> {
    let (result, exit_code) = run_verify(cluster, args);
    let mut found = BTreeSet::new();
    for member in &result.members {
        assert!(member.is_included && member.damage.iter().all(|damage| damage.is_certain), "{member:?}");
        found.extend(
            member.damage.iter().map(|one| (member.name.clone(), one.file.clone(), one.block.unwrap_or(0))),
        );
    }
    assert_eq!(exit_code, Some(if found.is_empty() { 0 } else { 3 }));
    found
}

/// Requires that no run finds damage, and that one includes all members. A standby is left out while it restarts,
/// which it may do unasked after a clone or a rewind, to load a logical slot.
pub async fn wait_until_all_copies_are_verified(cluster: &TestCluster) {
    let includes_all = || {
        let (result, exit_code) = run_verify(cluster, &[]);
        assert!(result.members.iter().all(|member| member.damage.is_empty()), "{result:?}");
        let is_complete = result.members.iter().all(|member| member.is_included);
        assert!(!is_complete || exit_code == Some(0), "{exit_code:?}: {result:?}");
        is_complete
    };
    wait_until(includes_all, "a verification of all members").await;
}

fn run_verify(cluster: &TestCluster, args: &[&str]) -> (Verification, Option<i32>) {
    let document = cluster.stage.document();
    let mut command = Command::new(&cluster.stage.plan.binary);
    command.args(["--api", &document.api.join(","), "--token-file"]).arg(&document.token_file);
    let output = command.args(["verify", "--json", "--rate", "0"]).args(args).output().unwrap();
    let result: Verification =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(result.outcome, Some(Outcome::Completed), "{result:?}");
    (result, output.status.code())
}

fn show(cluster: &TestCluster) -> Verification {
    serde_json::from_str(&tanist(cluster, &["verify", "--show", "--json"])).unwrap()
}

fn path(cluster: &TestCluster, node: &PlannedNode, file: &str) -> PathBuf {
    cluster.stage.plan.node_dir(node).join("pgdata").join(file)
}

fn open(cluster: &TestCluster, node: &PlannedNode, file: &str) -> File {
    File::options().write(true).open(path(cluster, node, file)).unwrap()
}

fn others(cluster: &TestCluster, node: &PlannedNode) -> Vec<PlannedNode> {
    cluster.stage.plan.data_nodes().filter(|other| other.name != node.name).cloned().collect()
}

/// Creates a table and its index `NAME_pkey`, which nothing changes afterward, and returns the table's file.
fn create_table(cluster: &TestCluster, primary: &PlannedNode, name: &str) -> String {
    let sql = format!(
        "CREATE TABLE {name} (id int PRIMARY KEY, note text) WITH (autovacuum_enabled = off);
         INSERT INTO {name} SELECT id * 2, md5(id::text) FROM generate_series(1, 4000) id;
         SELECT count(note) FROM {name}"
    );
    local_sql(cluster, primary, &sql);
    file_of(cluster, primary, name)
}

fn file_of(cluster: &TestCluster, primary: &PlannedNode, relation: &str) -> String {
    local_sql(cluster, primary, &format!("SELECT pg_relation_filepath('{relation}')"))
}

fn has_problem(status: &Status, code: &str, node: &PlannedNode) -> bool {
    status.problems.iter().any(|problem| problem.code == code && problem.subject == node.name.as_str())
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    ChangedByte,
    ZeroedPage,
    OldPage,
    ShortFile,
    MissingFile,
}

/// Damages one copy, and returns the block that must be named.
fn plant(
    cluster: &TestCluster,
    (node, file): (&PlannedNode, &str),
    fault: Fault,
    old: &[u8],
    random: &mut Random,
) -> u64 {
    // The first pages of a B-tree are its metapage and its root.
    let block = 4 + random.below(old.len() as u64 / PAGE - 5);
    let (at, target) = (block * PAGE, open(cluster, node, file));
    match fault {
        Fault::ChangedByte => {
            let at = at + random.below(PAGE);
            target
                .write_all_at(&[fs::read(path(cluster, node, file)).unwrap()[at as usize] ^ 16], at)
                .unwrap();
        }
        Fault::ZeroedPage => target.write_all_at(&[0; PAGE as usize], at).unwrap(),
        Fault::OldPage => target.write_all_at(&old[at as usize..][..PAGE as usize], at).unwrap(),
        Fault::ShortFile => target.set_len(at).unwrap(),
        Fault::MissingFile => {
            fs::rename(path(cluster, node, file), path(cluster, node, &format!("{file}_lost"))).unwrap();
            return 0;
        }
    }
    block
}

async fn check_planted_faults(cluster: &TestCluster, primary: &PlannedNode, random: &mut Random) {
    let mut cases = Vec::new();
    for fault in [Fault::ChangedByte, Fault::ZeroedPage, Fault::OldPage, Fault::ShortFile, Fault::MissingFile]
    {
        for suffix in ["", "_pkey"] {
            for node in [primary.clone(), random.choose(&others(cluster, primary))] {
                let table = format!("t{}", cases.len());
                create_table(cluster, primary, &table);
                cases.push((fault, node, file_of(cluster, primary, &format!("{table}{suffix}")), table));
            }
        }
    }
    assert_eq!(verify(cluster, &[]), BTreeSet::new());
    let read = |node, file: &str| fs::read(path(cluster, node, file)).unwrap();
    let old: Vec<Vec<u8>> = cases.iter().map(|(_, node, file, _)| read(node, file)).collect();
    for (.., table) in &cases {
        // This changes every page of the table and of the index.
        local_sql(cluster, primary, &format!("UPDATE {table} SET id = id + 1 WHERE id % 100 = 0"));
    }
    assert_eq!(verify(cluster, &[]), BTreeSet::new());
    let intact: Vec<Vec<u8>> = cases.iter().map(|(_, node, file, _)| read(node, file)).collect();

    let mut planted = BTreeSet::new();
    for ((fault, node, file, _), old) in cases.iter().zip(&old) {
        let block = plant(cluster, (node, file), *fault, old, random);
        planted.insert((node.name.to_string(), file.clone(), block as u32));
    }
    assert_eq!(verify(cluster, &[]), planted, "seed {}", random.seed);
    let status =
        cluster.wait_until("damage on the primary", |status| has_problem(status, DAMAGED, primary)).await;
    assert!(
        status.problems.iter().any(|problem| problem.what.contains(" in database postgres ")),
        "{status:?}"
    );

    for ((_, node, file, _), intact) in cases.iter().zip(&intact) {
        let _ = fs::rename(path(cluster, node, &format!("{file}_lost")), path(cluster, node, file));
        open(cluster, node, file).write_all_at(intact, 0).unwrap();
    }
    // The third case is in the index of its table.
    planted.retain(|(_, file, _)| *file != cases[2].2);
    assert_eq!(verify(cluster, &["--database", "postgres", "--table", "t2"]), planted);
    assert_eq!(verify(cluster, &["--database", "postgres"]), BTreeSet::new());
}

async fn check_commit_status(cluster: &TestCluster, primary: &PlannedNode, random: &mut Random) {
    let xid: u64 = local_sql(cluster, primary, "SELECT xmin FROM t0 WHERE id = 2").parse().unwrap();
    // A server would write the current page again.
    let burn = "DO $$ BEGIN FOR n IN 1..33000 LOOP PERFORM txid_current(); ROLLBACK; END LOOP; END $$";
    local_sql(cluster, primary, burn);
    assert_eq!(verify(cluster, &[]), BTreeSet::new());
    for node in [primary.clone(), random.choose(&others(cluster, primary))] {
        let (file, at) = ("pg_xact/0000", xid / 4);
        let byte = fs::read(path(cluster, &node, file)).unwrap()[at as usize];
        open(cluster, &node, file).write_all_at(&[byte ^ (3 << (xid % 4 * 2))], at).unwrap();
        assert_eq!(verify(cluster, &[]), [(node.name.to_string(), file.to_string(), 0)].into());
        open(cluster, &node, file).write_all_at(&[byte], at).unwrap();
        assert_eq!(verify(cluster, &[]), BTreeSet::new());
    }

    // Recovery fills a lost file with zeros, which is noticed without a verification.
    let standby = random.choose(&others(cluster, primary));
    cluster.stage.stop(&standby);
    open(cluster, &standby, "pg_xact/0000").write_all_at(&[0; PAGE as usize], 0).unwrap();
    cluster.stage.start(&standby).unwrap();
    cluster.wait_until("the lost commits", |status| has_problem(status, DAMAGED, &standby)).await;
    cluster.reinit(&standby).await;
    cluster
        .wait_until("the repair", |s| s.why_unsettled().is_none() && !has_problem(s, DAMAGED, &standby))
        .await;
    cluster.whole().await;
}

async fn check_control(cluster: &TestCluster) {
    for args in
        [&["--database", "none"][..], &["--database", "postgres", "--table", "a.b'.c.d"], &["--resume"]]
    {
        let refusal = try_tanist(cluster, &[&["verify"], args].concat()).unwrap_err();
        assert!(refusal.contains("TAN1204"), "{refusal}");
    }
    tanist(cluster, &["verify", "--rate", "1", "--no-wait"]);
    assert!(try_tanist(cluster, &["verify"]).unwrap_err().contains("TAN1205"));
    cluster
        .wait_until("progress", |s| {
            s.operations.iter().any(|one| one.kind == "verification" && one.percent > Some(0))
        })
        .await;
    tanist(cluster, &["operation", "cancel", "verification"]);
    let canceled = show(cluster);
    assert!(canceled.outcome == Some(Outcome::Canceled) && canceled.percent < 100, "{canceled:?}");
    cluster.hand_over().await;
    cluster.whole().await;
    assert_eq!(verify(cluster, &["--resume"]), BTreeSet::new());
    let resumed = show(cluster);
    assert_eq!(resumed.began_ms, canceled.began_ms);
    let is_shown =
        |status: &Status| status.members.iter().all(|member| member.verified_ms == resumed.ended_ms);
    cluster.wait_until("the time of the verification", is_shown).await;
    assert!(tanist(cluster, &["status"]).contains("Last verification of the data: "));
}

#[test]
fn planted_damage_is_blamed_on_the_right_member() {
    run_test(async {
        let (cluster, mut random) = (TestCluster::begin("planted", 3).await, Random::new(1));
        cluster.whole().await;
        let primary = cluster.leader().await;
        check_planted_faults(&cluster, &primary, &mut random).await;
        check_commit_status(&cluster, &primary, &mut random).await;
        check_control(&cluster).await;
        cluster.end().await;
    });
}

/// A reader's checksum error keeps the standby from readers and from the next promotion.
async fn check_checksum_failure(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    let file = create_table(cluster, &primary, "customers");
    assert_eq!(verify(cluster, &[]), BTreeSet::new());
    let [bad, good] = others(cluster, &primary).try_into().unwrap();
    tanist(cluster, &["member", "set", bad.name.as_str(), "--priority", "9"]);
    cluster.stage.stop(&bad);
    open(cluster, &bad, &file).write_all_at(b"?", 3 * PAGE + 8000).unwrap();
    cluster.stage.start(&bad).unwrap();
    wait_until(
        || try_local_sql(cluster, &bad, "TABLE customers").is_err_and(|why| why.contains("invalid page")),
        "an error",
    )
    .await;
    cluster.wait_until("the checksum failure", |status| has_problem(status, DAMAGED, &bad)).await;
    let reader = client(&cluster.stage.document().read_url).await;
    wait_until_async(async || reader.batch_execute("TABLE customers").await.is_ok(), "an intact standby")
        .await;
    assert!(try_tanist(cluster, &["switchover", "--to", bad.name.as_str()]).unwrap_err().contains("damaged"));

    // The verdict outlasts a restart.
    wait_until(
        || {
            fs::read_to_string(cluster.stage.plan.node_dir(&bad).join("verification.json"))
                .unwrap()
                .contains("checksum")
        },
        "the file",
    )
    .await;
    cluster.stage.stop(&bad);
    cluster.stage.start(&bad).unwrap();
    cluster
        .wait_until("its return", |status| {
            status.why_unsettled().is_none() && has_problem(status, DAMAGED, &bad)
        })
        .await;
    cluster.lose_leader().await;
    assert_eq!(cluster.leader().await.name, good.name);
    cluster.whole().await;
    tanist(cluster, &["reinit", bad.name.as_str()]);
    cluster
        .wait_until("the repair", |status| {
            status.why_unsettled().is_none() && !has_problem(status, DAMAGED, &bad)
        })
        .await;
}

/// The former primary is not rewound to one that has lost pages, but VACUUM and DROP are no obstacle.
async fn check_rewind(cluster: &TestCluster) {
    let (old, term) = (cluster.leader().await, cluster.term().await);
    let [_, _, file] = ["emptied", "dropped", "invoices"].map(|table| create_table(cluster, &old, table));
    assert_eq!(verify(cluster, &[]), BTreeSet::new());
    let standbys = others(cluster, &old);
    standbys.iter().for_each(|node| cluster.stage.kill(node));
    local_sql(cluster, &old, "SET synchronous_commit = local; CREATE TABLE astray AS SELECT 1");
    cluster.stage.kill(&old);
    standbys.iter().for_each(|node| cluster.stage.start(node).unwrap());
    cluster.next_term(term).await;
    let bad = cluster.leader().await;
    local_sql(cluster, &bad, "DELETE FROM emptied; DROP TABLE dropped");
    let is_truncated = || {
        local_sql(cluster, &bad, "VACUUM emptied");
        local_sql(cluster, &bad, "SELECT pg_relation_size('emptied')") == "0"
    };
    wait_until(is_truncated, "a truncation").await;
    open(cluster, &bad, &file).set_len(5 * PAGE).unwrap();

    let size = fs::metadata(path(cluster, &old, &file)).unwrap().len();
    cluster.stage.start(&old).unwrap();
    let is_kept = |status: &Status| {
        status.problems.iter().any(|one| one.what.contains("lacks pages of public.invoices"))
    };
    cluster.wait_until("the refusal", is_kept).await;
    assert_eq!(fs::metadata(path(cluster, &old, &file)).unwrap().len(), size);
    let good = standbys.iter().find(|node| node.name != bad.name).unwrap();
    tanist(cluster, &["switchover", "--to", good.name.as_str()]);
    // Nobody asks for this comparison of the sizes.
    let status = cluster
        .wait_until("a majority", |s| s.why_unsettled().is_none() && has_problem(s, DAMAGED, &bad))
        .await;
    assert!(status.problems.iter().any(|one| one.advice.contains(&format!("tanist reinit {}", bad.name))));
    assert_eq!(local_sql(cluster, &old, "SELECT count(note) FROM invoices"), "4000");

    // A damaged primary is not copied, unless the operator accepts that.
    let key = format!("{}/file:{file}", bad.name);
    tanist(cluster, &["problem", "accept", DAMAGED, &key]);
    wait_until(|| try_tanist(cluster, &["switchover", "--to", bad.name.as_str()]).is_ok(), "a switchover")
        .await;
    tanist(cluster, &["problem", "reopen", DAMAGED, &key]);
    cluster
        .wait_until("damage", |s| {
            s.why_unsettled().is_none() && s.outlook.successor.is_some() && has_problem(s, DAMAGED, &bad)
        })
        .await;
    cluster.writes_flow().await;
    assert!(try_tanist(cluster, &["reinit", old.name.as_str()]).unwrap_err().contains("TAN1202"));
}

/// The third member decides although the pages are still only in its shared buffers.
async fn check_recent_table(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    let (file, bad) = (create_table(cluster, &primary, "recent"), cluster.standby().await);
    let end = local_sql(cluster, &primary, "CHECKPOINT; SELECT pg_current_wal_lsn()");
    let replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
    wait_until(|| local_sql(cluster, &bad, &replayed) == "t", "the checkpoint").await;
    local_sql(cluster, &bad, "CHECKPOINT");
    cluster.stage.stop(&bad);
    open(cluster, &bad, &file).set_len(5 * PAGE).unwrap();
    cluster.stage.start(&bad).unwrap();
    let status = cluster.wait_until("a verdict", |status| has_problem(status, DAMAGED, &bad)).await;
    assert!(!has_problem(&status, "TAN1201", &primary), "{status:?}");
    cluster.reinit(&bad).await;
    cluster.wait_until("the repair", |s| s.why_unsettled().is_none() && !has_problem(s, DAMAGED, &bad)).await;
}

/// A backup that lacks pages does not replace a copy that has them, but an intact backup does.
async fn check_clone_from_backup(cluster: &TestCluster) {
    let (primary, standby) = (cluster.leader().await, cluster.standby().await);
    let file = create_table(cluster, &primary, "payments");
    let (dir, backup) = (cluster.stage.plan.node_dir(&standby), cluster.stage.plan.dir.join("backup"));
    let mut command = Command::new(cluster.stage.plan.pg_bin.join("pg_basebackup"));
    command.args(["-c", "fast", "-U", "postgres", "-p", &primary.postgres.to_string(), "-h"]);
    command.arg(cluster.stage.plan.node_dir(&primary).join("run")).arg("-D").arg(&backup);
    assert!(command.status().unwrap().success());
    fs::write(backup.join("restored"), "").unwrap();
    assert!(Command::new("chmod").args(["-R", "a+rX"]).arg(&backup).status().unwrap().success());
    let restore = format!("cp -r {}/. $PGDATA && chmod -R go= $PGDATA", backup.display());
    let section = format!("\n[replica]\nmethods = ['command']\ncommand = ['/bin/sh', '-c', '{restore}']\n");
    let config = fs::read_to_string(dir.join("tanist.toml")).unwrap();
    let restart_with = async |config: &str| {
        cluster.stage.stop(&standby);
        fs::write(dir.join("tanist.toml"), config).unwrap();
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
    };
    restart_with(&(config.clone() + &section)).await;
    for is_intact in [true, false] {
        if !is_intact {
            File::options().write(true).open(backup.join(&file)).unwrap().set_len(5 * PAGE).unwrap();
        }
        assert_eq!(verify(cluster, &[]), BTreeSet::new());
        is_recloned_by(cluster, &standby, async || cluster.reinit(&standby).await).await;
        assert_eq!(path(cluster, &standby, "restored").exists(), is_intact);
        assert_eq!(local_sql(cluster, &standby, "SELECT count(note) FROM payments"), "4000");
    }
    restart_with(&config).await;
}

#[test]
fn damaged_copy_is_not_promoted_and_replaces_no_other() {
    run_test(async {
        let cluster = TestCluster::begin("damaged", 3).await;
        cluster.whole().await;
        check_recent_table(&cluster).await;
        check_clone_from_backup(&cluster).await;
        check_checksum_failure(&cluster).await;
        check_rewind(&cluster).await;
        cluster.end().await;
    });
}
