//! The layouts of `pg_control` and of WAL, as far as they depend on the version. Offsets count bytes, on a 64-bit
//! machine.

/// From `ControlFileData` in catalog/pg_control.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlFileLayout {
    /// `PG_CONTROL_VERSION`.
    pub version: u32,
    /// The lowest catalog version, which begins with a date. It tells apart the majors that share a `version`.
    pub catalog_min: u32,
    pub has_max_wal_senders: bool,
    pub min_recovery: usize,
    pub wal_log_hints: usize,
    pub max_align: usize,
    pub wal_page_size: usize,
    pub checksum_version: usize,
    pub crc: usize,
}

/// From access/xlog_internal.h and catalog/pg_control.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalLayout {
    /// `XLOG_PAGE_MAGIC`.
    pub magic: u16,
    /// `XLP_FIRST_IS_OVERWRITE_CONTRECORD`: the page replaces the rest of a record that was never finished.
    pub overwrite_flag: u16,
    /// `XLP_ALL_FLAGS`.
    pub all_flags: u16,
    /// The offset of `nextXid` in `CheckPoint`.
    pub next_xid: usize,
}

pub(super) const CONTROL_11: ControlFileLayout = ControlFileLayout {
    version: 1100,
    catalog_min: 0,
    has_max_wal_senders: false,
    min_recovery: 0x80,
    wal_log_hints: 0xA8,
    max_align: 0xC0,
    wal_page_size: 0xD8,
    checksum_version: 0xF4,
    crc: 0x118,
};
pub(super) const CONTROL_12: ControlFileLayout = ControlFileLayout {
    version: 1201,
    catalog_min: 0,
    has_max_wal_senders: true,
    min_recovery: 0x88,
    wal_log_hints: 0xB0,
    max_align: 0xCC,
    wal_page_size: 0xE0,
    checksum_version: 0xFC,
    crc: 0x120,
};
pub(super) const CONTROL_19: ControlFileLayout = ControlFileLayout {
    version: 1905,
    min_recovery: 0x90,
    wal_log_hints: 0xB8,
    max_align: 0xD4,
    wal_page_size: 0xEC,
    // The field before it keeps the value from `initdb`.
    checksum_version: 0x10C,
    crc: 0x134,
    ..CONTROL_12
};

pub(super) const WAL_11: WalLayout =
    WalLayout { magic: 0xD098, overwrite_flag: 0x8, all_flags: 0xF, next_xid: 24 };
pub(super) const WAL_19: WalLayout =
    WalLayout { magic: 0xD122, overwrite_flag: 0x4, all_flags: 0x7, next_xid: 32 };
