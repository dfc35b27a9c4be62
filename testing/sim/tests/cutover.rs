//! Interrupts a major upgrade and a restore in place at each of their steps, and at random.

use sim::cutover::{RESTORE_POINTS, REVERT_POINTS, SHARED_POINTS, UPGRADE_POINTS, with_cutovers};

const THREE: &str = "n1 n2 n3 durability quorum";

/// Injects `fault` at each step of both operations. `meanwhile` must hold before the fault ends.
fn interrupt_each_step(cluster: &str, fault: &str, meanwhile: &str) {
    for (command, own_points) in
        [("upgrade", &UPGRADE_POINTS[..]), ("restore-in-place to a", &RESTORE_POINTS)]
    {
        let has_standby = cluster.contains("n2");
        let points = SHARED_POINTS.iter().chain(own_points);
        for point in points.filter(|point| has_standby || !point.starts_with("receive")) {
            let scenario = format!(
                "cluster {cluster}\nlead n1\nraise-level\nwrite a\nload 2 300ms\nwait 3s\n\
                 when {point} any {fault}\n{command}\nexpect reached \"point: {point}\" within 20s\n\
                 wait 5s\n{meanwhile}\ncalm\nexpect whole within 60s\nexpect serving within 10s\nexpect durable a\nend\n"
            );
            if let Err(why) = sim::check(&scenario) {
                panic!("{scenario}\n{why}");
            }
        }
    }
}

#[test]
fn cluster_serves_without_any_one_member_that_dies_in_any_step() {
    for cluster in [
        THREE,
        "n1 n2 n3 durability async",
        "n1 n2 witness n3 wal durability quorum",
        "n1 n2 witness n3 durability quorum-relaxed",
        "n1 n2 witness n3 durability async",
    ] {
        for member in ["n1", "n2", "n3"] {
            interrupt_each_step(cluster, &format!("kill {member}"), "expect serving within 30s");
        }
    }
}

#[test]
fn cluster_is_whole_after_a_power_loss_in_any_step() {
    for cluster in [THREE, "n1 n2 n3 acks 2", "n1 n2 witness w wal acks 2", "n1 n2 n3\nstore raft", "n1"] {
        interrupt_each_step(cluster, "kill all", "");
    }
}

#[test]
fn cluster_is_whole_after_a_crash_a_lost_disk_or_a_command_in_any_step() {
    for fault in
        ["crash it agent", "wipe n2", "wipe n3", "maybe cancel-cutover", "maybe failover", "maybe pause"]
    {
        interrupt_each_step(THREE, fault, "");
    }
}

/// An upgrade whose new version starts on no member, with `faults` set beforehand.
fn unstartable_upgrade(cluster: &str, faults: &str, expected: &str) {
    let scenario = format!(
        "cluster {cluster}\nlead n1\nraise-level\nwrite a\nload 2 300ms\nwait 3s\n\
         obstruct n1 version\nobstruct standbys version\n{faults}upgrade\n{expected}\n\
         expect whole within 60s\nexpect serving within 10s\nexpect durable a\nend\n"
    );
    if let Err(why) = sim::check(&scenario) {
        panic!("{scenario}\n{why}");
    }
}

#[test]
fn upgrade_returns_to_the_old_version_if_the_new_one_does_not_start() {
    for cluster in [
        THREE,
        "n1 n2 n3 acks 2",
        "n1 n2 n3 durability async",
        "n1 n2 witness n3 wal durability quorum",
        "n1 n2 witness w wal acks 2",
        "n1 n2 witness n3 durability quorum-relaxed",
        "n1 n2 n3\nstore raft",
        "n1",
    ] {
        let expected = "expect history RolledBack within 15s\nexpect serving within 10s\nexpect epochs 0";
        unstartable_upgrade(cluster, "", expected);
    }
}

#[test]
fn cluster_is_whole_after_a_fault_in_any_step_of_returning_to_the_old_version() {
    for point in REVERT_POINTS {
        let reached = format!("expect reached \"point: {point}\" within 20s\nwait 5s");
        let once = |fault| format!("when {point} any {fault}\n");
        for fault in [
            "crash it agent",
            "kill n1 for 3s",
            "kill n2 for 3s",
            "cut n2 for 3s",
            "maybe failover",
            "maybe pause",
        ] {
            // The obstacle remains, so only the old version can serve.
            unstartable_upgrade(THREE, &once(fault), &format!("{reached}\nexpect serving within 60s"));
        }
        for fault in ["kill all", "kill n1", "kill n2", "wipe n1", "wipe n2", "wipe n3"] {
            unstartable_upgrade(THREE, &once(fault), &format!("{reached}\ncalm"));
        }
    }
}

#[test]
fn upgrade_is_not_reverted_once_a_member_was_promoted() {
    let scenario = format!(
        "cluster {THREE}\nlead n1\nraise-level\nwrite a\nwait 1s\nwhen barrier:1 any kill all\nupgrade\n\
         expect reached \"point: barrier:1\" within 20s\nobstruct n1 version\nobstruct standbys version\nstart all\n\
         wait 60s\nexpect epochs 1\ncalm\nexpect whole within 60s\nexpect epochs 1\nend\n"
    );
    assert_eq!(sim::check(&scenario).err().map(|why| why.to_string()), None);
}

#[test]
fn random_scenarios_with_cutovers_pass() {
    let mut epochs = 0;
    // In seed 839, a member is removed during its clone, and another standby then needs one.
    // In seed 48768600412, an upgrade is still running when the scenario resets the durability mode.
    for seed in (1..21).chain([839, 48_768_600_412]) {
        let (plain, option) = if seed % 10 == 0 {
            (sim::generate_with_proxies(seed), " --front")
        } else {
            (sim::generate(seed), "")
        };
        match sim::check(&with_cutovers(&plain, seed)) {
            Ok(world) => epochs += world.counts.epochs,
            Err(why) => panic!("--replay {seed} --cutovers{option}: {why}"),
        }
    }
    assert!(epochs >= 10, "only {epochs} cutovers took effect");
}
