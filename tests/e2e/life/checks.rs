//! What must hold after every step of a life.

use std::time::{Duration, Instant};

use api::Status;
use playground::layout::PlannedNode;
use serde_json::Value;

use super::consumer::wait_until_slot_is_current;
use super::hosts::{Layout, Life, Role};
use super::standby_cluster::CONTENTS;
use super::steps::Step;
use crate::backups::source::command;
use crate::harness::{TestCluster, WAIT_TIMEOUT, try_local_sql, try_tanist, wait_until};

const HAS_SLOT: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";

/// Waits until every member follows the primary and every candidate has the consumer's slot.
pub async fn settle(life: &Life) {
    // Tanist restarts only the standbys that are eligible for promotion.
    if life.layout == Layout::SecondSite {
        return restart_for_slot(life).await;
    }
    wait_for_slot(life, |_| ()).await;
}

/// Before PostgreSQL 17, the operator who creates a slot also restarts the standbys that lack it.
pub async fn restart_for_slot(life: &Life) {
    let restart = |names: &[&str]| {
        if let Err(why) = try_tanist(&life.cluster, &[&["restart", "--yes"], names].concat()) {
            // Tanist restarts a new clone for the slot by itself, so the server may be down at this moment.
            assert!(why.contains("PostgreSQL is not running on any of these members"), "{why}");
        }
    };
    wait_for_slot(life, restart).await;
}

async fn wait_for_slot(life: &Life, on_lacking: impl Fn(&[&str])) {
    let began = Instant::now();
    loop {
        let cluster = &life.cluster;
        let is_settled = |s: &Status| s.why_unsettled().is_none() && cluster.stage.missing_server().is_none();
        let has_slot = |node: &PlannedNode| try_local_sql(cluster, node, HAS_SLOT).as_deref() == Ok("1");
        let all_have_it = life.members(Role::Candidate).iter().all(has_slot);
        let status = cluster.wait_until("the cluster to settle", is_settled).await;
        let lacking = status.members.iter().filter(|member| member.note.contains("logical slot"));
        let names: Vec<&str> = lacking.map(|member| member.name.as_str()).collect();
        if names.is_empty() && all_have_it {
            return;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT * 2, "the slot was not copied: {status:?}");
        wait_until_slot_is_current(cluster).await;
        if !names.is_empty() {
            on_lacking(&names);
        }
    }
}

/// The etcd of a distribution is usually older than the one that Tanist recommends.
pub async fn wait_until_old_etcd_is_accepted(life: &Life) {
    let printed = command(&life.cluster, &["doctor", "--json"]).output().unwrap().stdout;
    let diagnosis: Value = serde_json::from_slice(&printed).unwrap();
    let Some(finding) = diagnosis["findings"].as_array().unwrap().iter().find(|one| one["code"] == "TAN0221")
    else {
        return;
    };
    // The status shows it only after the first two examinations.
    let began = Instant::now();
    while try_tanist(&life.cluster, &["problem", "accept", "TAN0221", finding["object"].as_str().unwrap()])
        .is_err()
    {
        assert!(began.elapsed() < WAIT_TIMEOUT * 2, "{finding}");
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

pub async fn verify(life: &Life) {
    life.consumer.wait_until_received(&life.history).await;
    let cluster = &life.cluster;
    let findings = drill::verdict::examine(&cluster.stage, &life.history).await.unwrap();
    assert!(findings.acknowledged > 0 && findings.is_clean(), "{findings:?}");
    let agree = || {
        let all: Vec<_> =
            cluster.stage.plan.data_nodes().map(|node| try_local_sql(cluster, node, CONTENTS)).collect();
        all.iter().all(|contents| contents.is_ok() && *contents == all[0])
    };
    wait_until(agree, "the same rows on all members").await;
    if let Some(west) = &life.west {
        west.wait_until_equal(cluster).await;
    }
    crate::damage::wait_until_all_copies_are_verified(cluster).await;

    cluster.wait_until("a status without problems", |s| s.problems.is_empty() && s.proxies.len() == 1).await;
    wait_until_doctor_finds_nothing(cluster).await;
}

/// Planned work sends no problem notification.
pub fn verify_notifications(life: &Life, step: Step) {
    let problems = life.receiver.find("problem", "");
    for problem in &problems {
        println!("notified: {} {}", problem["code"], problem["what"]);
    }
    assert!(problems.is_empty() || !step.is_planned(), "{step:?} sent a problem notification");
}

async fn wait_until_doctor_finds_nothing(cluster: &TestCluster) {
    let began = Instant::now();
    loop {
        let printed = command(cluster, &["doctor", "--json"]).output().unwrap().stdout;
        let diagnosis: Value = serde_json::from_slice(&printed).unwrap();
        if diagnosis["hurts"] == false {
            return;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "{}", diagnosis["findings"]);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}
