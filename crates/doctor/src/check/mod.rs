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

use crate::{ClusterFacts, Finding};

pub use certificates::EXPIRING;
pub use commits::weakens_commits;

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

pub struct Check {
    /// The name of the check in the output.
    pub about: &'static str,
    pub needs: Prerequisite,
    /// Returns no findings if the check passes.
    pub run: fn(&ClusterFacts) -> Vec<Finding>,
}

const fn check(about: &'static str, needs: Prerequisite, run: fn(&ClusterFacts) -> Vec<Finding>) -> Check {
    Check { about, needs, run }
}

pub const ALL: [Check; 39] = [
    check("cluster status", Prerequisite::Status, margin::known),
    check("failover candidates", Prerequisite::Status, margin::successor),
    check("spare voters", Prerequisite::Status, margin::voters),
    check("spare synchronous standbys", Prerequisite::Status, margin::acknowledgements),
    check("logins between members", Prerequisite::Logins, logins::logins),
    check("configuration files", Prerequisite::Hosts, files::errors),
    check("shared_preload_libraries", Prerequisite::Hosts, files::libraries),
    check("hot standby parameters", Prerequisite::Hosts, parameters::uneven),
    check("crash safety settings", Prerequisite::Hosts, leading::crash_safety),
    check("default_transaction_read_only", Prerequisite::Hosts, leading::read_only),
    check("synchronous_commit of roles, databases and members", Prerequisite::Leader, commits::weakened),
    check("rewinds by earlier releases", Prerequisite::Hosts, rewinds::unchecked),
    check("extension files", Prerequisite::Hosts, extensions::missing),
    check("collation versions", Prerequisite::Hosts, collations::changed),
    check("disk space for WAL", Prerequisite::Hosts, disk::room),
    check("memory", Prerequisite::Hosts, sizing::memory),
    check("WAL retention of replication slots", Prerequisite::Leader, slots::at_risk),
    check("inactive replication slots", Prerequisite::Hosts, slots::unused),
    check("logical slots", Prerequisite::Leader, slots::logical),
    check("WAL replay", Prerequisite::Hosts, standbys::paused),
    check("replication lag", Prerequisite::Status, standbys::behind),
    check("unlogged tables", Prerequisite::Leader, tables::unlogged),
    check("prepared transactions", Prerequisite::Leader, tables::prepared),
    check("long-running transactions", Prerequisite::Leader, tables::open),
    check("pg_hba.conf", Prerequisite::Hosts, hba::foreign),
    check("archive_command", Prerequisite::Leader, archive::failing),
    check("archiving after a failover", Prerequisite::Leader, archive::stops_after_failover),
    check("archive_mode", Prerequisite::Leader, archive::disabled),
    check("logical decoding after a failover", Prerequisite::Leader, leading::wal_level),
    check("certificates", Prerequisite::Hosts, certificates::expiring),
    check("CA and password rotation", Prerequisite::Hosts, certificates::incomplete_rotation),
    check("API access", Prerequisite::Hosts, access::unprotected),
    check("clocks", Prerequisite::Hosts, clocks::skewed),
    check("PostgreSQL versions", Prerequisite::Hosts, versions::postgres),
    check("CPU architectures", Prerequisite::Hosts, versions::architectures),
    check("agent versions", Prerequisite::Hosts, versions::agents_and_etcd),
    check("settings pending restart", Prerequisite::Hosts, parameters::pending),
    check("proxies", Prerequisite::Leader, proxies::absent),
    check("proxy latency", Prerequisite::Leader, proxies::distant),
];

/// The host checks that `tanist status` also reports, because they can find critical problems from the facts
/// that an agent collects periodically. `margin::known` keeps them from being reported twice.
pub const HOST_CHECKS: [fn(&ClusterFacts) -> Vec<Finding>; 9] = [
    files::errors,
    files::libraries,
    parameters::uneven,
    leading::crash_safety,
    leading::read_only,
    commits::weakened,
    collations::on_primary,
    disk::room,
    certificates::expiring,
];

/// The checks that need no diagnostics from the hosts. `tanist status` runs them too.
pub const LAYOUT_CHECKS: [fn(&ClusterFacts) -> Vec<Finding>; 3] =
    [margin::successor, margin::voters, margin::acknowledgements];

/// Additional checks for a cluster with a backup repository.
pub const BACKUPS: [Check; 2] = [
    check("backup chain", Prerequisite::Backup, backups::chain),
    check("access to the backup repository", Prerequisite::Repository, backups::access),
];
