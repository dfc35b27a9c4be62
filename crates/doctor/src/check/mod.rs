//! Every check, the most dangerous first. A new one is a function and a line here,
//! a `Subject`, an entry in docs/reference/errors/ and a line in docs/reference/doctor.md.

mod access;
mod archive;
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
mod slots;
mod standbys;
mod tables;
mod versions;

use crate::subject::Subject;
use crate::{ClusterFacts, Finding};

/// What a check can't do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prerequisite {
    /// The status alone, which is always there.
    Status,
    /// The answer of a member at least.
    Hosts,
    /// The same, of a cluster whose roles have its own passwords.
    Logins,
    /// The answer of the leader's server.
    Leader,
}

impl Prerequisite {
    /// Why the check can't be done; `None`: it can.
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
            Self::Status | Self::Hosts | Self::Logins | Self::Leader => None,
        }
    }
}

pub struct Check {
    /// What it examines.
    pub about: Subject,
    /// What it can't do without.
    pub needs: Prerequisite,
    /// What it finds; nothing where all is well.
    pub run: fn(&ClusterFacts) -> Vec<Finding>,
}

const fn check(about: Subject, needs: Prerequisite, run: fn(&ClusterFacts) -> Vec<Finding>) -> Check {
    Check { about, needs, run }
}

pub const ALL: [Check; 35] = [
    check(Subject::Status, Prerequisite::Status, margin::known),
    check(Subject::Candidates, Prerequisite::Status, margin::successor),
    check(Subject::Voters, Prerequisite::Status, margin::voters),
    check(Subject::SyncStandbys, Prerequisite::Status, margin::acknowledgements),
    check(Subject::Logins, Prerequisite::Logins, logins::logins),
    check(Subject::Files, Prerequisite::Hosts, files::errors),
    check(Subject::Libraries, Prerequisite::Hosts, files::libraries),
    check(Subject::HotStandby, Prerequisite::Hosts, parameters::uneven),
    check(Subject::CrashSafety, Prerequisite::Hosts, leading::whole),
    check(Subject::ReadOnly, Prerequisite::Hosts, leading::read_only),
    check(Subject::SynchronousCommit, Prerequisite::Leader, commits::weakened),
    check(Subject::Extensions, Prerequisite::Hosts, extensions::missing),
    check(Subject::Collations, Prerequisite::Hosts, collations::changed),
    check(Subject::DiskSpace, Prerequisite::Hosts, disk::room),
    check(Subject::SlotRetention, Prerequisite::Leader, slots::at_risk),
    check(Subject::InactiveSlots, Prerequisite::Hosts, slots::unused),
    check(Subject::LogicalSlots, Prerequisite::Leader, slots::logical),
    check(Subject::Replay, Prerequisite::Hosts, standbys::paused),
    check(Subject::Lag, Prerequisite::Status, standbys::behind),
    check(Subject::UnloggedTables, Prerequisite::Leader, tables::unlogged),
    check(Subject::PreparedTransactions, Prerequisite::Leader, tables::prepared),
    check(Subject::LongTransactions, Prerequisite::Leader, tables::open),
    check(Subject::Hba, Prerequisite::Hosts, hba::foreign),
    check(Subject::ArchiveCommand, Prerequisite::Leader, archive::failing),
    check(Subject::ArchiveFailover, Prerequisite::Leader, archive::ends),
    check(Subject::ArchiveMode, Prerequisite::Leader, archive::none),
    check(Subject::LogicalDecoding, Prerequisite::Leader, leading::wal_level),
    check(Subject::Certificates, Prerequisite::Hosts, certificates::ending),
    check(Subject::Rotation, Prerequisite::Hosts, certificates::half_rotated),
    check(Subject::ApiAccess, Prerequisite::Hosts, access::unprotected),
    check(Subject::Clocks, Prerequisite::Hosts, clocks::apart),
    check(Subject::PostgresVersions, Prerequisite::Hosts, versions::postgres),
    check(Subject::AgentVersions, Prerequisite::Hosts, versions::agents_and_etcd),
    check(Subject::PendingRestart, Prerequisite::Hosts, parameters::pending),
    check(Subject::Proxies, Prerequisite::Leader, proxies::absent),
];
