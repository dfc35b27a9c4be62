//! A member that returns after the membership has changed.

use nix::sys::signal::Signal;

use super::Hosts;
use crate::harness::{run_test, wait_until};

#[test]
fn returning_member_forms_a_majority_with_one_that_joined_in_its_absence() {
    run_test(async {
        let mut hosts = Hosts::new("declared-absent").await;
        // db0 must remain the primary on a busy machine.
        for host in 0..3 {
            hosts.start(host, &[("TANIST_FIRST_START_FAILURE_DETECTION_MS", "3000")]);
        }
        hosts.wait_until_formed().await;
        hosts.write().await;
        hosts.signal(2, Signal::SIGINT);
        hosts.start(3, &[]);
        wait_until(|| hosts.holds(3, "TABLE kept"), "the new member").await;
        let remove = || hosts.tanist(0, &["member", "remove", "db1", "--yes"]).status.success();
        wait_until(remove, "the removal").await;
        hosts.wait_until_logged(1, "this member was removed").await;
        hosts.signal(1, Signal::SIGINT);
        hosts.wait_until_logged(3, "synchronous standbys: ANY 1 (db3)").await;

        hosts.signal(0, Signal::SIGKILL);
        hosts.start(2, &[]);
        wait_until(|| hosts.holds(3, "SELECT NOT pg_is_in_recovery()"), "a failover").await;
        // db3 was cloned after db2 stopped, so commits wait until db2 is cloned too.
        hosts.wait_until_logged(2, "lacks WAL that this standby needs").await;
        wait_until(|| hosts.status(2).is_some_and(|status| status.writable), "a writable primary").await;
        assert!(hosts.holds(3, "INSERT INTO kept TABLE kept RETURNING *"));
        wait_until(|| hosts.holds(2, "SELECT count(*) = 2 FROM kept"), "both rows on the standby").await;
    });
}
