//! Tests the record reader on synthetic WAL, both valid and corrupt. Tests with real WAL are in the
//! `postgres` crate.

use std::convert::Infallible;

use cluster::lineage::Branch;
use cluster::{Lineage, Lsn, Timeline};
use proptest::prelude::*;

use crate::damage::{Search, next_record};
use crate::page::{BadPage, LONG_HEADER, SHORT_HEADER, WalFormat};
use crate::record::{EndReason, PageSource, Record, RecordReader};
use crate::segment::{Segment, SegmentReader};
use crate::witness::{WalOrigin, WitnessStore};

const SEGMENT: u64 = 1 << 20;
const PAGE: u64 = 8192;
const SYSID: u64 = 42;

fn form() -> WalFormat {
    WalFormat::new(15, SYSID, PAGE as u32, SEGMENT as u32).unwrap()
}

/// Generates WAL in memory, starting at segment 1.
struct TestWalWriter {
    bytes: Vec<u8>,
    timeline: u32,
    previous: u64,
}

impl TestWalWriter {
    fn new(timeline: u32) -> Self {
        Self { bytes: Vec::new(), timeline, previous: 0 }
    }

    fn at(&self) -> u64 {
        SEGMENT + self.bytes.len() as u64
    }

    fn begin_page(&mut self, flags: u16, remaining: u32) {
        let first = self.at().is_multiple_of(SEGMENT);
        let mut head = Vec::new();
        head.extend(0xD110_u16.to_le_bytes());
        head.extend((flags | if first { 2 } else { 0 }).to_le_bytes());
        head.extend(self.timeline.to_le_bytes());
        head.extend(self.at().to_le_bytes());
        head.extend(remaining.to_le_bytes());
        head.extend([0; 4]);
        if first {
            head.extend(SYSID.to_le_bytes());
            head.extend((SEGMENT as u32).to_le_bytes());
            head.extend((PAGE as u32).to_le_bytes());
        }
        assert_eq!(head.len(), if first { LONG_HEADER } else { SHORT_HEADER });
        self.bytes.extend(head);
    }

    /// Appends a record with `body` bytes of payload, and returns its start and end.
    fn record(&mut self, manager: u8, info: u8, body: usize) -> (u64, u64) {
        if self.at().is_multiple_of(PAGE) {
            self.begin_page(0, 0);
        }
        let start = self.at();
        let bytes = record_bytes(self.previous, manager, info, body);
        self.previous = start;
        self.put(&bytes);
        while !self.at().is_multiple_of(8) {
            self.bytes.push(0);
        }
        (start, self.at())
    }

    fn put(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.at().is_multiple_of(PAGE) {
                self.begin_page(1, bytes.len() as u32);
            }
            let room = (PAGE - self.at() % PAGE) as usize;
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.bytes.extend(now);
            bytes = later;
        }
    }

    fn zeros_to(&mut self, unit: u64) {
        while !self.at().is_multiple_of(unit) {
            self.bytes.push(0);
        }
    }
}

fn record_bytes(previous: u64, manager: u8, info: u8, body: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.extend((24 + body as u32).to_le_bytes());
    bytes.extend(7_u32.to_le_bytes());
    bytes.extend(previous.to_le_bytes());
    bytes.extend([info, manager, 0, 0]);
    let body: Vec<u8> = (0..body).map(|i| (i % 251) as u8).collect();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&body), &bytes);
    bytes.extend(crc.to_le_bytes());
    bytes.extend(body);
    bytes
}

struct MemoryPages<'a>(&'a [u8]);

impl PageSource for MemoryPages<'_> {
    type Error = Infallible;
    fn page(&mut self, at: u64) -> Result<Option<&[u8]>, Infallible> {
        let from = at.checked_sub(SEGMENT).map(|f| f as usize);
        let rest = from.and_then(|f| self.0.get(f..)).filter(|r| !r.is_empty());
        Ok(rest.map(|r| &r[..r.len().min(PAGE as usize)]))
    }
}

fn walk(bytes: &[u8], lineage: &Lineage, start: u64) -> (Vec<Record>, EndReason) {
    let form = form();
    let mut walk = RecordReader::new(&form, lineage, Lsn(start));
    let mut records = Vec::new();
    loop {
        let Ok(next) = walk.next(&mut MemoryPages(bytes));
        match next {
            Ok(record) => records.push(record),
            Err(end) => return (records, end),
        }
    }
}

fn ends(records: &[Record]) -> Vec<(u64, u64)> {
    records.iter().map(|r| (r.start.0, r.end.0)).collect()
}

fn timeline_1() -> Lineage {
    Lineage::initdb()
}

#[test]
fn records_of_every_length_are_read_across_pages_and_segments() {
    let mut log = TestWalWriter::new(1);
    // These lengths put headers at each offset near a page's end, and make records span pages and segments.
    let bodies = (0..2000).map(|i| i * 7 % 400).chain([8128, 8136, 20_000, 1_200_000, 0, 1]);
    let written: Vec<_> = bodies.map(|body| log.record(10, 0, body)).collect();
    log.zeros_to(PAGE);
    let (records, end) = walk(&log.bytes, &timeline_1(), SEGMENT);
    assert_eq!(ends(&records), written);
    assert_eq!(end, EndReason::Length(0));
}

#[test]
fn wal_ends_before_a_torn_or_corrupt_record() {
    let mut log = TestWalWriter::new(1);
    let whole = log.record(10, 0, 100);
    let (start, end) = log.record(10, 0, 10_000);
    log.zeros_to(PAGE);
    let at = |lsn: u64| (lsn - SEGMENT) as usize;
    for cut in [start + 2, start + 24, start + 5000, SEGMENT + PAGE, SEGMENT + PAGE + 30, end - 17] {
        let mut zeroed = log.bytes.clone();
        zeroed[at(cut)..].fill(0);
        let (records, _) = walk(&zeroed, &timeline_1(), SEGMENT);
        assert_eq!(ends(&records), [whole], "zeros from {cut}");
    }
    let (records, end) = walk(&log.bytes[..PAGE as usize], &timeline_1(), SEGMENT);
    assert_eq!((ends(&records), end), (vec![whole], EndReason::Torn(Lsn(SEGMENT + PAGE))));
    let (records, end) = walk(&log.bytes[..PAGE as usize - 1], &timeline_1(), SEGMENT);
    assert_eq!(
        (records.len(), end),
        (0, EndReason::Page(BadPage::Short)),
        "PostgreSQL reads whole pages only"
    );
    let mut flipped = log.bytes.clone();
    flipped[at(start) + 9000] ^= 1;
    assert_eq!(walk(&flipped, &timeline_1(), SEGMENT).1, EndReason::Checksum);
}

#[test]
fn wal_ends_at_a_record_with_a_wrong_previous_link() {
    let mut log = TestWalWriter::new(1);
    let whole = log.record(10, 0, 8);
    log.previous = 12_345 * 8;
    log.record(10, 0, 8);
    log.zeros_to(PAGE);
    let (records, end) = walk(&log.bytes, &timeline_1(), SEGMENT);
    assert_eq!((ends(&records), end), (vec![whole], EndReason::Previous(Lsn(12_345 * 8))));
}

#[test]
fn wal_switch_record_ends_at_the_segment_boundary() {
    let mut log = TestWalWriter::new(1);
    let (start, _) = log.record(0, 0x40, 0);
    log.zeros_to(SEGMENT);
    let next = log.record(10, 0, 8);
    log.zeros_to(PAGE);
    let (records, _) = walk(&log.bytes, &timeline_1(), SEGMENT);
    assert_eq!(ends(&records), [(start, 2 * SEGMENT), next]);
}

/// Since PostgreSQL 13.5 and 14.1, crash recovery overwrites the missing continuation of an incomplete
/// record.
#[test]
fn incomplete_record_is_skipped_if_recovery_overwrote_its_continuation() {
    let mut log = TestWalWriter::new(1);
    let before = log.record(10, 0, 8);
    let torn = record_bytes(log.previous, 10, 0, 20_000);
    let room = (PAGE - log.at() % PAGE) as usize;
    log.bytes.extend(&torn[..room]);
    log.begin_page(8, 0);
    let replaced = log.record(0, 0xD0, 16);
    let after = log.record(10, 0, 50);
    log.zeros_to(PAGE);
    let (records, end) = walk(&log.bytes, &timeline_1(), SEGMENT);
    assert_eq!((ends(&records), end), (vec![before, replaced, after], EndReason::Length(0)));

    let mut other = log.bytes.clone();
    other.truncate(PAGE as usize);
    let mut log = TestWalWriter { bytes: other, timeline: 1, previous: before.0 };
    log.begin_page(8, 0);
    log.record(10, 0, 16);
    log.zeros_to(PAGE);
    assert_eq!(ends(&walk(&log.bytes, &timeline_1(), SEGMENT).0), [before], "only its own kind may replace");
}

#[test]
fn overwrite_flag_depends_on_the_major_version() {
    for (major, flags, expected) in
        [(18, 4, Ok(false)), (18, 8, Ok(true)), (19, 4, Ok(true)), (19, 8, Err(BadPage::Flags(10)))]
    {
        let form = WalFormat::new(major, SYSID, PAGE as u32, SEGMENT as u32).unwrap();
        let mut log = TestWalWriter::new(1);
        log.begin_page(flags, 0);
        log.bytes.resize(PAGE as usize, 0);
        log.bytes[..2].copy_from_slice(&form.layout.magic.to_le_bytes());
        let header = crate::page::validate_header(&log.bytes, SEGMENT, &form, &timeline_1());
        assert_eq!(header.map(|header| header.overwrites), expected, "{major}");
    }
}

/// Builds the WAL of a promotion in which timeline 2 begins in the middle of a page.
fn promoted() -> (Vec<u8>, Lineage, u64, (u64, u64)) {
    let mut log = TestWalWriter::new(1);
    let (_, switch) = log.record(10, 0, 100);
    log.timeline = 2;
    let first = log.record(0, 0x90, 100);
    log.record(10, 0, 10_000);
    log.zeros_to(PAGE);
    let ancestors = vec![Branch { timeline: Timeline(1), end: Lsn(switch) }];
    (log.bytes, Lineage { ancestors, timeline: Timeline(2) }, switch, first)
}

#[test]
fn records_before_the_switch_point_belong_to_the_parent_timeline() {
    let (bytes, lineage, switch, first) = promoted();
    let (records, _) = walk(&bytes, &lineage, SEGMENT);
    let owners: Vec<u32> = records.iter().map(|r| r.timeline.0).collect();
    assert_eq!(owners, [1, 2, 2]);
    assert_eq!((records[0].end.0, records[1].start.0), (switch, first.0));
}

#[test]
fn page_of_another_timeline_is_rejected() {
    let (bytes, lineage, ..) = promoted();
    let (records, end) = walk(&bytes, &timeline_1(), SEGMENT);
    assert_eq!(
        (records.len(), end),
        (2, EndReason::Torn(Lsn(SEGMENT + PAGE))),
        "timeline 1 never wrote the second page"
    );
    let mut overrun = lineage;
    overrun.ancestors[0].end.0 += 8;
    assert_eq!(walk(&bytes, &overrun, SEGMENT).1, EndReason::PastSwitch);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn corrupt_wal_causes_no_panic_and_yields_no_bogus_records(
        seed in prop::collection::vec((0_usize..40_000, any::<u8>()), 1..20),
        start in 0_u64..50_000,
    ) {
        let mut log = TestWalWriter::new(1);
        let written: Vec<_> = (0..60).map(|i| log.record(10, 0, i * 31 % 900)).collect();
        let sound = log.bytes.clone();
        for (at, byte) in seed {
            let at = at % log.bytes.len();
            log.bytes[at] = byte;
        }
        let (records, _) = walk(&log.bytes, &timeline_1(), SEGMENT);
        for (record, good) in ends(&records).iter().zip(&written) {
            prop_assert_eq!(record, good);
        }
        let _ = walk(&log.bytes, &timeline_1(), SEGMENT + start);
        let _ = walk(&sound, &timeline_1(), SEGMENT + start);
    }

    #[test]
    fn random_bytes_yield_no_records(bytes in prop::collection::vec(any::<u8>(), 0..20_000), start in any::<u64>()) {
        prop_assert!(walk(&bytes, &timeline_1(), SEGMENT).0.is_empty());
        prop_assert!(walk(&bytes, &timeline_1(), start).0.is_empty());
        prop_assert!(crate::control_file::ControlFile::parse(&bytes).is_err());
        let _ = crate::history::parse(Timeline(9), &bytes);
    }
}

/// The start of the first record that a search finds in `bytes` after the position `after`.
fn record_after(bytes: &[u8], after: u64, search: Search) -> Option<u64> {
    let (dir, form, lineage) = (tempfile::tempdir().unwrap(), form(), timeline_1());
    for (index, segment) in bytes.chunks(SEGMENT as usize).enumerate() {
        let name = Segment { timeline: Timeline(1), number: index as u64 + 1 }.file_name(SEGMENT as u32);
        std::fs::write(dir.path().join(name), segment).unwrap();
    }
    let mut pages = SegmentReader::new(dir.path(), &form, &lineage);
    next_record(&mut pages, Lsn(after), search).unwrap().map(|start| start.0)
}

#[test]
fn records_are_found_after_any_damaged_byte() {
    let mut log = TestWalWriter::new(1);
    let written: Vec<_> = (0..60).map(|i| log.record(10, 0, i * 37 % 900)).collect();
    log.zeros_to(PAGE);
    for at in (written[1].0..SEGMENT + 2 * PAGE + 30).step_by(61).chain([SEGMENT + PAGE, SEGMENT + PAGE + 9])
    {
        let mut damaged = log.bytes.clone();
        damaged[(at - SEGMENT) as usize] ^= 0x10;
        let (records, _) = walk(&damaged, &timeline_1(), SEGMENT);
        let end = records.last().unwrap().end.0;
        let found = record_after(&damaged, end, Search::Near);
        // Padding is not covered by a checksum.
        assert_eq!(found.is_some(), records.len() < written.len(), "damage at {at}");
        assert!(found.is_none_or(|found| found > end && written.iter().any(|(start, _)| *start == found)));
    }
}

#[test]
fn nothing_is_found_after_an_incomplete_record() {
    let mut log = TestWalWriter::new(1);
    let (_, whole) = log.record(10, 0, 100);
    let (start, end) = log.record(10, 0, 30_000);
    log.zeros_to(PAGE);
    for cut in [start + 2, start + 24, SEGMENT + PAGE, SEGMENT + PAGE + 30, end - 17] {
        let mut torn = log.bytes.clone();
        torn[(cut - SEGMENT) as usize..].fill(0);
        assert_eq!(record_after(&torn, whole, Search::Far), None, "zeros from {cut}");
    }
}

#[test]
fn only_a_far_search_finds_records_after_lost_segments() {
    let mut log = TestWalWriter::new(1);
    let (_, whole) = log.record(10, 0, 100);
    let written: Vec<_> = (0..1000).map(|_| log.record(10, 0, 3500).0).collect();
    log.zeros_to(PAGE);
    log.bytes[(whole - SEGMENT) as usize..3 * SEGMENT as usize].fill(0);
    assert_eq!(record_after(&log.bytes, whole, Search::Near), None);
    let first = written.into_iter().find(|start| *start > 4 * SEGMENT);
    assert_eq!(record_after(&log.bytes, whole, Search::Far), first);
}

#[test]
fn witness_finds_damage_before_its_last_segment_when_it_verifies() {
    let mut log = TestWalWriter::new(1);
    let written: Vec<_> = (0..1000).map(|_| log.record(10, 0, 3500)).collect();
    let (intact, last) = (Lsn(written[99].1), Lsn(written[999].1));
    let origin = WalOrigin {
        sysid: SYSID,
        major: 15,
        page_bytes: PAGE as u32,
        segment_bytes: SEGMENT as u32,
        begin: Lsn(SEGMENT),
        timeline: 1,
    };
    let dir = tempfile::tempdir().unwrap();
    let mut store = WitnessStore::create(&dir.path().join("wal"), os::RunAs::current(), origin).unwrap();
    let found = |store: &WitnessStore| {
        let end = store.end().unwrap().unwrap();
        (end.end, store.damage(&end).unwrap().map(|damage| (damage.at, damage.reached)))
    };
    store.write(Timeline(1), origin.begin, &log.bytes).unwrap();
    store.write(Timeline(1), intact, &[0xFF; 8]).unwrap();
    store.verify(Lsn(2 * SEGMENT)).unwrap();
    assert_eq!(found(&store), (last, None), "the damage lies before the range");
    for _ in 0..2 {
        store.verify(origin.begin).unwrap();
        assert_eq!(found(&store), (intact, Some((intact, last))));
    }
    store.write(Timeline(1), origin.begin, &log.bytes).unwrap();
    store.verify(origin.begin).unwrap();
    assert_eq!(found(&store), (last, None));
}
