//! One cluster through years of operations and faults, with backups, a standalone proxy, a delayed standby, a witness
//! and a logical consumer. Everything is checked after each step.

mod checks;
mod clock;
mod consumer;
mod hosts;
mod standby_cluster;
mod steps;

pub use self::hosts::join_host;
use self::hosts::{Layout, Life};
use self::steps::{ROUTINE, Step};
use crate::harness::{TestCluster, local_sql, run_test};
use crate::random::Random;

#[test]
fn a_short_life_outlasts_its_hosts_and_certificates() {
    run_test(live(
        "life",
        Layout::Full,
        Random::new(1),
        vec![Step::ReplaceAllHosts, Step::Years(12), Step::LoseHost],
    ));
}

/// The highest bit of the system identifier is then set. A major upgrade also creates a new identifier.
#[test]
fn a_database_created_after_2038_is_served() {
    run_test(async {
        let mut calendar = clock::Calendar::new("2038");
        calendar.advance_days(13 * 366);
        let cluster = TestCluster::begin_with("2038", |options| {
            options.nodes = Some(1);
            options.binary = Some(calendar.program.clone());
        })
        .await;
        let is_negative = "SELECT system_identifier < 0 FROM pg_control_system()";
        assert_eq!(local_sql(&cluster, &cluster.leader().await, is_negative), "t");
        let node: serde_json::Value = cluster.stage.client().get("/patroni").await.unwrap();
        let reported: u64 = node["database_system_identifier"].as_str().unwrap().parse().unwrap();
        assert!(reported.cast_signed() < 0);
        cluster.end().await;
    });
}

/// `TANIST_E2E_STEPS` sets the length. A life shorter than 30 steps takes its 12 years at once.
#[test]
fn soak_a_long_life_spans_twelve_years() {
    let count = std::env::var("TANIST_E2E_STEPS").map_or(100, |count| count.parse().unwrap());
    let mut random = Random::new(1);
    let mut all = if count < 30 { vec![Step::Years(12)] } else { vec![Step::Years(1); 12] };
    all.extend([Step::ReplaceAllHosts, Step::Upgrade]);
    all.extend(ROUTINE.iter().cycle().take(count - all.len()));
    all.sort_by_cached_key(|_| random.below(u64::MAX));
    run_test(live("long-life", Layout::Full, random, all));
}

fn live_in(layout: Layout) {
    let count = std::env::var("TANIST_E2E_STEPS").map_or(30, |count| count.parse().unwrap());
    let mut random = Random::new(1);
    let mut all = vec![Step::Years(12), Step::ReplaceAllHosts, Step::Upgrade];
    all.extend(layout.steps().iter().chain(&ROUTINE).cycle().take(count - all.len()));
    all.sort_by_cached_key(|_| random.below(u64::MAX));
    run_test(live(&format!("{layout:?}"), layout, random, all));
}

#[test]
fn soak_layout_with_two_hosts_and_a_witness() {
    live_in(Layout::TwoHosts);
}

#[test]
fn soak_layout_with_etcd() {
    live_in(Layout::Etcd);
}

#[test]
fn soak_layout_with_a_second_site() {
    live_in(Layout::SecondSite);
}

#[test]
fn soak_layout_with_a_standby_cluster() {
    live_in(Layout::StandbyCluster);
}

async fn live(name: &str, layout: Layout, random: Random, all: Vec<Step>) {
    let began = std::time::Instant::now();
    let mut life = Life::begin(name, layout, random).await;
    checks::restart_for_slot(&life).await;
    checks::wait_until_old_etcd_is_accepted(&life).await;
    for (number, step) in (1..).zip(all) {
        println!("seed {}, step {number} at {:.0?}: {step:?}", life.random.seed, began.elapsed());
        life.receiver.entries.lock().unwrap().clear();
        life.start_load().await;
        steps::take(&mut life, step).await;
        life.cluster.writes_flow().await;
        life.stop_load().await;
        checks::settle(&life).await;
        checks::verify(&life).await;
        checks::verify_notifications(&life, step);
    }
}
