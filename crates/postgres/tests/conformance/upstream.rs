//! What stops and restarts a standby's walreceiver, and what the statistics views show meanwhile.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;

use cluster::Lsn;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use postgres::RunAs;
use test_support::wait_until;
use wal::{ScanStart, scan_end};

use crate::harness::process::{self, send, wait_until_gone};
use crate::harness::relay::Relay;
use crate::harness::session::Session;
use crate::harness::{
    Harness, conninfo, flushed, set, wait_until_caught_up, wait_until_proven_stable, wait_until_streams,
};
use crate::real::TestServer;

const QUICK: &str = "wal_receiver_status_interval = '1s'";

fn receiver(standby: &TestServer) -> Option<i32> {
    process::find(standby, "walreceiver")
}

fn pause(standby: &TestServer) {
    let observer = Session::open(standby);
    observer.sql("select pg_wal_replay_pause()");
    wait_until("replay to pause", || observer.sql("select pg_get_wal_replay_pause_state()") == "paused");
}

/// Pausing replay therefore does not stop a standby from acknowledging commits.
#[test]
fn an_emptied_conninfo_does_not_end_a_walreceiver_while_replay_is_paused() {
    test_support::require_postgres!(14, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let standby = harness.standby("n2", &primary, QUICK);
    set(&primary, "synchronous_standby_names", "ANY 1 (n2)");
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    client.sql("insert into t values ('before')");
    pause(&standby);
    let old = receiver(&standby).unwrap();
    set(&standby, "primary_conninfo", "");
    wait_until_proven_stable("it receives and acknowledges", || {
        client.sql("insert into t values ('acknowledged')");
        receiver(&standby) == Some(old)
    });

    // `pg_terminate_backend` does not work on a walreceiver, which is not a backend.
    let terminated = Session::open(&standby).try_sql(&format!("select pg_terminate_backend({old})"));
    assert_eq!(terminated.unwrap(), "f");
    send(old, Signal::SIGTERM);
    wait_until("no walreceiver", || receiver(&standby).is_none());
    let waiting = client.begin_waiting("insert into t values ('never')", &observer);
    wait_until_proven_stable("none comes back, nothing is acknowledged", || {
        receiver(&standby).is_none() && !waiting.is_finished()
    });
    Session::open(&standby).sql("select pg_wal_replay_resume()");
    wait_until_proven_stable("nor when replay goes on", || {
        receiver(&standby).is_none() && !waiting.is_finished()
    });
    set(&primary, "synchronous_standby_names", "");
    waiting.outcome().unwrap();
}

#[test]
fn an_emptied_conninfo_ends_a_walreceiver_while_replay_runs() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let standby = harness.standby("n2", &primary, QUICK);
    set(&standby, "primary_conninfo", "");
    wait_until("no walreceiver", || receiver(&standby).is_none());
    wait_until_proven_stable("none comes back", || receiver(&standby).is_none());
}

/// The password file is read only when connecting.
#[test]
fn walreceiver_cannot_reconnect_without_its_passfile() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let passwords = harness.directory("passwords");
    let observer = Session::open(&primary);
    observer.sql("create role repl replication login password 'one'");
    let hba = "local replication repl scram-sha-256\nlocal all all trust\n";
    fs::write(primary.pgdata.join("pg_hba.conf"), hba).unwrap();
    observer.sql("select pg_reload_conf()");
    let (first, second) = (passwords.join("repl-t1.pass"), passwords.join("repl-t2.pass"));
    write_password(&first, "one");
    let upstream = |passfile: &Path| {
        format!(
            "host={} port={} user=repl application_name=n2 passfile={}",
            primary.dir.display(),
            primary.port,
            passfile.display()
        )
    };
    let mut standby = harness.server("n2", QUICK);
    standby.start_standby(Some(&upstream(&first)));
    wait_until_streams(&primary, "n2");

    let old = receiver(&standby).unwrap();
    fs::remove_file(&first).unwrap();
    observer.sql("insert into t values ('after it was removed')");
    wait_until_caught_up(&primary, &standby);
    assert_eq!(receiver(&standby), Some(old), "who is connected stays connected");
    send(old, Signal::SIGTERM);
    wait_until("a refusal", || standby.log().contains("no password supplied"));
    let none = "select count(*) from pg_stat_replication";
    wait_until_proven_stable("nobody streams", || observer.sql(none) == "0");

    write_password(&second, "one");
    set(&standby, "primary_conninfo", &upstream(&second));
    wait_until_streams(&primary, "n2");
}

fn write_password(path: &Path, password: &str) {
    fs::write(path, format!("*:*:*:*:{password}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    RunAs::for_server().unwrap().own(path).unwrap();
}

#[test]
fn terminated_walreceiver_restarts_with_the_current_conninfo() {
    test_support::require_postgres!(14, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let standby = harness.standby("n2", &primary, QUICK);
    let old = receiver(&standby).unwrap();
    send(old, Signal::SIGTERM);
    wait_until_gone(old);
    wait_until_streams(&primary, "n2");
    // The walreceiver also restarts after its walsender is terminated.
    let observer = Session::open(&primary);
    let old = receiver(&standby).unwrap();
    observer.sql("select pg_terminate_backend(pid) from pg_stat_replication");
    wait_until_gone(old);
    wait_until_streams(&primary, "n2");

    pause(&standby);
    let old = receiver(&standby).unwrap();
    set(&standby, "primary_conninfo", &conninfo(&primary, "renamed"));
    send(old, Signal::SIGTERM);
    wait_until_gone(old);
    wait_until_proven_stable("a paused startup process asks for none", || receiver(&standby).is_none());
    Session::open(&standby).sql("select pg_wal_replay_resume()");
    wait_until_streams(&primary, "renamed");
}

/// Only the process table shows whether a walreceiver exists. The upstream in this test never answers.
#[test]
fn pg_stat_wal_receiver_is_empty_while_connecting() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let standby = harness.standby("n2", &primary, QUICK);
    let silent = harness.directory("silent");
    let _listener = UnixListener::bind(silent.join(".s.PGSQL.5432")).unwrap();
    let all = fs::Permissions::from_mode(0o777);
    fs::set_permissions(silent.join(".s.PGSQL.5432"), all).unwrap();
    let old = receiver(&standby).unwrap();
    set(&standby, "primary_conninfo", &format!("host={} port=5432 user=postgres", silent.display()));
    wait_until_gone(old);
    wait_until("one that connects", || receiver(&standby).is_some());
    let observer = Session::open(&standby);
    let expected = if standby.major() < 19 { "0|" } else { "1|connecting" };
    let is_expected = || observer.sql("select count(*), min(status) from pg_stat_wal_receiver") == expected;
    wait_until("the view", is_expected);
    wait_until_proven_stable("a process that does not stream", || {
        is_expected() && receiver(&standby).is_some()
    });
    let connecting = receiver(&standby).unwrap();
    send(connecting, Signal::SIGTERM);
    wait_until_gone(connecting);
}

/// However a walreceiver exits, the standby's flush position covers everything that it acknowledged.
#[test]
fn acknowledged_wal_is_flushed_when_the_walreceiver_exits() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let relay = Relay::new(&harness.directory("relay"), &primary);
    let mut standby = harness.server("n2", QUICK);
    standby.start_standby(Some(&relay.conninfo("n2")));
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    let mut last = Lsn(0);
    for round in 0..6 {
        wait_until_streams(&primary, "n2");
        let load = client
            .begin("do $$ begin loop insert into t values (repeat('x', 5000)); commit; end loop; end $$");
        wait_until("replies of this round", || relay.acknowledged() > last);
        let begun = relay.acknowledged();
        wait_until("replies under load", || relay.acknowledged() > begun);
        set(&standby, "primary_conninfo", "");
        if let Some(pid) = receiver(&standby) {
            // The process may have just exited.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        wait_until("no walreceiver", || receiver(&standby).is_none());
        wait_until("the last replies", || relay.has_read_all());
        last = relay.acknowledged();
        let end = scan_end(&standby.pgdata, ScanStart::Redo).unwrap().end;
        let received: Lsn = Session::open(&standby).sql("select pg_last_wal_receive_lsn()").parse().unwrap();
        assert!(last <= received, "round {round}: acknowledged {last}, flushed {received}");
        // The last record may be incomplete, so the scan can end earlier.
        assert!(end <= received, "round {round}: {end} written, flushed {received}");
        observer.sql(&format!("select pg_cancel_backend({})", client.pid));
        load.outcome().expect_err("it never ends by itself");
        assert_eq!(relay.acknowledged(), last, "round {round}: a reply of a process that was gone");
        set(&standby, "primary_conninfo", &relay.conninfo("n2"));
    }
}

#[test]
fn receive_lsn_is_null_after_a_restart_and_resumes_at_the_segment_start() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let mut standby = harness.standby("n2", &primary, QUICK);
    Session::open(&primary).sql("insert into t select repeat('x', 1000) from generate_series(1, 300)");
    wait_until_caught_up(&primary, &standby);
    let received = "select coalesce(pg_last_wal_receive_lsn()::text, 'NULL')";
    let before: Lsn = Session::open(&standby).sql(received).parse().unwrap();
    assert!(before >= flushed(&primary));
    standby.stop_fast();
    standby.start_standby(None);
    let observer = Session::open(&standby);
    assert_eq!(observer.sql(received), "NULL");

    // Until the upstream sends WAL, the function returns the requested start position.
    let silent = harness.directory("silent");
    let _listener = UnixListener::bind(silent.join(".s.PGSQL.5432")).unwrap();
    set(&standby, "primary_conninfo", &format!("host={} port=5432 user=postgres", silent.display()));
    wait_until("a position", || observer.sql(received) != "NULL");
    let asked: Lsn = observer.sql(received).parse().unwrap();
    let replayed = standby.replayed();
    assert_eq!(asked, Lsn(replayed.0 / (1 << 20) * (1 << 20)), "replayed {replayed}");
    assert!(asked < before && before <= replayed);
}
