//! What must hold after every step of a life.

use std::time::{Duration, Instant};

use api::Status;
use checker::invariant::ack_durable;
use serde_json::Value;

use super::hosts::Life;
use crate::backups::source::command;
use crate::harness::{TestCluster, WAIT_TIMEOUT, tanist, try_local_sql, wait_until};

const CONTENTS: &str = "SELECT count(*), sum(hashtext(ledger::text)) FROM ledger";
const HAS_SLOT: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";

/// Waits until every member follows the primary and has the consumer's slot.
///
/// Before PostgreSQL 17, a standby gets a slot only when it is restarted, which the manual leaves to the operator.
pub async fn settle(life: &Life) {
    let cluster = &life.cluster;
    let is_settled = |s: &Status| s.why_unsettled().is_none() && cluster.stage.missing_server().is_none();
    for node in cluster.stage.plan.data_nodes() {
        cluster.wait_until("the cluster to settle", is_settled).await;
        let mut slots = Err(String::new());
        let answers = || {
            slots = try_local_sql(cluster, node, HAS_SLOT);
            slots.is_ok()
        };
        wait_until(answers, "the server to answer").await;
        if slots.as_deref() == Ok("0") {
            println!("restarting {} to copy the logical slot", node.name);
            tanist(cluster, &["restart", node.name.as_str(), "--yes"]);
        }
    }
    let has_slots =
        |s: &Status| is_settled(s) && s.members.iter().all(|member| !member.note.contains("slot"));
    cluster.wait_until("the copies of the slot", has_slots).await;
}

pub async fn verify(life: &mut Life) {
    life.consume().await;
    assert_eq!(ack_durable::lost(&life.history, &life.decoded).len(), 0, "the consumer has missed rows");
    let cluster = &life.cluster;
    let findings = drill::verdict::examine(&cluster.stage, &life.history).await.unwrap();
    assert!(findings.acknowledged > 0 && findings.is_clean(), "{findings:?}");
    let agree = || {
        let all: Vec<_> =
            cluster.stage.plan.data_nodes().map(|node| try_local_sql(cluster, node, CONTENTS)).collect();
        all.iter().all(|contents| contents.is_ok() && *contents == all[0])
    };
    wait_until(agree, "the same rows on all members").await;

    cluster.wait_until("a status without problems", |s| s.problems.is_empty() && s.proxies.len() == 1).await;
    wait_until_doctor_finds_nothing(cluster).await;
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
