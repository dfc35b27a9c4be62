//! Validates WAL page headers.
//!
//! WAL has no end marker: the last record is followed by the old content of a recycled file. So a page is
//! valid only if it has the expected address, system identifier and timeline. The timeline check detects the
//! remains of an abandoned timeline.

use cluster::postgres_version::{TABLE, VersionFeatures, WalLayout};
use cluster::{Lineage, Lsn, Timeline};

/// First page of a file has the long header; `XLP_LONG_HEADER`.
const LONG: u16 = 0x0002;
/// The page begins inside a record; `XLP_FIRST_IS_CONTRECORD`.
const CONTINUED: u16 = 0x0001;

/// Bytes of the header on all pages but a file's first, padded to 8.
pub const SHORT_HEADER: usize = 24;
/// Bytes of the header on a file's first page.
pub const LONG_HEADER: usize = 40;
/// Smallest page a server can be built with.
pub const PAGE_BYTES_MIN: u32 = 1024;
/// Largest page a server can be built with.
pub const PAGE_BYTES_MAX: u32 = 65536;
/// Smallest segment `initdb` makes.
pub const SEGMENT_BYTES_MIN: u32 = 1 << 20;
/// Largest segment `initdb` makes.
pub const SEGMENT_BYTES_MAX: u32 = 1 << 30;

/// What all pages of one server's WAL have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalFormat {
    pub layout: &'static WalLayout,
    /// System identifier.
    pub sysid: u64,
    /// Bytes of a page (`XLOG_BLCKSZ`), a power of two.
    pub page_bytes: u32,
    /// Bytes of a segment file, a power of two of at least 1 MB.
    pub segment_bytes: u32,
}

impl WalFormat {
    /// Returns `None` for an invalid size or an unknown major version.
    #[must_use]
    pub fn new(major: u32, sysid: u64, page_bytes: u32, segment_bytes: u32) -> Option<Self> {
        let layout = &VersionFeatures::of(major)?.wal;
        let page_fits =
            page_bytes.is_power_of_two() && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes);
        let segment_fits = segment_bytes.is_power_of_two()
            && (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes);
        (page_fits && segment_fits).then_some(Self { layout, sysid, page_bytes, segment_bytes })
    }

    /// The format that the first page of a segment declares.
    #[must_use]
    pub fn of_header(header: &[u8; LONG_HEADER]) -> Option<Self> {
        let features = TABLE.iter().find(|row| header.starts_with(&row.wal.magic.to_ne_bytes()))?;
        Self::new(features.major, u64_at(header, 24), u32_at(header, 36), u32_at(header, 32))
    }

    /// Where the page that holds `at` begins.
    #[must_use]
    pub fn page_start(&self, at: u64) -> u64 {
        at & !(u64::from(self.page_bytes) - 1)
    }

    /// Number of the segment that holds `at`.
    #[must_use]
    pub fn segment_of(&self, at: u64) -> u64 {
        at / u64::from(self.segment_bytes)
    }

    /// Where segment `number` begins; saturates at the end of the number space.
    #[must_use]
    pub fn segment_start(&self, number: u64) -> u64 {
        number.saturating_mul(u64::from(self.segment_bytes))
    }

    /// Rounds `at` up to a segment boundary; `None` on overflow.
    pub(super) fn segment_round_up(&self, at: u64) -> Option<u64> {
        at.checked_next_multiple_of(u64::from(self.segment_bytes))
    }
}

/// The header of a valid page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageHeader {
    /// Bytes of the header.
    pub bytes: usize,
    /// The page begins inside a record.
    pub continued: bool,
    /// The page replaces the rest of an unfinished record.
    pub overwrites: bool,
    /// The remaining bytes of a continued record, including those on this page.
    pub remaining: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadPage {
    /// Shorter than a page: the file ends here.
    Short,
    /// Not a WAL page of this major version; usually zeros.
    Magic(u16),
    /// Unknown flags, or a long header in the wrong place.
    Flags(u16),
    /// The page header has an unexpected LSN, as in a recycled segment.
    Address(Lsn),
    /// The page is from a different timeline than the history requires at this LSN.
    Timeline(Timeline),
    /// The system identifier, page size or segment size differs.
    Server(u64),
}

/// Checks that `page` is the page at LSN `at` in the history `lineage`.
pub fn validate_header(
    page: &[u8],
    at: u64,
    form: &WalFormat,
    lineage: &Lineage,
) -> Result<PageHeader, BadPage> {
    let head = page.get(..SHORT_HEADER).ok_or(BadPage::Short)?;
    if page.len() < form.page_bytes as usize {
        return Err(BadPage::Short);
    }
    let (magic, flags) = (u16_at(head, 0), u16_at(head, 2));
    if magic != form.layout.magic {
        return Err(BadPage::Magic(magic));
    }
    let first_of_file = at.is_multiple_of(u64::from(form.segment_bytes));
    if flags & !form.layout.all_flags != 0 || (flags & LONG != 0) != first_of_file {
        return Err(BadPage::Flags(flags));
    }
    let address = u64_at(head, 8);
    if address != at {
        return Err(BadPage::Address(Lsn(address)));
    }
    let timeline = Timeline(u32_at(head, 4));
    if timeline != lineage.owner_of(Lsn(at)) {
        return Err(BadPage::Timeline(timeline));
    }
    if first_of_file {
        validate_long_header(page, form)?;
    }
    Ok(PageHeader {
        bytes: if first_of_file { LONG_HEADER } else { SHORT_HEADER },
        continued: flags & CONTINUED != 0,
        overwrites: flags & form.layout.overwrite_flag != 0,
        remaining: u32_at(head, 16),
    })
}

fn validate_long_header(page: &[u8], form: &WalFormat) -> Result<(), BadPage> {
    let head = page.get(..LONG_HEADER).ok_or(BadPage::Short)?;
    let sysid = u64_at(head, 24);
    let same =
        sysid == form.sysid && u32_at(head, 32) == form.segment_bytes && u32_at(head, 36) == form.page_bytes;
    if same { Ok(()) } else { Err(BadPage::Server(sysid)) }
}

/// Reads a little-endian number. Returns 0 beyond the end, so that a truncated header fails validation.
pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    bytes.get(at..at + 2).and_then(|b| b.try_into().ok()).map_or(0, u16::from_le_bytes)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_le_bytes)
}
