//! Stores real WAL on a WAL witness, and transfers it from there to a standby.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod real;

use std::path::{Path, PathBuf};

use cluster::{Lineage, Lsn, Timeline};
use postgres::{Error, RunAs};
use real::{TestServer, copy_wal};
use tempfile::TempDir;
use test_support::{pg_bin, temp_dir_on_disk, wait_until};
use wal::control_file::ControlFile;
use wal::fetch::{StagedWal, WalChunk, WalSource};
use wal::history;
use wal::witness::{WalOrigin, WitnessStore};
use wal::{ScanStart, WalEnd, scan_end};

/// An odd chunk size, so that chunks do not align with records, pages or segments.
const CHUNK: u64 = 70_001;

/// WAL at three points: twice on timeline 1 (`early`, `later`), and on timeline 2 (`server`).
struct WalFixture {
    _dir: TempDir,
    server: TestServer,
    early: PathBuf,
    later: PathBuf,
}

fn end_of(pgdata: &Path) -> WalEnd {
    scan_end(pgdata, ScanStart::Redo).unwrap()
}

fn logs() -> WalFixture {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    let grow = |server: &mut TestServer, name: &str| {
        server.start();
        server.load(2);
        server.crash();
        let to = dir.path().join(name);
        std::fs::create_dir(&to).unwrap();
        RunAs::for_server().unwrap().own(&to).unwrap();
        copy_wal(server, &to)
    };
    let early = grow(&mut server, "early");
    let later = grow(&mut server, "later");
    let end = end_of(&server.pgdata).end;
    server.start_standby(None);
    wait_until("replay", || server.replayed() == end);
    server.promote();
    server.load(2);
    server.crash();
    WalFixture { _dir: dir, server, early, later }
}

/// Writes the WAL of `pgdata` up to `to` into the store, as a primary would stream it.
fn feed(
    store: &mut WitnessStore,
    pgdata: &Path,
    from: Lsn,
    to: &WalEnd,
    seen: &mut dyn FnMut(&WitnessStore, Lsn),
) {
    let source = WalSource::of_server(pgdata).unwrap();
    for (timeline, text) in source.histories(Timeline(0)).unwrap() {
        store.keep_history(timeline, &text).unwrap();
    }
    let (form, mut at) = (store.form(), from);
    for branch in &to.lineage.ancestors {
        while at < branch.end {
            at = step(store, &source, branch.timeline, at, branch.end);
            seen(store, at);
        }
        at = Lsn(form.segment_start(form.segment_of(branch.end.0)));
    }
    while at < to.end {
        at = step(store, &source, to.timeline, at, to.end);
        seen(store, at);
    }
}

fn step(store: &mut WitnessStore, source: &WalSource, timeline: Timeline, at: Lsn, end: Lsn) -> Lsn {
    let piece = source.read(timeline, at, CHUNK.min(end.bytes_past(at)) as u32).unwrap();
    store.write(piece.timeline, at, &piece.bytes).unwrap();
    store.sync().unwrap();
    Lsn(at.0 + piece.bytes.len() as u64)
}

/// An empty store that begins with the oldest segment of `pgdata`.
fn empty(dir: &Path, pgdata: &Path) -> WitnessStore {
    let control = ControlFile::read(pgdata).unwrap();
    let form = control.form().unwrap();
    let begin = Lsn(form.segment_start(form.segment_of(control.redo.0.min(end_of(pgdata).end.0))));
    let (page_bytes, segment_bytes) = (form.page_bytes, form.segment_bytes);
    let (major, timeline) = (control.major(), 1);
    let origin = WalOrigin { sysid: control.sysid, major, page_bytes, segment_bytes, begin, timeline };
    WitnessStore::create(&dir.join("kept"), RunAs::current(), origin).unwrap()
}

#[test]
fn witness_wal_ends_where_the_server_wal_ends() {
    let logs = logs();
    let early = end_of(&logs.early);
    let dir = tempfile::tempdir().unwrap();
    let mut store = empty(dir.path(), &logs.early);
    assert_eq!(store.end().unwrap(), None, "nothing has come in");
    let begin = store.origin().begin;
    let whole = end_of(&logs.server.pgdata);
    assert_eq!(whole.timeline, Timeline(2));
    let mut last = (Timeline(0), Lsn::ZERO);
    feed(&mut store, &logs.server.pgdata, begin, &whole, &mut |store, at| {
        let Some(end) = store.end().unwrap() else { return };
        let now = (end.lineage.timeline, end.end);
        assert!(now >= last, "it went back from {last:?} to {now:?} when {at} came in");
        assert!(end.last_start < end.end && end.replay == end.end);
        last = now;
    });
    assert!(last.1 > early.end);
    let again = WitnessStore::open(store.dir(), RunAs::current()).unwrap().unwrap();
    for store in [&store, &again] {
        let end = store.end().unwrap().unwrap();
        assert_eq!((end.end, end.last_start, &end.lineage), (whole.end, whole.record.start, &whole.lineage));
    }
    let before = store.bytes().unwrap();
    assert!(store.prune(whole.end, Timeline(2)).unwrap());
    assert!(!store.prune(Lsn::ZERO, Timeline(2)).unwrap(), "nothing lies before the beginning");
    assert!(store.bytes().unwrap() < before);
    let end = WitnessStore::open(store.dir(), RunAs::current()).unwrap().unwrap().end().unwrap().unwrap();
    assert_eq!((end.end, end.lineage), (whole.end, whole.lineage));
}

/// Transfers and validates WAL as an agent does, starting with the last local segment.
fn take(source: &WalSource, pgdata: &Path, to: &WalEnd, spoil: impl Fn(&mut WalChunk)) -> Result<(), Error> {
    let ours = end_of(pgdata);
    let mut stage = StagedWal::begin(pgdata, ours.timeline, ours.end, RunAs::for_server().unwrap())?;
    let mut lineage = Lineage { ancestors: Vec::new(), timeline: to.timeline };
    for (timeline, text) in source.histories(Timeline(0))? {
        if timeline == to.timeline {
            lineage = history::parse(timeline, &text)?;
        }
        stage.put_history(timeline, text)?;
    }
    let mut at = stage.first();
    while at < to.end {
        let mut piece = source.read(to.timeline, at, CHUNK.min(to.end.bytes_past(at)) as u32)?;
        spoil(&mut piece);
        at = stage.put(&piece)?;
    }
    Ok(stage.finish(&lineage, to.end)?)
}

#[test]
fn wal_transfer_installs_valid_wal_and_rejects_corrupt_wal() {
    let logs = logs();
    let whole = end_of(&logs.server.pgdata);
    let dir = tempfile::tempdir().unwrap();
    let mut store = empty(dir.path(), &logs.early);
    let begin = store.origin().begin;
    feed(&mut store, &logs.server.pgdata, begin, &whole, &mut |_, _| {});
    let source = WalSource::of_witness(store.dir()).unwrap();
    let (early, later) = (end_of(&logs.early), end_of(&logs.later));
    assert!(early.end < later.end && later.end < whole.end);
    // Flip bits in the last chunk.
    let flip = |piece: &mut WalChunk| {
        if piece.at.0 + piece.bytes.len() as u64 == whole.end.0 {
            *piece.bytes.last_mut().unwrap() ^= 1;
            let middle = piece.bytes.len().saturating_sub(200);
            piece.bytes[middle] ^= 1;
        }
    };
    assert!(take(&source, &logs.early, &whole, flip).is_err());
    assert_eq!(end_of(&logs.early), early, "what was damaged was taken");
    // Supply WAL that differs from what the standby already has.
    let foreign = |piece: &mut WalChunk| {
        if piece.at < early.end {
            piece.bytes[0] ^= 1;
        }
    };
    assert!(take(&source, &logs.early, &whole, foreign).is_err());
    assert_eq!(end_of(&logs.early), early, "another log was taken");
    // Transfer within one timeline, then across the timeline switch.
    for to in [&later, &whole] {
        take(&source, &logs.early, to, |_| {}).unwrap();
        let end = end_of(&logs.early);
        assert_eq!((end.end, end.timeline, &end.lineage), (to.end, to.timeline, &to.lineage));
    }
    assert!(!logs.early.join("pg_wal/tanist-salvage").exists());
    assert!(source.read(Timeline(2), Lsn(begin.0 - 1), 1).is_err(), "what is not there is not given");
}
