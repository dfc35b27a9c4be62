//! Truncation of an incomplete last WAL record, checked against real servers and `pg_waldump`.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod real;

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster::{Lsn, SyncRule, Term, Timeline};
use postgres::{LocalServer, PromoteParams};
use real::local_server::{attach, attach_stopped};
use real::{TestServer, copy_wal, waldump_last};
use test_support::{pg_bin, run_ok, temp_dir_on_disk, wait_until};
use wal::control_file::ControlFile;
use wal::record::EndReason;
use wal::segment::Segment;
use wal::unfinished::{KEPT_BYTES_MAX, KEPT_FILES_MAX, cut_off};
use wal::{ScanStart, WalEnd, WalPosition, scan_end, segment, spare};

const SEGMENT_MB: u64 = 1;
const SEGMENT: u64 = SEGMENT_MB << 20;

fn end_of(pgdata: &Path) -> WalEnd {
    scan_end(pgdata, ScanStart::Redo).unwrap()
}

fn file(pgdata: &Path, timeline: u32, number: u64) -> PathBuf {
    let segment = Segment { timeline: Timeline(timeline), number };
    pgdata.join("pg_wal").join(segment.file_name(SEGMENT as u32))
}

fn write_at(path: &Path, bytes: &[u8], offset: u64) {
    OpenOptions::new().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

/// A record header with the given total length and previous record position.
fn header(total: u32, previous: Lsn) -> Vec<u8> {
    let mut bytes = total.to_le_bytes().to_vec();
    bytes.extend(7_u32.to_le_bytes());
    bytes.extend(previous.0.to_le_bytes());
    bytes.extend([0; 8]);
    bytes
}

/// Crashes a server whose second-to-last record is a 3 MB message. Also returns that record's start.
fn crashed_with_a_long_record(dir: &Path) -> (TestServer, Lsn) {
    let mut server = TestServer::initdb(&pg_bin(), dir, "n1", SEGMENT_MB as u32);
    server.start();
    server.load(1);
    server.sql("select pg_logical_emit_message(true, 'x', repeat('y', 3000000))");
    server.crash();
    // The last record is the commit, the one before it the message.
    let whole = end_of(&server.pgdata);
    let message = whole.record.previous;
    assert!(message.0 / SEGMENT + 2 < whole.record.start.0 / SEGMENT, "the message spans segments");
    (server, message)
}

/// Takes the last segments of timeline 1 away, as if they had never been received.
fn remove_segments_from(pgdata: &Path, number: u64) {
    for n in (number..).take_while(|n| file(pgdata, 1, *n).exists()) {
        fs::remove_file(file(pgdata, 1, n)).unwrap();
    }
}

/// Truncates the WAL, and checks that earlier bytes are unchanged and that `pg_waldump` finds no later
/// record. Returns the removed bytes.
fn check_cut(what: &str, pgdata: &Path, keep: &Path) -> Vec<u8> {
    let (before, redo) = (end_of(pgdata), ControlFile::read(pgdata).unwrap().redo);
    assert!(matches!(before.after, EndReason::Torn(_)), "{what}");
    let number = before.end.0 / SEGMENT;
    let own = before.files.iter().find(|p| p.to_str().unwrap().ends_with(&format!("{number:08X}"))).unwrap();
    let wal = |p: &PathBuf| fs::read(p).unwrap();
    let files = || {
        let names = fs::read_dir(pgdata.join("pg_wal")).unwrap().map(|e| e.unwrap().path());
        let mut names: Vec<PathBuf> = names.filter(|p| p.is_file()).collect();
        names.sort();
        names.into_iter().map(|p| (wal(&p), p)).collect::<Vec<_>>()
    };
    let all = files();
    assert!(cut_off(pgdata, keep).unwrap(), "{what}");
    let offset = (before.end.0 % SEGMENT) as usize;
    for ((old, path), (new, same)) in all.iter().zip(&files()) {
        assert_eq!(path, same, "{what}: a file came or went");
        if path == own {
            assert_eq!(old[..offset], new[..offset], "{what}");
            assert!(new.len() == old.len() && new[offset..].iter().all(|b| *b == 0), "{what}");
        } else {
            assert!(old == new, "{what}: {} was touched", path.display());
        }
    }
    let after = end_of(pgdata);
    assert_eq!(
        (after.end, after.record, &after.lineage),
        (before.end, before.record, &before.lineage),
        "{what}"
    );
    assert!(matches!(after.after, EndReason::Length(0) | EndReason::Page(_)), "{what}: {:?}", after.after);
    assert!(!cut_off(pgdata, keep).unwrap(), "{what}: once is enough");
    if offset == 0 {
        // `pg_waldump` reads the segment size from the first file that it finds, even if that file is zeroed.
        fs::remove_file(own).unwrap();
    }
    let last = waldump_last(&pg_bin(), &pgdata.join("pg_wal"), after.lineage.timeline, redo);
    assert_eq!(last, Some(after.record.start), "{what}");
    all.into_iter().find(|(_, p)| p == own).unwrap().0[offset..].to_vec()
}

/// The standby has part of a record, and the new primary branched off at that record's start. Until the
/// truncation, the standby requests WAL that does not exist.
#[tokio::test(flavor = "multi_thread")]
async fn standby_follows_the_new_primary_after_its_torn_record_is_removed() {
    let dir = temp_dir_on_disk();
    let (mut primary, message) = crashed_with_a_long_record(dir.path());
    let first = message.0 / SEGMENT;
    // One standby requests WAL more than a segment ahead of the primary. The other is closer, in which case
    // releases such as 15.20 wait instead of failing.
    for (name, held) in [("n2", 2), ("n3", 1)] {
        remove_segments_from(&primary.pgdata, first + held);
        run_ok(Command::new("cp").arg("-a").arg(&primary.dir).arg(dir.path().join(name)));
    }
    // The new primary has no part of the record.
    check_cut("the leader", &primary.pgdata, &dir.path().join("kept"));
    primary.start_standby(None);
    primary.promote();
    primary.sql("insert into t(v) values ('of the next term')");
    let flushed = primary.lsn("pg_current_wal_flush_lsn()");
    assert_eq!(flushed.0 / SEGMENT, first, "the follower must ask for more than there is");
    for name in ["n2", "n3"] {
        check_follows_after_truncation(&primary, name, dir.path(), message).await;
    }
}

async fn check_follows_after_truncation(primary: &TestServer, name: &str, dir: &Path, message: Lsn) {
    let mut standby = TestServer::at(&pg_bin(), dir, name);
    standby.configure();
    let upstream = format!("{} passfile={}/repl-t7.pass", primary.conninfo(), dir.display());
    standby.start_standby(Some(&upstream));
    check_not_streaming(&standby, &attach(&standby.dir, &standby).await, message).await;
    assert_eq!(standby.replayed(), message);
    standby.stop_fast();
    let keep = dir.join("kept-of").join(name);
    fs::create_dir_all(&keep).unwrap();
    let cut = check_cut(name, &standby.pgdata, &keep);
    let first = u128::from(message.0 / SEGMENT);
    let kept = format!("{:024X}.from-{:08X}", (1_u128 << 64) + first, message.0 % SEGMENT);
    assert_eq!(fs::read(keep.join(kept)).unwrap(), cut, "what was cut off is kept");
    standby.start_standby(Some(&upstream));
    let flushed = primary.lsn("pg_current_wal_flush_lsn()");
    wait_until("replay", || standby.replayed() >= flushed);
    assert_eq!(standby.sql("select count(*) from t where v = 'of the next term'"), "1");
    fs::remove_file(standby.dir.join("guard.sock")).unwrap();
    let probe = attach(&standby.dir, &standby).await.prober.probe().await;
    assert_eq!(probe.server.streaming, Some(Term(7)), "{probe:?}");
    assert!(probe.server.end >= flushed && probe.wal_silent_ms.is_some(), "{probe:?}");
}

/// Checks that the probe reports no streaming while the walreceiver is refused or, in releases such as 15.20,
/// waits indefinitely for its upstream.
async fn check_not_streaming(standby: &TestServer, local: &LocalServer, whole: Lsn) {
    let refused = || standby.log().contains("ahead of the WAL flush position");
    let waits = || standby.log().contains("ahead of the upstream server's flush position");
    wait_until("the refused or waiting request", || refused() || waits());
    let row = "select status from pg_stat_wal_receiver";
    let mut called_streaming = 0;
    for _ in 0..40 {
        called_streaming += usize::from(standby.sql(row) == "streaming");
        let probe = local.prober.probe().await;
        assert_eq!((probe.server.streaming, probe.wal_silent_ms), (None, None), "{probe:?}");
        // The reported position is the end of the last complete record, not the requested one.
        assert_eq!((probe.server.end, probe.server.lineage.timeline), (whole, Timeline(1)), "{probe:?}");
    }
    assert!(refused() || called_streaming > 30, "{called_streaming}");
    eprintln!("refused: {}, waits: {}, called streaming {called_streaming} times of 40", refused(), waits());
}

/// Otherwise the standby would stream from the later segment and acknowledge WAL after a gap; see
/// `conformance/torn.rs`.
#[tokio::test(flavor = "multi_thread")]
async fn torn_record_across_segments_is_removed_before_following_a_new_term() {
    test_support::require_postgres!(12);
    let dir = temp_dir_on_disk();
    let (server, message) = crashed_with_a_long_record(dir.path());
    let pgdata = &server.pgdata;
    let (first, own) = (message.0 / SEGMENT, file(pgdata, 1, message.0 / SEGMENT));
    remove_segments_from(pgdata, first + 1);
    let torn = EndReason::Torn(Lsn((first + 1) * SEGMENT));
    let whole = fs::read(&own).unwrap();
    let local = attach_stopped(dir.path(), &server).await;
    // `follow` checks the WAL before it fails on the invalid address.
    let follow = async |term| assert!(local.follower.follow(Term(term), "nowhere").await.is_err());

    let upstream = pgdata.join("tanist.upstream.conf");
    let of_term_7 = "primary_conninfo = 'passfile=''/n1/secrets/repl-t7.pass'''\n";
    fs::write(&upstream, of_term_7).unwrap();
    follow(7).await;
    assert_eq!(end_of(pgdata).after, torn, "its own leader has the rest of it");

    // A record that is torn within one segment causes no gap, and is kept.
    let page = message.0 / 8192 * 8192 + 8192;
    write_at(&own, &vec![0; (SEGMENT - page % SEGMENT) as usize], page % SEGMENT);
    follow(8).await;
    assert_eq!(end_of(pgdata).after, EndReason::Torn(Lsn(page)));

    for settings in [of_term_7, ""] {
        fs::write(&upstream, settings).unwrap();
        write_at(&own, &whole, 0);
        assert_eq!(end_of(pgdata).after, torn);
        follow(8).await;
        assert_eq!((end_of(pgdata).end, end_of(pgdata).after), (message, EndReason::Length(0)));
    }
}

/// PostgreSQL itself ignores zeros and stale bytes after the last complete record.
#[test]
fn wal_without_a_torn_record_is_not_truncated() {
    let dir = temp_dir_on_disk();
    let (mut server, message) = crashed_with_a_long_record(dir.path());
    let whole = end_of(&server.pgdata);
    let at = |lsn: Lsn| (file(&server.pgdata, 1, lsn.0 / SEGMENT), lsn.0 % SEGMENT);
    let check = |what: &str, expected: &dyn Fn(EndReason) -> bool| {
        let before = end_of(&server.pgdata);
        assert!(expected(before.after), "{what}: {:?}", before.after);
        assert!(!cut_off(&server.pgdata, &dir.path().join("kept")).unwrap(), "{what}");
        assert_eq!(end_of(&server.pgdata), before, "{what}");
    };
    check("zeros", &|e| e == EndReason::Length(0));
    let (path, offset) = at(whole.end);
    write_at(&path, &header(100_000, Lsn(whole.record.start.0 - 8)), offset);
    check("the header of a leftover", &|e| matches!(e, EndReason::Previous(_)));
    // The next file is a recycled segment, with valid pages from another position.
    remove_segments_from(&server.pgdata, message.0 / SEGMENT + 1);
    let (path, offset) = at(message);
    write_at(&path, &vec![0; (SEGMENT - offset) as usize], offset);
    let recycled = file(&server.pgdata, 1, message.0 / SEGMENT + 1);
    fs::copy(file(&server.pgdata, 1, message.0 / SEGMENT - 1), &recycled).unwrap();
    check("zeros before a recycled segment", &|e| e == EndReason::Length(0));
    assert!(!dir.path().join("kept").exists());
    server.start_standby(None);
    assert_eq!(server.replayed(), message);
}

#[test]
fn torn_record_is_removed_if_the_next_segment_is_recycled_or_it_starts_a_segment() {
    let dir = temp_dir_on_disk();
    let keep = dir.path().join("kept");
    let (server, message) = crashed_with_a_long_record(dir.path());
    let first = message.0 / SEGMENT;

    let pgdata = copy_wal(&server, dir.path());
    remove_segments_from(&pgdata, first + 2);
    fs::copy(file(&pgdata, 1, first - 1), file(&pgdata, 1, first + 1)).unwrap();
    check_cut("its rest is a recycled segment", &pgdata, &keep);

    let pgdata = copy_wal(&server, dir.path());
    remove_segments_from(&pgdata, first + 1);
    check_cut("its rest is not there", &pgdata, &keep);
    // The incomplete record is the first in its segment.
    switched_then_torn(dir.path(), &keep);
}

fn switched_then_torn(dir: &Path, keep: &Path) {
    let mut server = TestServer::initdb(&pg_bin(), dir, "n2", SEGMENT_MB as u32);
    server.start();
    let both = "select pg_switch_wal(); select pg_logical_emit_message(true, 'x', repeat('y', 3000000))";
    let switch: Lsn = server.sql(both).lines().next().unwrap().parse().unwrap();
    server.crash();
    let pgdata = copy_wal(&server, dir);
    remove_segments_from(&pgdata, switch.0 / SEGMENT + 2);
    let torn = end_of(&pgdata);
    assert_eq!(torn.end.0 % SEGMENT, 0, "the log ends with a segment: {}", torn.end);
    check_cut("it begins with a segment", &pgdata, keep);
}

/// The last complete record is on timeline 1, and the incomplete one is in timeline 2's file.
#[test]
fn torn_record_is_removed_from_the_file_of_its_own_timeline() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", SEGMENT_MB as u32);
    server.start();
    server.load(1);
    server.crash();
    let old = end_of(&server.pgdata);
    let control = fs::read(server.pgdata.join("global/pg_control")).unwrap();
    server.start_standby(None);
    server.promote();
    server.crash();
    let pgdata = copy_wal(&server, dir.path());
    // Simulate a standby that received only part of the first record of timeline 2.
    fs::write(pgdata.join("global/pg_control"), control).unwrap();
    let (number, offset) = (old.end.0 / SEGMENT, old.end.0 % SEGMENT);
    let second = file(&pgdata, 2, number);
    fs::copy(&second, file(&pgdata, 1, number)).unwrap();
    for path in [&second, &file(&pgdata, 1, number)] {
        write_at(path, &vec![0; (SEGMENT - offset) as usize], offset);
    }
    write_at(&second, &header(100_000, old.record.start), offset);
    let torn = end_of(&pgdata);
    assert_eq!((torn.end, torn.timeline), (old.end, Timeline(1)));
    check_cut("two timelines", &pgdata, &dir.path().join("kept"));
    assert!(fs::read(&second).unwrap()[offset as usize..].iter().all(|b| *b == 0));
}

#[test]
fn saved_torn_records_are_limited_in_number_and_size() {
    let dir = temp_dir_on_disk();
    let keep = dir.path().join("kept");
    fs::create_dir(&keep).unwrap();
    let (server, message) = crashed_with_a_long_record(dir.path());
    for i in 0..KEPT_FILES_MAX + 3 {
        let old = File::create(keep.join(format!("old-{i}"))).unwrap();
        old.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(i as u64)).unwrap();
    }
    let pgdata = copy_wal(&server, dir.path());
    remove_segments_from(&pgdata, message.0 / SEGMENT + 1);
    check_cut("with a full store", &pgdata, &keep);
    let kept: Vec<PathBuf> = fs::read_dir(&keep).unwrap().map(|e| e.unwrap().path()).collect();
    assert_eq!(kept.len(), KEPT_FILES_MAX);
    assert!(kept.iter().any(|p| p.to_str().unwrap().contains(".from-")));
    assert!(!keep.join("old-0").exists() && keep.join(format!("old-{}", KEPT_FILES_MAX + 2)).exists());
    assert!(kept.iter().all(|p| p.metadata().unwrap().len() <= KEPT_BYTES_MAX));

    // The WAL is truncated even if the removed bytes cannot be saved.
    let pgdata = copy_wal(&server, dir.path());
    remove_segments_from(&pgdata, message.0 / SEGMENT + 1);
    let no_directory = dir.path().join("a file");
    File::create(&no_directory).unwrap();
    check_cut("with no store", &pgdata, &no_directory);
}

fn move_spare_segments(pgdata: &Path, timeline: u32) {
    let WalEnd { lineage, record, end, .. } = end_of(pgdata);
    let log = WalPosition { lineage, last_start: record.start, end, replay: end };
    spare::move_to(pgdata, &log, Timeline(timeline)).unwrap();
}

fn segments_of(pgdata: &Path, timeline: u32) -> Vec<u64> {
    let all = segment::list(&pgdata.join("pg_wal"), SEGMENT as u32).unwrap();
    all.iter().filter(|s| s.timeline == Timeline(timeline)).map(|s| s.number).collect()
}

/// A stopped server with four recycled segments, and the number of the segment in which its WAL ends.
fn stopped_with_spare_segments(dir: &Path) -> (TestServer, u64) {
    let mut server = TestServer::initdb(&pg_bin(), dir, "n1", SEGMENT_MB as u32);
    server.start();
    server.sql("create table t(v int)");
    server.stop_fast();
    let end = end_of(&server.pgdata);
    let last = end.end.0 / SEGMENT;
    remove_segments_from(&server.pgdata, last + 1);
    for number in last + 1..=last + 4 {
        run_ok(Command::new("cp").arg(&end.files[0]).arg(file(&server.pgdata, 1, number)));
    }
    (server, last)
}

fn commit_in_four_segments(server: &TestServer) {
    for _ in 0..4 {
        server.sql("insert into t values (1); select pg_switch_wal()");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_renames_spare_segments_for_the_new_timeline_and_stays_crash_safe() {
    let dir = temp_dir_on_disk();
    let (mut server, last) = stopped_with_spare_segments(dir.path());
    server.start_standby(None);
    let (local, pgdata) = (attach(dir.path(), &server).await, server.pgdata.clone());
    let params = PromoteParams { timeline: Timeline(3), rule: SyncRule::leader_only(), base: Lsn::ZERO };
    let before_promotion = |_| async move {
        assert_eq!(segments_of(&pgdata, 3), [last + 1, last + 2, last + 3, last + 4]);
        assert!(segments_of(&pgdata, 1).iter().all(|number| *number <= last));
        Ok(())
    };
    local.promoter.promote(params, before_promotion).await.unwrap();
    commit_in_four_segments(&server);
    server.crash();
    let end = end_of(&server.pgdata);
    assert!(end.timeline == Timeline(3) && end.end.0 / SEGMENT >= last + 4, "{end:?}");
    server.start_standby(None);
    wait_until("the replay of every commit", || server.sql("select count(*) from t") == "4");
}

#[test]
fn spare_segments_of_an_aborted_promotion_are_not_left_for_the_archiver() {
    let dir = temp_dir_on_disk();
    let (mut server, last) = stopped_with_spare_segments(dir.path());
    move_spare_segments(&server.pgdata, 3);
    server.start();
    commit_in_four_segments(&server);
    server.stop_fast();
    // WAL of an abandoned timeline is kept.
    fs::copy(file(&server.pgdata, 1, last), file(&server.pgdata, 2, last)).unwrap();
    assert!(segments_of(&server.pgdata, 3).contains(&(last + 2)));
    move_spare_segments(&server.pgdata, 5);
    assert!(segments_of(&server.pgdata, 3).iter().all(|number| *number > last + 4));
    assert_eq!(segments_of(&server.pgdata, 2), [last]);
}

#[test]
fn segments_of_a_torn_record_are_not_renamed_for_the_new_timeline() {
    let dir = temp_dir_on_disk();
    let (server, message) = crashed_with_a_long_record(dir.path());
    remove_segments_from(&server.pgdata, message.0 / SEGMENT + 2);
    let before = segments_of(&server.pgdata, 1);
    assert!(before.contains(&(end_of(&server.pgdata).end.0 / SEGMENT + 1)));
    move_spare_segments(&server.pgdata, 3);
    assert_eq!(segments_of(&server.pgdata, 1), before);
}
