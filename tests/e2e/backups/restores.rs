//! A restored database contains exactly the transactions that committed before the restore target.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader};

use std::process::{Command, Stdio};
use std::time::Duration;

use checker::{CommitOutcome, History};
use fault_matrix::fault;

use super::commands::{SECRET, assert_fails, json, limited, paused_psql, stdout};
use super::host::Host;
use super::repository::Repository;
use super::s3::{S3Server, assert_keeps_the_secret};
use super::source::{self, MANUAL, unix_time, wait_until_summary};
use crate::harness::{TestCluster, run_test, wait_until};

const LEDGER: &str = "SELECT client, seq FROM ledger";

type Rows = BTreeSet<(u32, u64)>;

/// A restore target time, with the write load's elapsed time just before and just after it.
struct Moment {
    before: Duration,
    time: String,
    after: Duration,
}

impl Moment {
    fn now(cluster: &TestCluster) -> Self {
        let load = cluster.load.as_ref().unwrap();
        let (before, now, after) = (load.elapsed(), unix_time(), load.elapsed());
        let date = format!("--date=@{}.{:06}", now.as_secs(), now.subsec_micros());
        // Use a time zone other than UTC, so that the test fails if the offset is ignored.
        let time = stdout(limited("date").env("TZ", "IST-5:30").arg(date).arg("+%F %T.%6N%:z"));
        Self { before, time, after }
    }

    /// Asserts that `restored` has every row acknowledged before this moment, and none that was sent after it
    /// or that the source cluster lacks. Commits that were in flight, or whose result was lost in a crash,
    /// may be present or absent, because the client does not know their commit time.
    fn assert_exact(&self, restored: &Rows, kept: &Rows, history: &History) {
        let acknowledged =
            history.with(CommitOutcome::Acknowledged).filter(|write| write.ended < self.before);
        let required: Rows = acknowledged.map(checker::Operation::key).collect();
        let sent = history.operations.iter().filter(|write| write.sent <= self.after);
        let allowed: Rows = sent.map(checker::Operation::key).filter(|row| kept.contains(row)).collect();
        assert!(!required.is_empty() && allowed.len() < kept.len(), "{} is not amid the load", self.time);
        let missing: Vec<_> = required.difference(restored).collect();
        let extra: Vec<_> = restored.difference(&allowed).collect();
        assert!(
            missing.is_empty() && extra.is_empty(),
            "{}: missing {missing:?}, extra {extra:?}",
            self.time
        );
    }
}

#[test]
fn point_in_time_restores_are_exact_across_three_failovers() {
    run_test(async {
        let mut cluster = TestCluster::begin("pitr", 3).await;
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        restore_five_moments(&mut cluster, &repository).await;
    });
}

#[test]
fn backup_and_wal_are_restored_from_s3_and_leak_no_key() {
    let Some(program) = S3Server::program() else { return };
    run_test(async {
        let mut cluster = TestCluster::begin("s3", 1).await;
        let dir = cluster.stage.plan.dir.clone();
        let server = S3Server::start(&program, &dir).await;
        let test = Box::pin(async {
            let repository = server.repository(SECRET);
            source::enable(&cluster, &repository, &MANUAL).await;
            let label = source::backup(&cluster, &["now"]).await;
            let moment = after_backup(&cluster, Some(&label)).await;
            cluster.writes_flow().await;
            let history = cluster.load.take().unwrap().finish().await;
            let kept = rows(&source::sql(&cluster, &cluster.leader().await, LEDGER));
            source::wait_until_continuous(&cluster).await;
            cluster.stage.stop_all();

            let mut host = Host::new(&cluster.stage.plan, "copy");
            json(host.restore(&repository, &moment.time, &[]));
            host.start().await;
            moment.assert_exact(&rows(&host.sql(LEDGER)), &kept, &history);
        });
        assert_keeps_the_secret(&dir, test).await;
    });
}

#[test]
fn soak_point_in_time_restores_from_s3_are_exact_and_leak_no_key() {
    let Some(program) = S3Server::program() else { return };
    run_test(async {
        let mut cluster = TestCluster::begin("pitr-s3", 3).await;
        let dir = cluster.stage.plan.dir.clone();
        let server = S3Server::start(&program, &dir).await;
        let test = Box::pin(async {
            let wrong_key = server.repository(&format!("{SECRET}-mistyped"));
            assert_fails(wrong_key.set(source::command(&cluster, &[])), "TAN1013");
            restore_five_moments(&mut cluster, &server.repository(SECRET)).await;
        });
        assert_keeps_the_secret(&dir, test).await;
    });
}

async fn restore_five_moments(cluster: &mut TestCluster, repository: &Repository) {
    source::enable(cluster, repository, &[]).await;
    let (moments, newest_backup) = fail_over_three_times(cluster).await;
    let history = cluster.load.take().unwrap().finish().await;
    let kept = rows(&source::sql(cluster, &cluster.leader().await, LEDGER));
    wait_until_summary(cluster, "the scheduled restore test", |backups| backups.last_verified_ms.is_some())
        .await;
    source::wait_until_continuous(cluster).await;

    cluster.stage.stop_all();
    let plan = &cluster.stage.plan;
    for dir in plan.nodes.iter().map(|node| plan.node_dir(node)) {
        // Renamed instead of deleted, to keep the logs.
        fs::rename(&dir, dir.with_extension("gone")).unwrap();
    }
    let (files, list) = (repository.files(), repository.list(plan));
    assert!(list.windows.len() == 1 && list.broken_chain.is_none(), "{list:?}");
    for (number, moment) in (1..).zip(&moments) {
        let mut host = Host::new(plan, &format!("r{number}"));
        let restored = json(host.restore(repository, &moment.time, &[]));
        host.start().await;
        moment.assert_exact(&rows(&host.sql(LEDGER)), &kept, &history);
        if number == moments.len() {
            // Labels sort by time, and the daily backup may have been due during the test.
            assert!(restored["backup"].as_str().unwrap() >= newest_backup.as_str(), "{restored}");
            assert_independent(&host, repository);
        }
    }
    assert_eq!(repository.files(), files, "a restore wrote to its source's repository");
}

/// Returns five restore targets, and the label of a backup taken between the last two. Restoring the fourth
/// target must replay WAL across three failovers.
async fn fail_over_three_times(cluster: &TestCluster) -> ([Moment; 5], String) {
    let first = after_backup(cluster, None).await;
    cluster.full_load().await;

    let (primary, term) = (cluster.leader().await, cluster.term().await);
    fault::kill_node(&cluster.stage, &primary);
    let without_primary = Moment::now(cluster);
    cluster.next_term(term).await;
    cluster.stage.start(&primary).unwrap();
    cluster.whole().await;

    // This moment is in a segment that its primary never archives.
    let (primary, term) = (cluster.leader().await, cluster.term().await);
    let before_crash = Moment::now(cluster);
    cluster.writes_flow().await;
    assert!(fault::kill_postmaster(&cluster.stage, &primary));
    cluster.next_term(term).await;
    cluster.whole().await;

    cluster.lose_leader().await;
    let after_promotion = Moment::now(cluster);
    cluster.whole().await;
    let label = source::backup(cluster, &["now"]).await;
    let last = after_backup(cluster, Some(&label)).await;
    cluster.writes_flow().await;
    ([first, without_primary, before_crash, after_promotion, last], label)
}

/// Returns a restore target after the end of the backup `label`, or of the first backup if `label` is `None`.
async fn after_backup(cluster: &TestCluster, label: Option<&str>) -> Moment {
    // pgBackRest records the end of a backup in whole seconds.
    let has_passed = |ms| unix_time() > Duration::from_millis(ms) + Duration::from_secs(1);
    let summary = wait_until_summary(cluster, "a backup", |backups| {
        backups.last_backup.is_some() && backups.last_backup.as_deref() >= label
    });
    let ended_ms = summary.await.last_backup_ms.unwrap();
    wait_until(|| has_passed(ended_ms), "the second after the backup").await;
    Moment::now(cluster)
}

fn assert_independent(host: &Host<'_>, source: &Repository) {
    assert_fails(source.set(host.tanist()), "TAN1014");
    let status = host.status().unwrap();
    assert!(status.backups.is_none() && status.members.len() == 1, "{status:?}");
    assert_eq!(host.sql("SHOW archive_mode"), "off");
    assert_eq!(host.sql("INSERT INTO ledger VALUES (99, 1) RETURNING client"), "99");
    host.sql("SELECT pg_switch_wal()");
}

fn rows(printed: &str) -> Rows {
    let columns = printed.lines().map(|line| line.split_once('|').unwrap());
    columns.map(|(client, seq)| (client.parse().unwrap(), seq.parse().unwrap())).collect()
}

#[test]
fn soak_restore_pauses_at_a_backup_lsn_or_restore_point_and_can_be_resumed_or_canceled() {
    const STEPS: &str = "SELECT count(*) FROM steps";
    run_test(async {
        let cluster = TestCluster::begin("targets", 3).await;
        let plan = &cluster.stage.plan;
        let repository = Repository::directory(plan, "repository");
        source::enable(&cluster, &repository, &[MANUAL[0], MANUAL[1], "work_mem=9MB"]).await;
        source::sql(&cluster, &cluster.leader().await, "CREATE TABLE steps ()");
        let mut targets = vec![source::backup(&cluster, &["now"]).await];
        for target in
            ["pg_current_wal_insert_lsn()", "'release' FROM pg_create_restore_point('release')", "'latest'"]
        {
            cluster.lose_leader().await;
            cluster.whole().await;
            let primary = cluster.leader().await;
            source::sql(&cluster, &primary, "INSERT INTO steps DEFAULT VALUES");
            targets.push(source::sql(&cluster, &primary, &format!("SELECT {target}")));
            // A later commit ensures that the standbys have the restore point.
            cluster.writes_flow().await;
        }
        source::wait_until_continuous(&cluster).await;

        let mut host = Host::new(plan, "r");
        host.assert_refuses(host.restore(&repository, "no-such-point", &[]), "TAN1022");
        for (steps, target) in targets.iter().enumerate() {
            let paused = json(host.restore(&repository, target, &["--pause"]));
            assert_eq!(stdout(&mut paused_psql(plan, &paused, STEPS)), steps.to_string(), "at {target}");
            assert_eq!(stdout(&mut paused_psql(plan, &paused, "SHOW listen_addresses")), "");
            assert_fails(paused_psql(plan, &paused, "DROP TABLE steps"), "read-only");
            assert_eq!(json(host.conclude("--cancel"))["changed"], true);
            assert_eq!(host.files(), "");
        }
        host.assert_refuses(host.conclude("--resume"), "TAN1057");

        kill_during("recovery:", &host.restore(&repository, "latest", &["--pause"]));
        assert_eq!(json(host.conclude("--cancel"))["changed"], true);
        assert_eq!(host.files(), "");
        // The second run resumes the first. A restore to another target then removes their files.
        for step in ["restore:", "recovery:"] {
            kill_during(step, &host.restore(&repository, "latest", &[]));
        }
        json(host.restore(&repository, "release", &["--pause"]));
        assert_fails(host.restore(&repository, "latest", &[]), "TAN1056");
        assert_eq!(json(host.conclude("--resume"))["state"], "restored");
        host.assert_refuses(host.restore(&repository, "latest", &[]), "TAN0036");
        host.start().await;
        assert_eq!([STEPS, "SHOW work_mem"].map(|sql| host.sql(sql)), ["2", "9MB"]);
        assert_independent(&host, &repository);
        drop(host);
        cluster.end().await;
    });
}

/// Runs `restore` without its `timeout` wrapper, and sends it `SIGKILL` when it reports `step`.
pub fn kill_during(step: &str, restore: &Command) {
    let mut words = restore.get_args().skip(2);
    let mut command = Command::new(words.next().unwrap());
    let mut child = command.args(words).current_dir("/").stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    let was_reported = lines.any(|line| line.unwrap().starts_with(step));
    child.kill().unwrap();
    let status = child.wait().unwrap();
    assert!(was_reported && status.code().is_none(), "{command:?} ended before {step} with {status}");
}
