//! Lists the differences between the supported versions of PostgreSQL in one table.
//!
//! Other code should test these fields instead of version numbers. A version outside the table is rejected.
//! CONTRIBUTING.md has the steps for adding one.

mod files;

use alloc::string::String;

pub use files::{ControlFileLayout, WalLayout};

/// The features of a major version. The numbers in parentheses give the version that introduced each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionFeatures {
    pub major: u32,
    pub control_file: ControlFileLayout,
    pub wal: WalLayout,
    /// `standby.signal` and recovery settings in `postgresql.conf` (12); before, `recovery.conf`.
    pub standby_signal: bool,
    /// `pg_promote()` (12); before, `pg_ctl promote` or a trigger file.
    pub pg_promote: bool,
    /// Promotion by `trigger_file` (11) or `promote_trigger_file` (12 to 15).
    pub trigger_file: bool,
    /// The first minor release whose `pg_rewind` correctly rewinds a server that last ran as a standby, as
    /// every server that Tanist rewinds did. Earlier releases read its WAL only up to the last checkpoint and
    /// do not undo later changes.
    pub rewind_from_minor: u32,
    /// `pg_stat_replication.reply_time` (12).
    pub reply_time: bool,
    /// `wal_init_zero`, `wal_recycle`, `tcp_user_timeout` and `ssl_min_protocol_version` (12). Also libpq's
    /// `tcp_user_timeout` and `gssencmode`, which older versions reject.
    pub settings_of_12: bool,
    /// A reload applies `primary_conninfo` (PostgreSQL 13). Older versions need a restart.
    pub upstream_reloads: bool,
    /// The xid8 functions exist (PostgreSQL 13 and later). Older versions use `txid_*`.
    pub xid8: bool,
    /// `wal_keep_size`, `max_slot_wal_keep_size`, slots' `wal_status`, walreceiver's `flushed_lsn` (13).
    pub wal_limits: bool,
    /// `pg_rewind` runs crash recovery by itself unless told not to (13).
    pub rewind_recovers: bool,
    /// `recovery_init_sync_method` (14).
    pub init_sync_method: bool,
    /// `initdb --no-instructions` (14).
    pub initdb_quiet: bool,
    /// The version of a database's own collation is recorded (15).
    pub database_collation: bool,
    /// `pg_ident_file_mappings` (15).
    pub ident_view: bool,
    /// `allow_alter_system` (17).
    pub allow_alter_system: bool,
    /// Logical slots that PostgreSQL itself keeps on standbys (17): `sync_replication_slots`,
    /// `synchronized_standby_slots`, a slot's `failover`.
    pub failover_slots: bool,
    /// `pg_upgrade --no-sync` (15).
    pub upgrade_without_sync: bool,
    /// `initdb` enables data checksums unless told not to (18).
    pub checksums_by_default: bool,
    /// The program that verifies data checksums.
    pub checksum_program: &'static str,
    /// `idle_session_timeout` (14).
    pub idle_session_timeout: bool,
    /// `archive_library` (15).
    pub archive_library: bool,
    /// `postgres --check` (15).
    pub check_mode: bool,
    /// `REINDEX DATABASE` leaves out the system catalogs (16).
    pub reindex_skips_catalogs: bool,
    /// `transaction_timeout` and `event_triggers` (17).
    pub settings_of_17: bool,
    /// An upgrade from this version keeps logical slots and the state of subscriptions (17).
    pub upgrade_keeps_replication: bool,
    /// An upgrade to this version keeps the planner's statistics (18).
    pub upgrade_keeps_statistics: bool,
    /// Text search uses the collation provider of the database instead of libc (18).
    pub text_search_uses_provider: bool,
    /// `dynamic_library_path` also applies to `$libdir/name` (18).
    pub searches_libdir: bool,
    /// `max_active_replication_origins` (18).
    pub origin_limit: bool,
    /// A logical slot enables logical decoding at `wal_level = replica`, as `effective_wal_level` shows (19).
    pub decodes_on_demand: bool,
    /// Multixact offsets have 64 bits (19), so an upgrade from an earlier version rewrites `pg_multixact`.
    pub wide_multixacts: bool,
    /// The default of `max_locks_per_transaction`. PostgreSQL 19 needs twice the value for as many locks.
    pub locks_per_transaction: u32,
    /// `jit` is on by default (12 to 18).
    pub jit_by_default: bool,
}

const V11: VersionFeatures = VersionFeatures {
    major: 11,
    control_file: files::CONTROL_11,
    wal: files::WAL_11,
    standby_signal: false,
    pg_promote: false,
    trigger_file: true,
    rewind_from_minor: 11,
    reply_time: false,
    settings_of_12: false,
    upstream_reloads: false,
    xid8: false,
    wal_limits: false,
    rewind_recovers: false,
    init_sync_method: false,
    initdb_quiet: false,
    database_collation: false,
    ident_view: false,
    allow_alter_system: false,
    failover_slots: false,
    upgrade_without_sync: false,
    checksums_by_default: false,
    checksum_program: "pg_verify_checksums",
    idle_session_timeout: false,
    archive_library: false,
    check_mode: false,
    reindex_skips_catalogs: false,
    settings_of_17: false,
    upgrade_keeps_replication: false,
    upgrade_keeps_statistics: false,
    text_search_uses_provider: false,
    searches_libdir: false,
    origin_limit: false,
    decodes_on_demand: false,
    wide_multixacts: false,
    locks_per_transaction: 64,
    jit_by_default: false,
};
const V12: VersionFeatures = VersionFeatures {
    major: 12,
    control_file: files::CONTROL_12,
    wal: WalLayout { magic: 0xD101, ..V11.wal },
    standby_signal: true,
    pg_promote: true,
    rewind_from_minor: 6,
    reply_time: true,
    settings_of_12: true,
    checksum_program: "pg_checksums",
    jit_by_default: true,
    ..V11
};
const V13: VersionFeatures = VersionFeatures {
    major: 13,
    control_file: ControlFileLayout { version: 1300, ..V12.control_file },
    wal: WalLayout { magic: 0xD106, ..V12.wal },
    rewind_from_minor: 2,
    upstream_reloads: true,
    xid8: true,
    wal_limits: true,
    rewind_recovers: true,
    ..V12
};
const V14: VersionFeatures = VersionFeatures {
    major: 14,
    control_file: ControlFileLayout { catalog_min: 202_100_000, ..V13.control_file },
    wal: WalLayout { magic: 0xD10D, ..V13.wal },
    rewind_from_minor: 0,
    init_sync_method: true,
    initdb_quiet: true,
    idle_session_timeout: true,
    ..V13
};
const V15: VersionFeatures = VersionFeatures {
    major: 15,
    control_file: ControlFileLayout { catalog_min: 202_200_000, ..V14.control_file },
    wal: WalLayout { magic: 0xD110, ..V14.wal },
    database_collation: true,
    ident_view: true,
    upgrade_without_sync: true,
    archive_library: true,
    check_mode: true,
    ..V14
};
const V16: VersionFeatures = VersionFeatures {
    major: 16,
    control_file: ControlFileLayout { catalog_min: 202_300_000, ..V15.control_file },
    wal: WalLayout { magic: 0xD113, ..V15.wal },
    trigger_file: false,
    reindex_skips_catalogs: true,
    ..V15
};
const V17: VersionFeatures = VersionFeatures {
    major: 17,
    control_file: ControlFileLayout { version: 1700, catalog_min: 0, ..V16.control_file },
    wal: WalLayout { magic: 0xD116, ..V16.wal },
    allow_alter_system: true,
    failover_slots: true,
    settings_of_17: true,
    upgrade_keeps_replication: true,
    ..V16
};
const V18: VersionFeatures = VersionFeatures {
    major: 18,
    control_file: ControlFileLayout { version: 1800, crc: 0x124, ..V17.control_file },
    wal: WalLayout { magic: 0xD118, ..V17.wal },
    checksums_by_default: true,
    upgrade_keeps_statistics: true,
    text_search_uses_provider: true,
    searches_libdir: true,
    origin_limit: true,
    ..V17
};
const V19: VersionFeatures = VersionFeatures {
    major: 19,
    control_file: files::CONTROL_19,
    wal: files::WAL_19,
    decodes_on_demand: true,
    wide_multixacts: true,
    locks_per_transaction: 128,
    jit_by_default: false,
    ..V18
};

/// All supported versions, oldest first.
pub const TABLE: [VersionFeatures; 9] = [V11, V12, V13, V14, V15, V16, V17, V18, V19];
pub const OLDEST_MAJOR: u32 = TABLE[0].major;
pub const NEWEST_MAJOR: u32 = TABLE[TABLE.len() - 1].major;

impl VersionFeatures {
    #[must_use]
    pub fn of(major: u32) -> Option<&'static Self> {
        TABLE.iter().find(|row| row.major == major)
    }

    /// The closest supported version, for a number that may be unknown (0) or come from a newer agent.
    #[must_use]
    pub fn nearest(major: u32) -> &'static Self {
        TABLE.iter().rfind(|row| row.major <= major).unwrap_or(&V11)
    }
}

/// A version as `server_version_num` has it: 150018 is 15.18.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u32);

impl Version {
    #[must_use]
    pub fn major(self) -> u32 {
        self.0 / 10_000
    }

    /// Whether this release's `pg_rewind` correctly rewinds a former standby.
    #[must_use]
    pub fn rewinds_standbys(self) -> bool {
        VersionFeatures::of(self.major()).is_some_and(|row| self.0 % 10_000 >= row.rewind_from_minor)
    }

    /// Whether binary upgrade mode rejects a `max_slot_wal_keep_size` in a file, even if the command line overrides it.
    #[must_use]
    pub fn upgrade_rejects_slot_limit(self) -> bool {
        (170_000..=170_005).contains(&self.0)
    }

    /// See [`VersionFeatures::nearest`].
    #[must_use]
    pub fn features(self) -> &'static VersionFeatures {
        VersionFeatures::nearest(self.major())
    }

    /// Reads `postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)`; also `16beta1`, as 16.0.
    #[must_use]
    pub fn parse(printed: &str) -> Option<Self> {
        let number = printed.split(") ").nth(1)?.split_whitespace().next()?;
        let digits = |s: &str| s.chars().take_while(char::is_ascii_digit).collect::<String>();
        let (major, minor) = number.split_once('.').unwrap_or((number, "0"));
        let major: u32 = digits(major).parse().ok()?;
        let minor: u32 = digits(minor).parse().unwrap_or(0);
        (minor < 10_000 && major < 1_000).then_some(Self(major * 10_000 + minor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgres_version_output_is_parsed() {
        let cases = [
            ("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n", Some(150_018)),
            ("postgres (PostgreSQL) 11.22", Some(110_022)),
            ("postgres (PostgreSQL) 18beta1", Some(180_000)),
            ("postgres", None),
        ];
        for (printed, expected) in cases {
            assert_eq!(Version::parse(printed).map(|v| v.0), expected, "{printed}");
        }
        assert_eq!([10, NEWEST_MAJOR + 1].map(VersionFeatures::of), [None, None]);
    }

    #[test]
    fn early_minor_releases_are_not_trusted_to_rewind() {
        for fixed in [110_011, 120_006, 130_002] {
            assert!(Version(fixed).rewinds_standbys() && !Version(fixed - 1).rewinds_standbys(), "{fixed}");
        }
        assert!(Version(140_000).rewinds_standbys());
    }

    #[test]
    fn version_table_has_one_row_for_each_major_version_in_order() {
        for (i, row) in TABLE.iter().enumerate() {
            assert_eq!(row.major as usize, 11 + i);
            assert_eq!(Version(row.major * 10_000).features(), row);
        }
    }
}
