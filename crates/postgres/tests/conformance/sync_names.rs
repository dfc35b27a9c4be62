//! Which standbys `synchronous_standby_names` counts, and when a change takes effect in each process.

use nix::sys::signal::Signal;
use test_support::wait_until;

use crate::harness::process::{self, FrozenProcess};
use crate::harness::receiver::TestReceiver;
use crate::harness::session::Session;
use crate::harness::{Harness, flushed, set, wait_until_proven_stable};
use crate::real::TestServer;

const NAMES: &str = "synchronous_standby_names";

fn walsender(observer: &Session, name: &str) -> i32 {
    observer
        .sql(&format!("select pid from pg_stat_replication where application_name = '{name}'"))
        .parse()
        .unwrap()
}

/// The `sync_priority` of a standby's walsender; `0` if its current setting does not list the standby.
fn priority(observer: &Session, name: &str) -> String {
    let asked = "select sync_priority from pg_stat_replication where application_name";
    observer.sql(&format!("{asked} = '{name}'"))
}

#[test]
fn checkpointer_releases_waiting_commits_when_the_list_is_emptied() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = 'ANY 1 (nobody)'"));
    let observer = Session::open(&primary);
    let clients: Vec<Session> = (0..4).map(|_| Session::open(&primary)).collect();
    let waiting: Vec<_> =
        clients.iter().map(|c| c.begin_waiting("insert into t values ('x')", &observer)).collect();
    let checkpointer = FrozenProcess::new(process::find(&primary, "checkpointer").unwrap());
    set(&primary, NAMES, "");
    wait_until_proven_stable("all wait for the checkpointer", || waiting.iter().all(|w| !w.is_finished()));
    drop(checkpointer);
    for one in waiting {
        one.outcome().unwrap();
    }
    assert_eq!(observer.sql("select count(*) from t"), "4");
}

/// PostgreSQL counts matching connections, not distinct standbys.
#[test]
fn two_receivers_of_one_name_count_twice() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = 'ANY 2 (b, c)'"));
    let from = flushed(&primary);
    let mut both = [TestReceiver::attach(&primary, "c", from), TestReceiver::attach(&primary, "c", from)];
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    let waiting = client.begin_waiting("insert into t values ('x')", &observer);
    let end = flushed(&primary);
    both[0].receive_to(end);
    both[0].acknowledge(end);
    wait_until_proven_stable("one of two is too few", || !waiting.is_finished());
    both[1].receive_to(end);
    both[1].acknowledge(end);
    waiting.outcome().expect("b has nothing, and it counts as acknowledged");
}

/// During a reload, PostgreSQL can combine the new quorum size with both the old and the new standby list.
/// Tanist therefore changes `synchronous_standby_names` only in small steps.
#[test]
fn removed_standby_counts_toward_the_quorum_until_its_walsender_reloads() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = 'ANY 2 (b, c)'"));
    let from = flushed(&primary);
    let (mut b, mut c) =
        (TestReceiver::attach(&primary, "b", from), TestReceiver::attach(&primary, "c", from));
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    let waiting = client.begin_waiting("insert into t values ('x')", &observer);
    let end = flushed(&primary);
    b.receive_to(end);
    b.acknowledge(end);
    let reached =
        format!("select flush_lsn >= '{end}' from pg_stat_replication where application_name = 'b'");
    wait_until("the reply of b", || observer.sql(&reached) == "t");
    c.acknowledge(from);

    let frozen = FrozenProcess::new(walsender(&observer, "b"));
    set(&primary, NAMES, "ANY 1 (c)");
    assert_eq!((priority(&observer, "b").as_str(), priority(&observer, "c").as_str()), ("1", "1"));
    // Standby c acknowledges a position before the commit. That still releases the commit, because c's
    // walsender counts b toward the new quorum of one.
    c.acknowledge(from);
    waiting.outcome().expect("acknowledged, and c has not one byte of it");
    drop(frozen);
    wait_until("the walsender of b to reload", || priority(&observer, "b") == "0");
}

/// A walsender processes a pending reload before it reads any standby reply, even one that arrived earlier.
/// Tanist relies on this to confirm a change of `synchronous_standby_names`.
#[test]
fn a_reply_read_after_the_reload_is_counted_by_the_new_rule() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = 'ANY 1 (b)'"));
    let mut b = TestReceiver::attach(&primary, "b", flushed(&primary));
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    for _ in 0..5 {
        let waiting = client.begin_waiting("insert into t values ('x')", &observer);
        let end = flushed(&primary);
        b.receive_to(end);
        let frozen = FrozenProcess::new(walsender(&observer, "b"));
        b.acknowledge(end);
        set(&primary, NAMES, "ANY 1 (nobody)");
        drop(frozen);
        let read = "select flush_lsn from pg_stat_replication where application_name = 'b'";
        wait_until("the reply to be read", || observer.sql(read).parse().ok() == Some(end));
        assert_eq!(priority(&observer, "b"), "0");
        assert!(observer.waits(client.pid) && !waiting.is_finished(), "b is no longer named");
        set(&primary, NAMES, "ANY 1 (b)");
        b.acknowledge(end);
        waiting.outcome().unwrap();
    }
}

#[test]
fn second_new_connection_proves_that_all_children_got_the_reload() {
    let harness = Harness::new();
    let primary = harness.primary("n1", "max_connections = 120");
    // Open many sessions between the two walsenders, so that the postmaster takes as long as possible to
    // signal both.
    let first = TestReceiver::attach(&primary, "b", flushed(&primary));
    let crowd: Vec<Session> = (0..60).map(|_| Session::open(&primary)).collect();
    let last = TestReceiver::attach(&primary, "c", flushed(&primary));
    let observer = &crowd[0];
    let watched = [
        walsender(observer, "b"),
        walsender(observer, "c"),
        process::find(&primary, "checkpointer").unwrap(),
        crowd[1].pid,
        crowd[59].pid,
    ];
    for round in 0..12 {
        let signalled = |pid: &i32| process::has_pending(*pid, Signal::SIGHUP);
        wait_until("the round before to be taken up", || !watched.iter().any(signalled));
        let frozen: Vec<FrozenProcess> = watched.iter().map(|pid| FrozenProcess::new(*pid)).collect();
        assert!(!watched.iter().any(signalled));
        let value = format!("ANY 1 (r{round})");
        observer.sql(&format!("alter system set {NAMES} = '{value}'"));
        process::send(primary.pid(), Signal::SIGHUP);
        wait_until("a new session to see it", || {
            Session::open(&primary).sql(&format!("show {NAMES}")) == value
        });
        Session::open(&primary);
        let all = watched.iter().all(signalled);
        assert!(all, "round {round}: a child was not signalled before the second connection");
        drop(frozen);
    }
    drop((first, last));
}

/// Commits start to wait only after the checkpointer has processed the new setting.
#[test]
fn commits_wait_only_after_the_checkpointer_has_reloaded() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = ''"));
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    let checkpointer = FrozenProcess::new(process::find(&primary, "checkpointer").unwrap());
    set(&primary, NAMES, "ANY 1 (nobody)");
    for _ in 0..20 {
        client.sql("insert into t values ('nobody has this')");
        Session::open(&primary).sql("insert into t values ('nor this')");
    }
    drop(checkpointer);
    observer.sql("checkpoint");
    let waiting = client.begin_waiting("insert into t values ('waits')", &observer);
    wait_until_proven_stable("it waits", || !waiting.is_finished());
    set(&primary, NAMES, "");
    waiting.outcome().unwrap();
    // Tanist's method: a checkpoint requested after the reload proves that the checkpointer has the setting.
    for _ in 0..5 {
        set(&primary, NAMES, "ANY 1 (nobody)");
        observer.sql("checkpoint");
        let waiting = client.begin_waiting("insert into t values ('waits')", &observer);
        set(&primary, NAMES, "");
        waiting.outcome().unwrap();
    }
}

#[test]
fn placeholder_name_blocks_the_first_commit_after_promotion() {
    test_support::require_postgres!(12, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let standby = harness.standby("n2", &primary, &format!("{NAMES} = 'ANY 1 (nobody)'"));
    let client = Session::open(&standby);
    assert_eq!(Session::open(&standby).sql("select pg_promote(false)"), "t");
    // Retry until the promotion is complete and the insert is accepted.
    let mut tried = client.begin("insert into t values ('first')");
    let observer = Session::open(&standby);
    wait_until("a commit that waits", || {
        if tried.is_finished() {
            let again = client.begin("insert into t values ('first')");
            let refused = std::mem::replace(&mut tried, again).outcome();
            assert!(refused.is_err(), "a commit was acknowledged, and nobody has it");
        }
        observer.waits(client.pid)
    });
    wait_until_proven_stable("it waits", || !tried.is_finished());
    set(&standby, NAMES, "");
    tried.outcome().unwrap();
}

/// Lowering the synchronous quorum releases no commit until the next standby reply. Writing a WAL record
/// provokes one. From PostgreSQL 19, the reload suffices.
#[test]
fn relaxed_rule_releases_commits_only_at_the_next_reply() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = 'ANY 2 (b, c)'"));
    let mut b = TestReceiver::attach(&primary, "b", flushed(&primary));
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    let waiting = client.begin_waiting("insert into t values ('x')", &observer);
    let end = flushed(&primary);
    b.receive_to(end);
    b.acknowledge(end);
    let read = "select flush_lsn from pg_stat_replication where application_name = 'b'";
    wait_until("the reply to be read", || observer.sql(read).parse().ok() == Some(end));
    set(&primary, NAMES, "ANY 1 (b)");
    if primary.major() < 19 {
        wait_until_proven_stable("all that it waits for is there, and it waits", || !waiting.is_finished());
        b.acknowledge(end);
    }
    waiting.outcome().unwrap();
}

#[test]
fn new_wal_record_provokes_a_reply_before_the_status_interval() {
    let harness = Harness::new();
    let primary = harness.primary("n1", &format!("{NAMES} = 'ANY 2 (n2, nobody)'"));
    let standby = harness.standby("n2", &primary, "wal_receiver_status_interval = '1h'");
    let (client, observer) = (Session::open(&primary), Session::open(&primary));
    let waiting = client.begin_waiting("insert into t values ('x')", &observer);
    wait_until_replied(&primary, &observer);
    set(&primary, NAMES, "ANY 1 (n2)");
    observer.sql("set synchronous_commit = local; select pg_logical_emit_message(true, 'nudge', '')");
    waiting.outcome().expect("released by the reply to the nudge");
    drop(standby);
}

/// Waits for the standby's last reply. Without new WAL, the next is due in an hour.
fn wait_until_replied(primary: &TestServer, observer: &Session) {
    let end = flushed(primary);
    let all = format!("select replay_lsn >= '{end}' from pg_stat_replication");
    wait_until("the standby's replies", || observer.sql(&all) == "t");
}
