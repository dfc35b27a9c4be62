//! Kills each member, and all at once, in each step of a major upgrade and of a restore in place.
//!
//! `TANIST_E2E_ROUNDS=stage/partner,finish/,/all` runs only the rounds whose names contain one of these strings.

mod holds;
mod round;

use std::fs;
use std::path::PathBuf;

use cluster::operation::{OperationKind, Outcome};
use os::{RunAs, durable};
use postgres::layout::WORKSPACES;

use crate::backups::repository::Repository;
use crate::backups::source::{self, MANUAL, sql};
use crate::harness::{TestCluster, run_test, tanist, wait_until};
use holds::Point;
use round::{CONTENTS, Round, Victim};

#[test]
fn major_upgrade_with_default_timing_completes_although_its_primary_is_killed() {
    run_test(async {
        let wrappers = holds::write_wrappers("upgrade-kill-bin");
        let mut cluster = begin("upgrade-kill", wrappers.join("tanist")).await;
        let round =
            Round { kind: OperationKind::MajorUpgrade, point: Point::Install, victim: Victim::Source };
        assert_eq!(Box::pin(round.run(&mut cluster, &wrappers)).await, Outcome::Completed);
        failed_clean_up_is_retried(&cluster).await;
    });
}

#[test]
fn restore_in_place_completes_although_its_primary_is_killed() {
    let round = Round { kind: OperationKind::RestoreInPlace, point: Point::Install, victim: Victim::Source };
    run_test(restore_in_rounds("restore-kill", vec![round]));
}

#[test]
fn soak_major_upgrade_is_atomic_whichever_member_dies() {
    run_test(async {
        let (wrappers, mut reusable) = (holds::write_wrappers("upgrade-wrappers"), None);
        for round in selected_rounds(OperationKind::MajorUpgrade) {
            let mut cluster = match reusable.take() {
                Some(cluster) => cluster,
                None => begin_patient("upgrade-faults", wrappers.join("tanist")).await,
            };
            if Box::pin(round.run(&mut cluster, &wrappers)).await == Outcome::RolledBack {
                reusable = Some(cluster);
            }
        }
    });
}

#[test]
fn soak_restore_in_place_is_atomic_whichever_member_dies() {
    run_test(restore_in_rounds("restore-faults", selected_rounds(OperationKind::RestoreInPlace)));
}

async fn failed_clean_up_is_retried(cluster: &TestCluster) {
    let standby = cluster.standby().await;
    cluster.stage.kill(&standby);
    let dir = cluster.stage.plan.node_dir(&standby);
    let workspace = dir.join(WORKSPACES).join("pgsql_tmp.1");
    // The agent expects a file here, and cannot unlink a directory.
    let obstacle = workspace.join("complete");
    for path in [&dir.join(WORKSPACES), &workspace, &obstacle] {
        durable::make_dir(path, 0o755, RunAs::for_server().unwrap()).unwrap();
    }
    cluster.stage.start(&standby).unwrap();
    let log = || fs::read_to_string(dir.join("tanist.log")).unwrap();
    wait_until(|| log().contains("pgsql_tmp.1/complete"), "the clean-up to fail").await;

    fs::remove_dir(obstacle).unwrap();
    wait_until(|| !workspace.exists(), "the clean-up").await;
}

async fn restore_in_rounds(name: &str, rounds: Vec<Round>) {
    let wrappers = holds::write_wrappers(&format!("{name}-bin"));
    let mut cluster = begin_patient(name, wrappers.join("tanist")).await;
    source::enable(&cluster, &Repository::directory(&cluster.stage.plan, "repository"), &MANUAL).await;
    source::backup(&cluster, &["now"]).await;
    source::wait_for_next_second().await;
    for round in rounds {
        Box::pin(round.run(&mut cluster, &wrappers)).await;
        source::wait_until_continuous(&cluster).await;
    }
    source::backup(&cluster, &["verify"]).await;
}

/// The rounds that must complete come last, because an upgraded cluster cannot be used again.
fn selected_rounds(kind: OperationKind) -> Vec<Round> {
    let filter = std::env::var("TANIST_E2E_ROUNDS").unwrap_or_default();
    let all = Point::all(kind).flat_map(|point| Victim::ALL.map(|victim| Round { kind, point, victim }));
    let mut rounds: Vec<_> =
        all.filter(|round| filter.split(',').any(|part| round.name().contains(part))).collect();
    assert!(!rounds.is_empty(), "TANIST_E2E_ROUNDS matches no round of {kind}");
    rounds.sort_by_key(|round| (round.allows(Outcome::Completed), !round.allows(Outcome::RolledBack)));
    rounds
}

async fn begin(name: &str, binary: PathBuf) -> TestCluster {
    let mut cluster = TestCluster::begin_with(name, |options| options.binary = Some(binary)).await;
    cluster.load.take().unwrap().finish().await;
    sql(&cluster, &cluster.leader().await, CONTENTS);
    cluster
}

/// Detects failures later, because all members prepare at once on the same processors.
async fn begin_patient(name: &str, binary: PathBuf) -> TestCluster {
    let cluster = begin(name, binary).await;
    tanist(&cluster, &["settings", "set", "failure_detection_ms=3000"]);
    cluster
}
