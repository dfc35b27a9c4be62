//! The preconditions and side effects of `pg_rewind`.

use std::process::Command;

use test_support::{run, wait_until};
use wal::control_file::{ControlFile, DbState};

use crate::harness::process::{self, FrozenProcess};
use crate::harness::session::Session;
use crate::harness::{Harness, conninfo, set, wait_until_caught_up, wait_until_streams};
use crate::real::TestServer;

/// Returns a crashed primary, and its standby, which lacks the last row.
fn diverged(harness: &Harness) -> (TestServer, TestServer) {
    let mut old = harness.primary("n1", "");
    let successor = harness.standby("n2", &old, "");
    Session::open(&old).sql("insert into t values ('of both')");
    wait_until_caught_up(&old, &successor);
    set(&successor, "primary_conninfo", "");
    wait_until("no walreceiver", || process::find(&successor, "walreceiver").is_none());
    Session::open(&old).sql("insert into t values ('of the old one')");
    old.crash();
    old.make_standby(None);
    (old, successor)
}

pub fn rewind(old: &TestServer, successor: &TestServer) -> (bool, String) {
    let mut command = Command::new(old.bin.join("pg_rewind"));
    command.arg("-D").arg(&old.pgdata).arg("--source-server");
    let (ok, out, err) = run(command.arg(successor.conninfo() + " dbname=postgres"));
    (ok, out + &err)
}

/// Runs crash recovery as a standby without an upstream, then shuts down cleanly.
fn recover(old: &mut TestServer) {
    old.start_standby(None);
    old.stop_fast();
    assert_eq!(ControlFile::read(&old.pgdata).unwrap().state, DbState::ShutDownInRecovery);
}

#[test]
fn pg_rewind_cannot_run_crash_recovery_with_standby_signal() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let (old, successor) = diverged(&harness);
    successor.promote();
    Session::open(&successor).sql("checkpoint");
    let (ok, output) = rewind(&old, &successor);
    assert!(!ok && output.contains("standby mode is not supported by single-user servers"), "{output}");
}

#[test]
fn pg_rewind_succeeds_after_recovery_as_a_standby() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let (mut old, successor) = diverged(&harness);
    successor.promote();
    let new = Session::open(&successor);
    new.sql("checkpoint; insert into t values ('of the new one')");
    new.sql("select pg_create_physical_replication_slot('of_the_leader', true)");
    old.start_standby(None);
    Session::open(&old).sql("select pg_create_physical_replication_slot('of_its_own', true)");
    old.stop_fast();
    let (ok, output) = rewind(&old, &successor);
    assert!(ok && output.contains("Done!"), "{output}");
    assert!(!old.pgdata.join("standby.signal").exists(), "it is gone");
    let conf = old.pgdata_text("postgresql.conf");
    assert!(conf.contains(successor.dir.to_str().unwrap()), "the configuration is the leader's");

    old.configure();
    old.start_standby(Some(&conninfo(&successor, "n1")));
    wait_until_streams(&successor, "n1");
    wait_until_caught_up(&successor, &old);
    let observer = Session::open(&old);
    assert_eq!(observer.sql("select string_agg(v, ', ' order by v) from t"), "of both, of the new one");
    // No slots remain: the target's are removed, and the source's are not copied.
    assert_eq!(observer.sql("select count(*) from pg_replication_slots"), "0");
}

/// A new primary's control file names the old timeline until its first checkpoint. Up to PostgreSQL 15,
/// `pg_rewind` then wrongly reports that no rewind is required.
#[test]
fn after_a_promotion_without_a_checkpoint_pg_rewind_up_to_15_does_nothing() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let (mut old, successor) = diverged(&harness);
    recover(&mut old);
    let checkpointer = FrozenProcess::new(process::find(&successor, "checkpointer").unwrap());
    if successor.major() >= 19 {
        // The promotion ends with a barrier, which every process must answer.
        let session = Session::open(&successor);
        session.sql("select pg_promote(false)");
        let startup = "select wait_event from pg_stat_activity where backend_type = 'startup'";
        wait_until("the barrier", || session.sql(startup) == "ProcSignalBarrier");
        assert_eq!(session.sql("select pg_is_in_recovery()"), "t");
        drop(checkpointer);
        wait_until("the promotion", || session.sql("select pg_is_in_recovery()") == "f");
        let (ok, output) = rewind(&old, &successor);
        assert!(ok && output.contains("Done!"), "{output}");
        return;
    }
    successor.promote();
    assert_eq!(ControlFile::read(&successor.pgdata).unwrap().timeline.0, 1);
    let (ok, output) = rewind(&old, &successor);
    assert!(ok, "{output}");
    assert_eq!(output.contains("no rewind required"), successor.major() <= 15, "{output}");
    drop(checkpointer);
    if successor.major() <= 15 {
        Session::open(&successor).sql("checkpoint");
        let (ok, output) = rewind(&old, &successor);
        assert!(ok && output.contains("Done!"), "{output}");
    }
}
