//! Reads and verifies WAL records.
//!
//! A record is valid if it is complete and its CRC-32C is correct. The rules must match PostgreSQL's own
//! reader: an election would lose a commit that this reader misses, and would wait forever for one that
//! PostgreSQL rejects.
//!
//! Records are checksummed page by page, so a corrupt length causes no allocation.

use cluster::{Lineage, Lsn, Timeline};

use crate::page::{self, BadPage, PageHeader, WalFormat, u32_at, u64_at};

/// Bytes of a record's header (`SizeOfXLogRecord`).
pub const RECORD_HEADER: usize = 24;
/// Bytes of the header that the checksum covers: all before the checksum.
const CHECKED_HEADER: usize = 20;
/// Resource manager of the log itself (`RM_XLOG_ID`).
pub const RM_XLOG: u8 = 0;
/// The half of `xl_info` that says which kind of record it is.
const KIND_MASK: u8 = 0xF0;
/// Kind of a shutdown checkpoint (`XLOG_CHECKPOINT_SHUTDOWN`).
const CHECKPOINT_SHUTDOWN: u8 = 0x00;
const CHECKPOINT_ONLINE: u8 = 0x10;
/// Kind of the record that leaves the rest of its segment empty (`XLOG_SWITCH`).
const SWITCH: u8 = 0x40;
const RESTORE_POINT: u8 = 0x70;
/// Kind of the record that replaces an unfinished one (`XLOG_OVERWRITE_CONTRECORD`).
const OVERWRITE_CONTRECORD: u8 = 0xD0;
/// Resource manager of commits and aborts (`RM_XACT_ID`), and the kinds of its records (`XLOG_XACT_*`).
const RM_XACT: u8 = 1;
const XACT_KIND_MASK: u8 = 0x70;
const COMMIT: u8 = 0x00;
const PREPARE: u8 = 0x10;
const COMMIT_PREPARED: u8 = 0x30;
const ABORT_PREPARED: u8 = 0x40;
/// Resource manager of relation files (`RM_SMGR_ID`), and its truncation (`XLOG_SMGR_TRUNCATE`).
const RM_SMGR: u8 = 2;
const TRUNCATE: u8 = 0x20;
/// Resource manager of hot standby (`RM_STANDBY_ID`), and its list of transactions (`XLOG_RUNNING_XACTS`).
const RM_STANDBY: u8 = 8;
const RUNNING_XACTS: u8 = 0x10;
/// Resource manager of `pg_logical_emit_message` (`RM_LOGICALMSG_ID`).
const RM_LOGICAL_MESSAGE: u8 = 21;
/// Tags of the main data, with a length of one and of four bytes (`XLR_BLOCK_ID_DATA_*`).
const DATA_SHORT: u8 = 255;
const DATA_LONG: u8 = 254;
/// Tag of a replication origin, which has two bytes and precedes that of the main data (`XLR_BLOCK_ID_ORIGIN`).
const ORIGIN: u8 = 253;
/// Tag of a transaction ID, which follows the origin (`XLR_BLOCK_ID_TOPLEVEL_XID`).
const TOP_TRANSACTION: u8 = 252;
/// PostgreSQL counts time from the year 2000.
const POSTGRES_EPOCH_US: u64 = 946_684_800_000_000;
/// How many bytes after the header are kept. A restore point needs the most.
const KEPT_BODY: usize = 80;

pub trait PageSource {
    type Error;

    /// The page at `at`, which may be truncated; `None` if it does not exist. A page that cannot be read must
    /// be an error, so that it is not mistaken for the end of WAL.
    fn page(&mut self, at: u64) -> Result<Option<&[u8]>, Self::Error>;
}

/// A complete record with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub start: Lsn,
    /// Where the next record may begin: aligned to 8 bytes, or to a segment after a WAL switch.
    pub end: Lsn,
    /// The start of the previous record (`xl_prev`).
    pub previous: Lsn,
    /// The timeline that contains the record's first byte.
    pub timeline: Timeline,
    pub manager: u8,
    /// The header field `xl_info`.
    pub info: u8,
    /// The transaction that wrote the record, or 0.
    pub xid: u32,
    body: [u8; KEPT_BODY],
}

impl Record {
    #[must_use]
    pub fn is_shutdown_checkpoint(&self) -> bool {
        self.is(CHECKPOINT_SHUTDOWN)
    }

    pub(crate) fn is_commit(&self) -> bool {
        self.manager == RM_XACT && self.info & XACT_KIND_MASK == COMMIT
    }

    pub(crate) fn makes_transaction_durable(&self) -> bool {
        self.manager == RM_XACT && matches!(self.info & XACT_KIND_MASK, COMMIT | PREPARE | COMMIT_PREPARED)
    }

    /// The `xid` of such a record is not that of the prepared transaction.
    pub(crate) fn ends_prepared_transaction(&self) -> bool {
        self.manager == RM_XACT && matches!(self.info & XACT_KIND_MASK, COMMIT_PREPARED | ABORT_PREPARED)
    }

    /// `CheckPoint.nextXid` without its epoch, if this is a checkpoint.
    pub(crate) fn next_xid_of_checkpoint(&self, form: &WalFormat) -> Option<u32> {
        if self.is(CHECKPOINT_SHUTDOWN) || self.is(CHECKPOINT_ONLINE) {
            self.main_data_at(form.layout.next_xid)
        } else {
            None
        }
    }

    /// `xl_running_xacts.oldestRunningXid`, if this is a list of running transactions.
    pub(crate) fn oldest_running_xid(&self) -> Option<u32> {
        let is_list = self.manager == RM_STANDBY && self.info & KIND_MASK == RUNNING_XACTS;
        if is_list { self.main_data_at(16) } else { None }
    }

    /// The tablespace, database and file number of a relation that this record truncates, and its new size in pages.
    pub(crate) fn truncation(&self) -> Option<([u32; 3], u32)> {
        if self.manager != RM_SMGR || self.info & KIND_MASK != TRUNCATE {
            return None;
        }
        let data = self.main_data()?;
        Some(([4, 8, 12].map(|offset| u32_at(data, offset)), u32_at(data, 0)))
    }

    /// The time of a commit, in Unix microseconds.
    #[must_use]
    pub fn commit_time(&self) -> Option<u64> {
        if self.is_commit() { self.time() } else { None }
    }

    /// Like `commit_time`, also for the commit of a prepared transaction.
    pub(crate) fn any_commit_time(&self) -> Option<u64> {
        let is_prepared = self.manager == RM_XACT && self.info & XACT_KIND_MASK == COMMIT_PREPARED;
        if is_prepared { self.time() } else { self.commit_time() }
    }

    /// Whether this is a logical message with the prefix `tanist` (`xl_logical_message`).
    pub(crate) fn is_tanist_message(&self) -> bool {
        self.manager == RM_LOGICAL_MESSAGE
            && self.main_data().is_some_and(|data| data[24..].starts_with(b"tanist\0"))
    }

    /// The name of a restore point, and its time in Unix microseconds.
    #[must_use]
    pub fn restore_point(&self) -> Option<(&[u8], u64)> {
        if !self.is(RESTORE_POINT) {
            return None;
        }
        let name = self.main_data()?[8..].split(|byte| *byte == 0).next()?;
        Some((name, self.time()?))
    }

    fn time(&self) -> Option<u64> {
        Some(u64_at(self.main_data()?, 0).wrapping_add(POSTGRES_EPOCH_US))
    }

    fn main_data_at(&self, offset: usize) -> Option<u32> {
        Some(u32_at(self.main_data()?, offset))
    }

    /// The first bytes of the contents of a record that refers to no block.
    fn main_data(&self) -> Option<&[u8]> {
        let body = if self.body[0] == ORIGIN { &self.body[3..] } else { &self.body[..] };
        // The first record of a subtransaction names its parent, if the WAL is decoded.
        let body = if body[0] == TOP_TRANSACTION { &body[5..] } else { body };
        match body[0] {
            DATA_SHORT => Some(&body[2..]),
            DATA_LONG => Some(&body[5..]),
            _ => None,
        }
    }

    fn is(&self, kind: u8) -> bool {
        self.manager == RM_XLOG && self.info & KIND_MASK == kind
    }
}

/// What the reader found after the last valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// No segment file contains the next page.
    NoPage,
    /// The next page is invalid.
    Page(BadPage),
    /// The record length is zero or too small.
    Length(u32),
    /// No record can start here, as inside a page header or another record.
    NotAStart,
    /// The record is incomplete, and should have continued on the page at this LSN.
    Torn(Lsn),
    /// `xl_prev` does not point to the previous record, so this is old data.
    Previous(Lsn),
    Checksum,
    /// The record extends beyond the switch point at which its timeline ended.
    PastSwitch,
}

#[derive(Debug)]
pub struct RecordReader<'a> {
    form: &'a WalFormat,
    lineage: &'a Lineage,
    next: u64,
    previous: Option<u64>,
}

/// A record whose bytes are being gathered.
struct PartialRecord {
    total: usize,
    got: usize,
    header: [u8; RECORD_HEADER],
    body: [u8; KEPT_BODY],
    crc: u32,
}

enum ReadAttempt {
    Whole(Record),
    Ended(EndReason),
    /// PostgreSQL overwrote the rest of an incomplete record. Reading resumes at this page.
    Replaced(u64),
}

impl<'a> RecordReader<'a> {
    /// `start` is the start of a record or of a page.
    #[must_use]
    pub fn new(form: &'a WalFormat, lineage: &'a Lineage, start: Lsn) -> Self {
        Self { form, lineage, next: start.0, previous: None }
    }

    /// The next valid record, or the reason why there is none. The reader does not advance beyond the end.
    pub fn next<P: PageSource>(&mut self, pages: &mut P) -> Result<Result<Record, EndReason>, P::Error> {
        // Each iteration advances by at least a page, so the length of the WAL bounds the loop.
        loop {
            match self.attempt(pages)? {
                ReadAttempt::Whole(record) => {
                    self.next = record.end.0;
                    self.previous = Some(record.start.0);
                    return Ok(Ok(record));
                }
                ReadAttempt::Ended(end) => return Ok(Err(end)),
                ReadAttempt::Replaced(page) => self.next = page,
            }
        }
    }

    fn attempt<P: PageSource>(&self, pages: &mut P) -> Result<ReadAttempt, P::Error> {
        let mut page_at = self.form.page_start(self.next);
        let Some(page) = pages.page(page_at)? else { return Ok(ReadAttempt::Ended(EndReason::NoPage)) };
        let head = match page::validate_header(page, page_at, self.form, self.lineage) {
            Ok(head) => head,
            Err(bad) => return Ok(ReadAttempt::Ended(EndReason::Page(bad))),
        };
        let Some(offset) = self.offset_of_start(page_at, &head) else {
            return Ok(ReadAttempt::Ended(EndReason::NotAStart));
        };
        let start = page_at + offset as u64;
        let total = u32_at(page, offset);
        if (total as usize) < RECORD_HEADER {
            return Ok(ReadAttempt::Ended(EndReason::Length(total)));
        }
        let mut record = PartialRecord::new(total as usize);
        let mut used = offset + record.feed(page.get(offset..).unwrap_or_default());
        loop {
            if let Some(end) = self.check_previous_link(&record, start) {
                return Ok(ReadAttempt::Ended(end));
            }
            if record.got == record.total {
                return Ok(self.validate_record(&record, start, page_at + used as u64, head.overwrites));
            }
            let Some(next) = page_at.checked_add(u64::from(self.form.page_bytes)) else {
                return Ok(ReadAttempt::Ended(EndReason::Torn(Lsn(page_at))));
            };
            page_at = next;
            match self.continue_on(pages, page_at, &mut record)? {
                Ok(u) => used = u,
                Err(instead) => return Ok(instead),
            }
        }
    }

    /// The next record's offset in its page; `None` if no record can start there.
    fn offset_of_start(&self, page_at: u64, head: &PageHeader) -> Option<usize> {
        let offset = (self.next - page_at) as usize;
        if !self.next.is_multiple_of(8) {
            return None;
        }
        let offset = if offset == 0 { head.bytes } else { offset };
        let inside_header = offset < head.bytes;
        let inside_record = head.continued && offset == head.bytes;
        (!inside_header && !inside_record).then_some(offset)
    }

    /// Reads the record's continuation from the next page. Returns the bytes consumed, including the page
    /// header.
    fn continue_on<P: PageSource>(
        &self,
        pages: &mut P,
        page_at: u64,
        record: &mut PartialRecord,
    ) -> Result<Result<usize, ReadAttempt>, P::Error> {
        let torn = ReadAttempt::Ended(EndReason::Torn(Lsn(page_at)));
        let Some(page) = pages.page(page_at)? else { return Ok(Err(torn)) };
        let Ok(head) = page::validate_header(page, page_at, self.form, self.lineage) else {
            return Ok(Err(torn));
        };
        if head.overwrites {
            return Ok(Err(ReadAttempt::Replaced(page_at)));
        }
        let expected = record.total - record.got;
        if !head.continued || head.remaining as usize != expected {
            return Ok(Err(torn));
        }
        Ok(Ok(head.bytes + record.feed(page.get(head.bytes..).unwrap_or_default())))
    }

    /// Checks `xl_prev` as soon as the header is complete, to reject old data early.
    fn check_previous_link(&self, record: &PartialRecord, start: u64) -> Option<EndReason> {
        if record.got < RECORD_HEADER {
            return None;
        }
        let previous = u64_at(&record.header, 8);
        let fits = match self.previous {
            Some(expected) => previous == expected,
            None => previous < start,
        };
        (!fits).then_some(EndReason::Previous(Lsn(previous)))
    }

    fn validate_record(
        &self,
        record: &PartialRecord,
        start: u64,
        after: u64,
        overwrites: bool,
    ) -> ReadAttempt {
        let crc = crc32c::crc32c_append(record.crc, &record.header[..CHECKED_HEADER]);
        if crc != u32_at(&record.header, CHECKED_HEADER) {
            return ReadAttempt::Ended(EndReason::Checksum);
        }
        let ancestor = self.lineage.ancestor_at(Lsn(start));
        let mut whole = Record {
            start: Lsn(start),
            end: Lsn(after),
            previous: Lsn(u64_at(&record.header, 8)),
            timeline: self.lineage.owner_of(Lsn(start)),
            manager: record.header[17],
            info: record.header[16],
            xid: u32_at(&record.header, 4),
            body: record.body,
        };
        let first_on_replacing_page = overwrites && self.next == self.form.page_start(start);
        if first_on_replacing_page && !whole.is(OVERWRITE_CONTRECORD) {
            return ReadAttempt::Ended(EndReason::NotAStart);
        }
        let end = if whole.is(SWITCH) {
            self.form.segment_round_up(after)
        } else {
            after.checked_next_multiple_of(8)
        };
        let Some(end) = end else { return ReadAttempt::Ended(EndReason::Torn(Lsn(after))) };
        whole.end = Lsn(end);
        match ancestor {
            Some(branch) if whole.end > branch.end => ReadAttempt::Ended(EndReason::PastSwitch),
            Some(_) | None => ReadAttempt::Whole(whole),
        }
    }
}

impl PartialRecord {
    fn new(total: usize) -> Self {
        Self { total, got: 0, header: [0; RECORD_HEADER], body: [0; KEPT_BODY], crc: 0 }
    }

    /// Consumes the leading bytes that belong to this record, and returns how many there were.
    fn feed(&mut self, bytes: &[u8]) -> usize {
        let n = bytes.len().min(self.total - self.got);
        let bytes = bytes.get(..n).unwrap_or_default();
        let of_header = RECORD_HEADER.saturating_sub(self.got).min(n);
        let (head, body) = bytes.split_at(of_header);
        if let Some(slot) = self.header.get_mut(self.got..self.got + of_header) {
            slot.copy_from_slice(head);
        }
        if let Some(room) = self.body.get_mut(self.got.saturating_sub(RECORD_HEADER)..) {
            let kept = room.len().min(body.len());
            room[..kept].copy_from_slice(&body[..kept]);
        }
        self.crc = crc32c::crc32c_append(self.crc, body);
        self.got += n;
        n
    }
}
