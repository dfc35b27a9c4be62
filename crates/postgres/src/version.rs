//! Lists the differences between PostgreSQL 11 and 18 in one table.
//!
//! Other code should test these fields instead of version numbers. A version outside the table is rejected.
//! `tools/versions` runs whole clusters on every version (docs/reference/postgresql-versions.md).

use crate::error::{Error, Result};

/// The features of a major version. The numbers in parentheses give the version that introduced each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionFeatures {
    pub major: u32,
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
}

const V11: VersionFeatures = VersionFeatures {
    major: 11,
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
};
const V12: VersionFeatures = VersionFeatures {
    major: 12,
    standby_signal: true,
    pg_promote: true,
    rewind_from_minor: 6,
    reply_time: true,
    settings_of_12: true,
    ..V11
};
const V13: VersionFeatures = VersionFeatures {
    major: 13,
    rewind_from_minor: 2,
    upstream_reloads: true,
    xid8: true,
    wal_limits: true,
    rewind_recovers: true,
    ..V12
};
const V14: VersionFeatures =
    VersionFeatures { major: 14, rewind_from_minor: 0, init_sync_method: true, initdb_quiet: true, ..V13 };
const V15: VersionFeatures = VersionFeatures {
    major: 15,
    database_collation: true,
    ident_view: true,
    upgrade_without_sync: true,
    ..V14
};
const V16: VersionFeatures = VersionFeatures { major: 16, trigger_file: false, ..V15 };
const V17: VersionFeatures =
    VersionFeatures { major: 17, allow_alter_system: true, failover_slots: true, ..V16 };
const V18: VersionFeatures = VersionFeatures { major: 18, checksums_by_default: true, ..V17 };

/// All supported versions, oldest first.
pub const TABLE: [VersionFeatures; 8] = [V11, V12, V13, V14, V15, V16, V17, V18];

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
        self.differences().is_ok_and(|row| self.0 % 10_000 >= row.rewind_from_minor)
    }

    pub fn differences(self) -> Result<&'static VersionFeatures> {
        let major = self.major();
        TABLE.iter().find(|row| row.major == major).ok_or(Error::UnsupportedVersion(major))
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
        assert!(Version(100_023).differences().is_err());
        assert!(Version(190_000).differences().is_err());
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
            assert_eq!(Version(row.major * 10_000).differences().unwrap(), row);
        }
    }
}
