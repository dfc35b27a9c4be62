//! How PostgreSQL, without Tanist's help, handles WAL that ends inside a record or a partly fetched segment.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use cluster::{Lsn, Timeline};
use postgres::RunAs;
use test_support::wait_until;
use wal::control_file::ControlFile;
use wal::history;
use wal::record::EndReason;
use wal::segment::Segment;
use wal::{ScanStart, WalEnd, scan_end};

use crate::harness::process::{self, FrozenProcess};
use crate::harness::relay::Relay;
use crate::harness::session::Session;
use crate::harness::{
    Harness, conninfo, flushed, set, wait_until_caught_up, wait_until_proven_stable, wait_until_streams,
};
use crate::real::TestServer;

/// The template's WAL segment size.
const SEGMENT: u64 = 1 << 20;
/// This many reads of a missing page indicate a loop. A waiting standby reads it once or twice.
const ATTEMPTS_OF_A_LOOP: usize = 10;

fn end_of(server: &TestServer) -> WalEnd {
    scan_end(&server.pgdata, ScanStart::Redo).unwrap()
}

fn segment(server: &TestServer, timeline: u32, number: u64) -> PathBuf {
    let name = Segment { timeline: Timeline(timeline), number }.file_name(SEGMENT as u32);
    server.pgdata.join("pg_wal").join(name)
}

/// Copies a file between two `pg_wal` directories, and gives it to the server's user.
fn fetch(from: &TestServer, to: &TestServer, name: &str) -> PathBuf {
    let path = to.pgdata.join("pg_wal").join(name);
    fs::copy(from.pgdata.join("pg_wal").join(name), &path).unwrap();
    RunAs::for_server().unwrap().own(&path).unwrap();
    path
}

/// Leaves a standby with all but the last segment of a long record, and promotes a server that has none of
/// it. Returns the new primary, the standby, the record's start, and the position that the standby will
/// request.
fn half_a_record(harness: &Harness) -> (TestServer, TestServer, Lsn, Lsn) {
    let mut primary = harness.primary("n1", "");
    let successor = harness.standby("n2", &primary, "");
    let mut standby = harness.standby("n3", &primary, "");
    set(&successor, "primary_conninfo", "");
    wait_until("no walreceiver", || process::find(&successor, "walreceiver").is_none());
    let emit = "select pg_logical_emit_message(true, 'x', repeat('y', 3000000))";
    let behind: Lsn = Session::open(&primary).sql(emit).parse().unwrap();
    wait_until_caught_up(&primary, &standby);
    primary.crash();
    standby.crash();
    // Simulate a replication connection that ended in the middle of the logical message's WAL record.
    let missing = behind.0 / SEGMENT;
    for number in (missing..).take_while(|n| segment(&standby, 1, *n).exists()) {
        fs::remove_file(segment(&standby, 1, number)).unwrap();
    }
    let end = end_of(&standby);
    assert_eq!(end.after, EndReason::Torn(Lsn(missing * SEGMENT)));
    successor.promote();
    Session::open(&successor).sql("insert into t values ('of the next term')");
    (successor, standby, end.end, Lsn(missing * SEGMENT))
}

/// The standby requests the rest of the record, and gets nothing until the new primary reaches that position.
#[test]
fn standby_with_half_a_record_requests_nonexistent_wal() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let (successor, mut standby, message, asked) = half_a_record(&harness);
    assert!(flushed(&successor) < asked);
    for _ in 0..2 {
        standby.start_standby(Some(&conninfo(&successor, "n3")));
        // The request is refused or, in recent minor releases, waits in the walreceiver.
        let words = ["ahead of the WAL flush position", "ahead of the upstream server's flush position"];
        wait_until("the error in the standby log", || words.iter().any(|w| standby.log().contains(w)));
        let observer = Session::open(&standby);
        wait_until_proven_stable("it has stalled", || {
            observer.sql("select pg_last_wal_replay_lsn()").parse().ok() == Some(message)
                && observer.sql("select count(*) from t") == "0"
        });
        standby.stop_fast();
    }
}

/// A standby that streams from after a gap in its WAL, and has acknowledged a commit that it cannot replay.
/// Its startup process has not read the new WAL yet, and the relay lets no more through.
struct WalGapFixture {
    successor: TestServer,
    standby: TestServer,
    /// Where the unfinished record begins.
    message: Lsn,
    relay: Relay,
    startup: FrozenProcess,
}

fn acknowledged_behind_a_hole(harness: &Harness) -> WalGapFixture {
    let (successor, mut standby, message, asked) = half_a_record(harness);
    let (client, observer) = (Session::open(&successor), Session::open(&successor));
    while flushed(&successor) < asked {
        client.sql("select pg_logical_emit_message(true, 'x', repeat('y', 100000))");
    }
    set(&successor, "synchronous_standby_names", "ANY 1 (n3)");
    let waiting = client.begin_waiting("insert into t values ('acknowledged')", &observer);

    // Freeze the startup process, so that it lags behind the walreceiver.
    let relay = Relay::new(&harness.directory("relay"), &successor);
    relay.close();
    standby.make_standby(Some(&relay.conninfo("n3")));
    standby.spawn();
    wait_until("WAL on its way", || relay.is_holding());
    let startup = FrozenProcess::new(process::find(&standby, "startup").unwrap());
    relay.open();
    waiting.outcome().expect("acknowledged by a standby with a hole");
    relay.close();
    WalGapFixture { successor, standby, message, relay, startup }
}

/// Once the primary reaches the requested position, the standby streams from after the gap and acknowledges
/// commits that it cannot replay.
///
/// Its startup process then rejects the record and requests streaming from the record's start.
/// `RequestXLogStreaming` resets `flushedUpto` only when the timeline changes, so the startup process opens
/// the segment without waiting for it. The missing file causes a PANIC. A restart repairs the standby.
#[test]
fn a_standby_with_half_a_record_acknowledges_commits_that_it_does_not_have() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let WalGapFixture { successor, mut standby, message, relay, startup } =
        acknowledged_behind_a_hole(&harness);
    drop(startup);
    standby.wait_until_ended();
    assert!(standby.log().contains("PANIC:  could not open file \"pg_wal/00000002"));
    assert_eq!(end_of(&standby).end, message, "this is all that it has");

    relay.open();
    standby.start();
    wait_until_caught_up(&successor, &standby);
    assert_eq!(Session::open(&standby).sql("select count(*) from t where v = 'acknowledged'"), "1");
}

/// If the walreceiver has created the segment but not yet filled it, there is no PANIC. The startup process
/// reads zeros, stops the walreceiver, and repeats that without ever waiting.
#[test]
fn standby_with_an_incomplete_record_retries_endlessly_on_a_zero_filled_segment() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let WalGapFixture { successor: _successor, mut standby, message, relay: _relay, startup } =
        acknowledged_behind_a_hole(&harness);
    let created = segment(&standby, 2, message.0 / SEGMENT);
    fs::write(&created, vec![0; SEGMENT as usize]).unwrap();
    RunAs::for_server().unwrap().own(&created).unwrap();
    let attempts = |standby: &TestServer| standby.log().matches("invalid magic number 0000").count();
    let before = attempts(&standby);
    drop(startup);
    wait_until("one attempt after the other", || attempts(&standby) >= before + ATTEMPTS_OF_A_LOOP);
    assert!(!standby.has_ended());
}

/// Recovery prefers a new timeline's partial segment to the old timeline's complete one, and so stops early.
#[test]
fn partial_segment_of_a_new_timeline_hides_wal_of_the_old_one() {
    let harness = Harness::new();
    let mut successor = harness.primary("n1", "");
    let session = Session::open(&successor);
    let small = "select pg_logical_emit_message(true, 'x', repeat('y', 20000))";
    while flushed(&successor).0 % SEGMENT > SEGMENT / 2 {
        session.sql(small);
    }
    session.sql("checkpoint");
    while flushed(&successor).0 % SEGMENT < SEGMENT * 3 / 4 {
        session.sql(small);
    }
    successor.crash();
    let old = end_of(&successor);
    let mut follower = harness.copy(&successor, "n2");
    successor.start_standby(None);
    successor.promote();
    Session::open(&successor).sql("insert into t values ('on timeline 2')");
    successor.crash();

    fetch(&successor, &follower, &history::file_name(Timeline(2)));
    // Zero the file from a point between the checkpoint and the end of WAL.
    let checkpoint = ControlFile::read(&follower.pgdata).unwrap().checkpoint;
    let (number, half) = (old.end.0 / SEGMENT, (checkpoint.0 + old.end.0) / 2 % SEGMENT);
    assert_eq!(checkpoint.0 / SEGMENT, number);
    let name = Segment { timeline: Timeline(2), number }.file_name(SEGMENT as u32);
    let fetched = fetch(&successor, &follower, &name);
    let file = OpenOptions::new().write(true).open(&fetched).unwrap();
    file.write_all_at(&vec![0; (SEGMENT - half) as usize], half).unwrap();
    follower.start_standby(None);
    assert!(follower.replayed() < old.end, "{} of {}", follower.replayed(), old.end);
    follower.crash();
    fs::remove_file(&fetched).unwrap();
    follower.start_standby(None);
    wait_until("replay of the old timeline's file", || follower.replayed() == old.end);
}

/// A standby's control file names the timeline of its last restartpoint, not the one that it is replaying.
#[test]
fn standby_control_file_names_an_older_timeline_than_its_wal() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let mut primary = harness.primary("n1", "");
    let successor = harness.standby("n2", &primary, "");
    let follower = harness.standby("n3", &primary, "");
    primary.crash();
    successor.promote();
    set(&follower, "primary_conninfo", &conninfo(&successor, "n3"));
    wait_until_streams(&successor, "n3");
    Session::open(&successor).sql("insert into t values ('on timeline 2')");
    wait_until_caught_up(&successor, &follower);
    assert_eq!(end_of(&follower).timeline, Timeline(2));
    assert_eq!(ControlFile::read(&follower.pgdata).unwrap().timeline, Timeline(1));
}

/// A standby switches to the timeline of any valid history file, even a placeholder without WAL. It then
/// rejects a primary on a lower timeline.
#[test]
fn standby_on_a_placeholder_timeline_cannot_follow_a_lower_one() {
    test_support::require_postgres!(13, crate::harness::bin());
    let harness = Harness::new();
    let primary = harness.primary("n1", "");
    let mut standby = harness.standby("n2", &primary, "");
    wait_until_caught_up(&primary, &standby);
    set(&standby, "primary_conninfo", "");
    let end: Lsn = standby.replayed();
    let placeholder = standby.pgdata.join("pg_wal").join(history::file_name(Timeline(2)));
    fs::write(&placeholder, format!("1\t{end}\treserved\n")).unwrap();
    RunAs::for_server().unwrap().own(&placeholder).unwrap();
    wait_until("the server to read the history file", || standby.log().contains("new target timeline is 2"));
    set(&standby, "primary_conninfo", &conninfo(&primary, "n2"));
    wait_until("a refusal", || {
        standby.log().contains("highest timeline 1 of the primary is behind recovery timeline 2")
    });
    let observer = Session::open(&primary);
    let nobody = || observer.sql("select count(*) from pg_stat_replication where state = 'streaming'") == "0";
    wait_until_proven_stable("it does not follow", nobody);
    // Removing the file has no effect until a restart.
    fs::remove_file(&placeholder).unwrap();
    wait_until_proven_stable("it does not forget", nobody);
    standby.stop_fast();
    standby.start_standby(Some(&conninfo(&primary, "n2")));
    wait_until_streams(&primary, "n2");
}
