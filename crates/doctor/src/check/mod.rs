//! The list of all checks, most critical first.
//!
//! To add a check, write a function, list it here, and document it in docs/reference/errors and
//! docs/reference/doctor.md.

mod access;
mod archive;
mod backups;
mod certificates;
mod clocks;
mod collations;
mod commits;
mod disk;
mod extensions;
mod failures;
mod files;
mod hba;
mod leading;
mod logins;
mod margin;
mod parameters;
mod proxies;
mod rewinds;
mod sizing;
mod slots;
mod standbys;
mod tables;
mod versions;

use self::Prerequisite::{Backup, Hosts, Leader, Logins, Repository, Status};
use self::Schedule::{OnRequest, Rare, Regular, RegularIfCritical};
use crate::ClusterFacts;
use cluster::Problem;

pub use certificates::EXPIRING;
pub use collations::on_primary as collations_on_primary;
pub use commits::weakens_commits;
pub use failures::failed_check;
pub use margin::known;

/// The facts that a check needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prerequisite {
    /// Only the status, which is always available.
    Status,
    /// Diagnostics from at least one member.
    Hosts,
    /// Like `Hosts`, but not in a standby cluster, whose roles have the source's passwords.
    Logins,
    /// Diagnostics from the primary's server.
    Leader,
    /// A member's attempt to read the backup repository.
    Repository,
    /// A completed backup, and a successful reading of the repository.
    Backup,
}

impl Prerequisite {
    /// Why the check must be skipped; `None` if it can run.
    pub fn missing(self, facts: &ClusterFacts) -> Option<String> {
        match self {
            Self::Logins if facts.status.source.is_some() => {
                Some("a standby cluster's roles have the source's passwords until it is promoted".to_string())
            }
            Self::Hosts | Self::Logins if facts.hosts.is_empty() => {
                Some("no member could be checked".to_string())
            }
            Self::Leader if facts.leader().is_none() => {
                Some("PostgreSQL on the primary did not respond".to_string())
            }
            Self::Repository if facts.hosts.values().all(|host| host.repository.is_none()) => {
                Some("no data member could be checked".to_string())
            }
            Self::Backup if !facts.has_backup() => Some("no backup has completed yet".to_string()),
            Self::Backup if facts.repository().is_none() => {
                Some("no member could read the repository".to_string())
            }
            Self::Status | Self::Hosts | Self::Logins | Self::Leader | Self::Repository | Self::Backup => {
                None
            }
        }
    }
}

/// When a check runs without `tanist doctor`, so that `tanist status` shows its findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// Every few seconds, by each agent, on the facts of its own host.
    Regular,
    /// As `Regular` for critical findings. The others need costly facts, and are found as by `Rare`.
    RegularIfCritical,
    /// Every few minutes, by one agent, on the facts of all members.
    Rare,
    /// Never: its findings are only informational, or `status` has a check of its own for them.
    OnRequest,
}

pub struct Check {
    /// The name of the check in the output.
    pub about: &'static str,
    pub needs: Prerequisite,
    pub schedule: Schedule,
    /// Returns no findings if the check passes.
    pub run: fn(&ClusterFacts) -> Vec<Problem>,
}

const fn check(
    about: &'static str,
    needs: Prerequisite,
    schedule: Schedule,
    run: fn(&ClusterFacts) -> Vec<Problem>,
) -> Check {
    Check { about, needs, schedule, run }
}

pub const ALL: &[Check] = &[
    check("completion of the checks", Hosts, Rare, failures::unfinished),
    check("failover candidates", Status, OnRequest, margin::successor),
    check("spare voters", Status, OnRequest, margin::voters),
    check("spare synchronous standbys", Status, OnRequest, margin::acknowledgements),
    check("logins between members", Logins, Rare, logins::logins),
    check("configuration files", Hosts, Regular, files::errors),
    check("shared_preload_libraries", Hosts, Regular, files::libraries),
    check("hot standby parameters", Hosts, Regular, parameters::uneven),
    check("crash safety settings", Hosts, Regular, leading::crash_safety),
    check("default_transaction_read_only", Hosts, Regular, leading::read_only),
    check("synchronous_commit of roles, databases and members", Leader, Regular, commits::weakened),
    check("rewinds by earlier releases", Hosts, Rare, rewinds::unchecked),
    check("extension files", Hosts, Rare, extensions::missing),
    check("collation versions", Hosts, OnRequest, collations::changed),
    check("disk space for WAL", Hosts, RegularIfCritical, disk::room),
    check("memory", Hosts, Rare, sizing::memory),
    check("WAL retention of replication slots", Leader, Regular, slots::at_risk),
    check("inactive replication slots", Hosts, Regular, slots::unused),
    check("logical slots", Leader, Rare, slots::logical),
    check("WAL replay", Hosts, Regular, standbys::paused),
    check("replication lag", Status, Regular, standbys::behind),
    check("unlogged tables", Leader, Rare, tables::unlogged),
    check("prepared transactions", Leader, Regular, tables::prepared),
    check("long-running transactions", Leader, Regular, tables::open),
    check("pg_hba.conf", Hosts, Rare, hba::foreign),
    check("archive_command", Leader, Rare, archive::failing),
    check("archiving after a failover", Leader, Rare, archive::stops_after_failover),
    check("archive_mode", Leader, OnRequest, archive::disabled),
    check("logical decoding after a failover", Leader, Rare, leading::wal_level),
    check("certificates", Hosts, Regular, certificates::expiring),
    check("CA and password rotation", Hosts, Rare, certificates::incomplete_rotation),
    check("API access", Hosts, Rare, access::unprotected),
    check("clocks", Hosts, Rare, clocks::skewed),
    check("PostgreSQL versions", Hosts, OnRequest, versions::postgres),
    check("CPU architectures", Hosts, Rare, versions::architectures),
    check("agent versions", Hosts, Rare, versions::agents_and_etcd),
    check("settings pending restart", Hosts, OnRequest, parameters::pending),
    check("proxies", Leader, OnRequest, proxies::absent),
    check("proxy latency", Leader, OnRequest, proxies::distant),
    check("backup chain", Backup, OnRequest, backups::chain),
    check("access to the backup repository", Repository, OnRequest, backups::access),
];
