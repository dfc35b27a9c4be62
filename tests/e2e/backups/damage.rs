//! Damage in the repository or the database is detected, and every backup still listed as usable can be
//! restored.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use cluster::Lsn;
use os::{RunAs, durable};

use super::commands::{assert_fails, json, limited, stdout};
use super::host::Host;
use super::repository::Repository;
use super::source::{
    MANUAL, archive_wal, backup, command, enable, labels, list, quiet_cluster, set, sql,
    wait_until_continuous, wait_until_problem, wait_until_summary,
};
use crate::harness::{TestCluster, run_test, wait_until};

/// The kinds of repository file to damage, as `find` patterns. Consecutive random seeds cycle through them.
const KINDS: [&str; 7] = [
    "*/archive/*/0*/*-*",
    "*/bundle/*",
    "*/archive/*.history",
    "*/pg_data/*",
    "*/backup.manifest*",
    "*.info*",
    "*",
];

#[test]
fn backups_still_listed_as_usable_after_file_damage_can_be_restored() {
    run_test(damage_files("damage", 0..3, true));
}

#[test]
fn soak_encrypted_backups_still_listed_as_usable_after_damage_to_any_file_can_be_restored() {
    run_test(damage_files("damage-encrypted", 3..3 + seed_count(), true));
}

#[test]
fn soak_plain_backups_still_listed_as_usable_after_damage_to_any_file_can_be_restored() {
    run_test(damage_files("damage-plain", 3 + seed_count()..3 + 2 * seed_count(), false));
}

/// By default, each kind of file is changed, truncated and removed once.
fn seed_count() -> usize {
    std::env::var("TANIST_DAMAGE_SEEDS").map_or(3 * KINDS.len(), |count| count.parse().unwrap())
}

async fn damage_files(name: &str, seeds: Range<usize>, is_encrypted: bool) {
    let (cluster, plain) = quiet_cluster(name).await;
    let repository = if is_encrypted { plain.encrypted() } else { plain };
    enable(&cluster, &repository, &[MANUAL[0], MANUAL[1], "backup.incremental=true"]).await;
    let rows = fill(&cluster).await;
    let host = Host::new(&cluster.stage.plan, "r");
    let files = KINDS.map(|kind| {
        stdout(limited("find").arg(&repository.address).args(["-type", "f", "-size", "+0", "-path", kind]))
    });
    for seed in seeds {
        let mut candidates: Vec<&str> = files[seed % KINDS.len()].lines().collect();
        candidates.sort_unstable();
        let file = candidates[random(seed, "file") % candidates.len()];
        let original = fs::read(file).unwrap();
        let at = random(seed, "offset") % original.len();
        println!("seed {seed}: {} {file} at {at}", ["changing", "truncating", "removing"][seed % 3]);
        match seed % 3 {
            0 => fs::write(file, [&original[..at], &[!original[at]], &original[at + 1..]].concat()),
            1 => fs::write(file, &original[..at]),
            _ => fs::remove_file(file),
        }
        .unwrap();
        let verified = command(&cluster, &["backup", "verify"]).output().unwrap();
        assert!(
            verified.status.success() || String::from_utf8_lossy(&verified.stderr).contains("TAN1026"),
            "{verified:?}"
        );
        assert!(restore_all(&cluster, &host, &repository, &rows) > 0, "one file ruined every backup");
        durable::replace(file.as_ref(), &original, RunAs::for_server().unwrap()).unwrap();
    }
    backup(&cluster, &["verify"]).await;
    assert!(list(&cluster).backups.iter().all(|entry| entry.status == "usable"));
}

fn random(seed: usize, purpose: &str) -> usize {
    let mut hasher = DefaultHasher::new();
    (seed, purpose).hash(&mut hasher);
    hasher.finish().try_into().unwrap()
}

/// Takes backups on two timelines with rows in between, and returns the position after each row.
async fn fill(cluster: &TestCluster) -> Vec<Lsn> {
    sql(cluster, &cluster.leader().await, "CREATE TABLE steps ()");
    let mut rows = Vec::new();
    for (kind, args) in [('F', &["now"][..]), ('I', &["now"]), ('F', &["now", "--full"])] {
        assert!(backup(cluster, args).await.ends_with(kind));
        if kind == 'I' {
            cluster.hand_over().await;
            cluster.whole().await;
        }
        let primary = cluster.leader().await;
        for _ in 0..2 {
            sql(cluster, &primary, "INSERT INTO steps DEFAULT VALUES");
            rows.push(sql(cluster, &primary, "SELECT pg_current_wal_insert_lsn()").parse().unwrap());
            archive_wal(cluster).await;
        }
    }
    wait_until_continuous(cluster).await;
    rows
}

/// Restores each usable backup to the last row in its restorable WAL range, which replays all earlier points
/// too. Returns the number of backups.
fn restore_all(cluster: &TestCluster, host: &Host<'_>, repository: &Repository, rows: &[Lsn]) -> usize {
    let (offered, lsn) = (list(cluster), |text: &str| text.parse::<Lsn>().unwrap());
    let usable: Vec<_> = offered.backups.iter().filter(|entry| entry.status == "usable").collect();
    for entry in &usable {
        let start = lsn(&entry.stop_lsn);
        let end = offered.windows.iter().map(|window| lsn(&window.to_lsn)).find(|end| *end >= start).unwrap();
        let last = rows.iter().rfind(|row| (start..end).contains(row));
        let target = last.map_or(entry.label.clone(), Lsn::to_string);
        let count =
            host.query_at(repository, &target, &["--backup", &entry.label], "SELECT count(*) FROM steps");
        assert_eq!(
            count,
            rows.iter().filter(|row| *row <= last.unwrap_or(&start)).count().to_string(),
            "{offered:?}"
        );
    }
    usable.len()
}

#[test]
fn a_damaged_backup_is_replaced_and_invalid_pages_do_not_expire_the_last_good_one() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("bad-pages").await;
        enable(&cluster, &repository, &["backup.interval_s=366d", MANUAL[1]]).await;
        let first = wait_until_summary(&cluster, "a backup", |backups| backups.last_backup.is_some())
            .await
            .last_backup
            .unwrap();
        fs::remove_file(repository.find(&format!("*/{first}/bundle/1"))).unwrap();
        assert_fails(command(&cluster, &["backup", "verify"]), "TAN1026");
        wait_until_problem(&cluster, "TAN1078", true).await;
        let good = backup(&cluster, &["verify"]).await;
        assert!(good > first && list(&cluster).backups[0].status == "damaged");
        wait_until_problem(&cluster, "TAN1078", false).await;
        stdout(&mut set(&cluster, &MANUAL));
        let good = unreadable_manifests_are_not_relied_on(&cluster, &repository, &good).await;

        create_table_with_invalid_page(&cluster).await;
        for _ in 0..3 {
            assert_fails(command(&cluster, &["backup", "now", "--full"]), "invalid checksums");
        }
        wait_until_problem(&cluster, "TAN1078", true).await;
        let faulty =
            || list(&cluster).backups.iter().filter(|entry| entry.status == "checksum-errors").count();
        wait_until(|| faulty() == 2, "the oldest backup with invalid pages to expire").await;
        let host = Host::new(&cluster.stage.plan, "r");
        assert_eq!(json(host.restore(&repository, "latest", &["--dry-run"]))["backup"], good);
        assert_eq!(host.query_at(&repository, "latest", &[], "TABLE t"), "1");
        assert_eq!(
            host.query_at(&repository, &labels(&cluster).pop().unwrap(), &[], "SELECT 't'::regclass"),
            "t"
        );
    });
}

#[test]
fn damage_suspends_expiry_and_the_restore_test_finds_a_row_that_an_index_lacks() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("expiry-damage").await;
        enable(&cluster, &repository, &MANUAL).await;
        let primary = cluster.leader().await;
        let intact = backup(&cluster, &["now", "--full"]).await;
        create_table_with_invalid_page(&cluster).await;
        assert_eq!(command(&cluster, &["verify", "--rate", "0"]).output().unwrap().status.code(), Some(3));
        // The page in the shared buffers is written again, so the next backups have valid checksums.
        sql(&cluster, &primary, "INSERT INTO t VALUES (2); CHECKPOINT");
        // Expiry follows a backup, and precedes the next.
        for _ in 0..3 {
            backup(&cluster, &["now", "--full"]).await;
        }
        assert!(labels(&cluster).contains(&intact));
        stdout(&mut command(&cluster, &["verify", "--rate", "0"]));
        backup(&cluster, &["now", "--full"]).await;
        wait_until(|| labels(&cluster).len() == 2, "the older backups to expire").await;

        if cluster.stage.plan.pg_bin.join("pg_amcheck").exists() {
            let ready = |is_ready| {
                format!("UPDATE pg_index SET indisready = {is_ready} WHERE indrelid = 't'::regclass")
            };
            for statement in
                ["CREATE INDEX ON t (n)", &ready(false), "INSERT INTO t VALUES (3)", &ready(true)]
            {
                sql(&cluster, &primary, statement);
            }
            assert_fails(command(&cluster, &["backup", "verify"]), "lacks matching index tuple");
        }
    });
}

/// Creates the table `t` with one row, and overwrites part of its page on the primary's disk.
pub async fn create_table_with_invalid_page(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    sql(cluster, &primary, "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT 1 n");
    let path = "CHECKPOINT; SELECT current_setting('data_directory') || '/' || pg_relation_filepath('t')";
    let file = File::options().write(true).open(sql(cluster, &primary, path)).unwrap();
    file.write_all_at(b"flipped", 4096).unwrap();
}

/// Removes and then corrupts the manifests of the full backup `label`. Returns the label of its replacement.
async fn unreadable_manifests_are_not_relied_on(
    cluster: &TestCluster,
    repository: &Repository,
    label: &str,
) -> String {
    let (host, primary) = (Host::new(&cluster.stage.plan, "manifest"), cluster.leader().await);
    let copies = ["", ".copy"].map(|suffix| repository.find(&format!("*/{label}/backup.manifest{suffix}")));
    copies.iter().for_each(|file| fs::remove_file(file).unwrap());
    host.assert_refuses(host.restore(repository, "latest", &["--dry-run"]), "TAN1008");
    copies.iter().for_each(|file| fs::write(file, "[backrest]\nback").unwrap());
    host.assert_refuses(host.restore(repository, "latest", &["--dry-run"]), "TAN1008");
    // CREATE DATABASE rejects a newline as of PostgreSQL 19.
    sql(cluster, &primary, "CREATE DATABASE ab");
    sql(cluster, &primary, "UPDATE pg_database SET datname = 'a\nb' WHERE datname = 'ab'");
    assert_fails(command(cluster, &["backup", "now"]), "TAN1033");
    sql(cluster, &primary, "DROP DATABASE \"a\nb\"");
    let replacement = backup(cluster, &["now"]).await;
    assert!(replacement.ends_with('F'));
    replacement
}
