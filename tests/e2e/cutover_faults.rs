//! Kills each member, and all at once, in each step of a major upgrade and of a restore in place.
//!
//! `TANIST_E2E_ROUNDS=stage/partner,finish/,/all` runs only the rounds whose names contain one of these strings.

mod holds;
mod round;

use std::path::PathBuf;

use cluster::operation::{OperationKind, Outcome};

use crate::backups::repository::Repository;
use crate::backups::source::{self, MANUAL, sql};
use crate::harness::{TestCluster, run_test, tanist};
use holds::Point;
use round::{CONTENTS, Round, Victim};

#[test]
fn soak_major_upgrade_is_atomic_whichever_member_dies() {
    run_test(async {
        let (wrappers, mut reusable) = (holds::write_wrappers("upgrade-wrappers"), None);
        for round in selected_rounds(OperationKind::MajorUpgrade) {
            let mut cluster = match reusable.take() {
                Some(cluster) => cluster,
                None => begin("upgrade-faults", wrappers.join("tanist")).await,
            };
            if Box::pin(round.run(&mut cluster, &wrappers)).await == Outcome::RolledBack {
                reusable = Some(cluster);
            }
        }
    });
}

#[test]
fn soak_restore_in_place_is_atomic_whichever_member_dies() {
    run_test(async {
        let wrappers = holds::write_wrappers("restore-wrappers");
        let mut cluster = begin("restore-faults", wrappers.join("tanist")).await;
        source::enable(&cluster, &Repository::directory(&cluster.stage.plan, "repository"), &MANUAL).await;
        source::backup(&cluster, &["now"]).await;
        source::wait_for_next_second().await;
        for round in selected_rounds(OperationKind::RestoreInPlace) {
            Box::pin(round.run(&mut cluster, &wrappers)).await;
            source::wait_until_continuous(&cluster).await;
        }
        source::backup(&cluster, &["verify"]).await;
    });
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
    // All members prepare at once on the same processors.
    tanist(&cluster, &["settings", "set", "failure_detection_ms=3000"]);
    sql(&cluster, &cluster.leader().await, CONTENTS);
    cluster
}
