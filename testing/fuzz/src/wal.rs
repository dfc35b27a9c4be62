//! The fuzz target for WAL pages and records, `pg_control` and timeline history files.

use std::convert::Infallible;

use cluster::{Lineage, Lsn, Timeline};
use wal::control_file::ControlFile;
use wal::page::{PAGE_BYTES_MIN, SEGMENT_BYTES_MIN, WalFormat};
use wal::record::{PageSource, RecordReader};

const PAGE_BYTES: usize = PAGE_BYTES_MIN as usize;
/// The start LSN: two pages before the end of a segment, so that both short and long page headers are read.
const START: u64 = 2 * SEGMENT_BYTES_MIN as u64 - 2 * PAGE_BYTES_MIN as u64;

struct WalInput(Vec<u8>);

impl PageSource for WalInput {
    type Error = Infallible;

    fn page(&mut self, at: u64) -> Result<Option<&[u8]>, Infallible> {
        let index = at.checked_sub(START).and_then(|offset| usize::try_from(offset).ok());
        Ok(index.and_then(|offset| self.0.chunks(PAGE_BYTES).nth(offset / PAGE_BYTES)))
    }
}

/// Reads the input as WAL, after giving each page a valid magic number, timeline and address.
pub fn walk(input: &[u8]) {
    let _ = (ControlFile::parse(input), wal::history::parse(Timeline(9), input));
    let form = WalFormat::new(15, 0, PAGE_BYTES_MIN, SEGMENT_BYTES_MIN).expect("a valid form");
    let mut log = WalInput(input.to_vec());
    log.0.resize(input.len().next_multiple_of(PAGE_BYTES), 0);
    for (page, address) in log.0.chunks_mut(PAGE_BYTES).zip((START..).step_by(PAGE_BYTES)) {
        page[..2].copy_from_slice(&form.layout.magic.to_ne_bytes());
        page[4..8].copy_from_slice(&1_u32.to_ne_bytes());
        page[8..16].copy_from_slice(&address.to_ne_bytes());
    }
    let lineage = Lineage::initdb();
    let (mut walk, mut end) = (RecordReader::new(&form, &lineage, Lsn(START)), Lsn(START));
    while let Ok(Ok(record)) = walk.next(&mut log) {
        assert!(end <= record.start && record.start < record.end, "the walk does not advance: {record:?}");
        end = record.end;
    }
}
