//! Each layout of `docs/concepts/layouts.md` survives what that page says.

use cluster::Durability;
use cluster::command::Kind;
use fault_matrix::fault;

use crate::harness::{TestCluster, run_test, tanist};
use crate::life::join_host;

#[test]
fn every_layout_of_the_manual_has_a_test() {
    let page = include_str!("../../docs/concepts/layouts.md");
    let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| ")).skip(1).collect();
    assert_eq!(rows.len(), 9);
    for row in rows {
        let name = row.split('|').nth(1).unwrap().trim();
        // The guides that these rows link to are tests themselves.
        let has_guide = row.contains("/the-site-is-lost.md") || row.contains("/promote-a-standby-cluster.md");
        assert!(has_guide || include_str!("layouts.rs").contains(&format!("/// {name}\n")), "{name}");
    }
}

/// Kills the hosts together, runs `meanwhile`, and starts them again once writes have resumed without them.
async fn lose(cluster: &TestCluster, names: &[&str], meanwhile: impl AsyncFnOnce()) {
    let nodes: Vec<_> = names.iter().map(|name| cluster.stage.plan.node(name).unwrap()).collect();
    cluster.whole().await;
    cluster.full_load().await;
    nodes.iter().for_each(|node| fault::kill_node(&cluster.stage, node));
    meanwhile().await;
    cluster
        .wait_until("writes", |s| s.writable && !names.contains(&s.leader.as_deref().unwrap_or_default()))
        .await;
    cluster.writes_flow().await;
    nodes.iter().for_each(|node| cluster.stage.start(node).unwrap());
    cluster.whole().await;
}

async fn lose_each_host(cluster: &TestCluster) {
    for node in &cluster.stage.plan.nodes {
        lose(cluster, &[node.name.as_str()], async || ()).await;
    }
}

/// Gives the members these zones in turn, and makes commits cross them.
async fn assign_zones(cluster: &TestCluster, zones: &[&str]) {
    for (node, zone) in cluster.stage.plan.nodes.iter().zip(zones) {
        tanist(cluster, &["member", "set", node.name.as_str(), "--zone", zone]);
    }
    tanist(cluster, &["settings", "set", "across_zones=true"]);
    wait_for_commits_across_zones(cluster).await;
}

async fn wait_for_commits_across_zones(cluster: &TestCluster) {
    let is_across = |status: &api::Status| {
        let zone =
            |name: &String| status.members.iter().find(|member| member.name == *name)?.tags.get("zone");
        let own = status.leader.as_ref().and_then(zone);
        status.problems.is_empty()
            && !status.sync.names.is_empty()
            && status.sync.names.iter().all(|n| zone(n) != own)
    };
    cluster.wait_until("commits across zones", is_across).await;
}

/// One host
#[test]
fn one_host_survives_a_crash_of_postgresql() {
    run_test(async {
        let cluster = TestCluster::begin("one-host", 1).await;
        let term = cluster.term().await;
        assert!(fault::kill_postmaster(&cluster.stage, &cluster.leader().await));
        cluster.next_term(term).await;
        cluster.end().await;
    });
}

/// Two hosts and a WAL witness
#[test]
fn two_hosts_and_a_wal_witness_survive_any_host() {
    run_test(async {
        let cluster =
            TestCluster::begin_with("two-wal", |o| (o.nodes, o.wal_witness) = (Some(2), true)).await;
        lose_each_host(&cluster).await;
        cluster.end().await;
    });
}

/// Two hosts and a witness
#[test]
fn two_hosts_and_a_witness_survive_any_host_with_relaxed_durability() {
    run_test(async {
        let relaxed = Some(Durability::QuorumRelaxed);
        let cluster =
            TestCluster::begin_with("two-plain", |o| (o.nodes, o.durability) = (Some(2), relaxed)).await;
        lose_each_host(&cluster).await;
        cluster.end().await;
    });
}

/// Three hosts
/// Three hosts in three zones
#[test]
fn three_hosts_survive_any_host_or_zone() {
    run_test(async {
        let cluster = TestCluster::begin("three-zones", 3).await;
        lose(&cluster, &["n1"], async || ()).await;
        assign_zones(&cluster, &["a", "b", "c"]).await;
        lose_each_host(&cluster).await;
        cluster.end().await;
    });
}

/// Two hosts in each of two zones, and a WAL witness in a third
#[test]
fn two_zones_and_a_wal_witness_survive_any_zone() {
    run_test(async {
        let cluster =
            TestCluster::begin_with("zones-wal", |o| (o.nodes, o.wal_witness) = (Some(4), true)).await;
        assign_zones(&cluster, &["a", "a", "b", "b", "c"]).await;
        for zone in [&["n3", "n4"][..], &["n1", "n2"], &[cluster.stage.plan.nodes[4].name.as_str()]] {
            lose(&cluster, zone, async || ()).await;
            wait_for_commits_across_zones(&cluster).await;
        }
        cluster.end().await;
    });
}

/// Two hosts in each of two zones, and a witness in a third
#[test]
fn two_zones_and_a_witness_survive_a_zone_after_the_setting_that_status_names() {
    run_test(async {
        let mut cluster = TestCluster::begin("zones-plain", 4).await;
        let witness = join_host(&mut cluster, "w1", Kind::Witness, &["--witness"]);
        cluster.stage.start(&witness).unwrap();
        assign_zones(&cluster, &["a", "a", "b", "b", "c"]).await;
        let decide = async || {
            let names_it =
                |s: &api::Status| s.problems.iter().any(|one| one.advice.contains("across_zones=false"));
            cluster.wait_until("the advice", names_it).await;
            tanist(&cluster, &["settings", "set", "across_zones=false"]);
        };
        for zone in [["n3", "n4"], ["n1", "n2"]] {
            lose(&cluster, &zone, decide).await;
            assign_zones(&cluster, &[]).await;
        }
        lose(&cluster, &[cluster.leader().await.name.as_str()], async || ()).await;
        cluster.end().await;
    });
}
