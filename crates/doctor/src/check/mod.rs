//! Every check, the most dangerous first. A new one is a function and a line here,
//! a page in `errors/` and a line in docs/doctor.md.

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

use crate::{Facts, Finding};

/// What a check can't do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// The status alone, which is always there.
    Status,
    /// The answer of a member at least.
    Hosts,
    /// The same, of a cluster whose roles have its own passwords.
    Logins,
    /// The answer of the leader's server.
    Leader,
}

impl Needs {
    /// Why the check can't be done; `None`: it can.
    pub fn missing(self, facts: &Facts) -> Option<String> {
        match self {
            Needs::Logins if facts.status.source.is_some() => {
                Some("a standby cluster's roles have the source's passwords until it is promoted".to_string())
            }
            Needs::Hosts | Needs::Logins if facts.hosts.is_empty() => {
                Some("no member could be examined".to_string())
            }
            Needs::Leader if facts.leader().is_none() => {
                Some("there is no answer of the leader's server".to_string())
            }
            Needs::Status | Needs::Hosts | Needs::Logins | Needs::Leader => None,
        }
    }
}

pub struct Check {
    /// What it looks at, in few words.
    pub about: &'static str,
    /// What it can't do without.
    pub needs: Needs,
    /// What it finds; nothing where all is well.
    pub run: fn(&Facts) -> Vec<Finding>,
}

const fn check(about: &'static str, needs: Needs, run: fn(&Facts) -> Vec<Finding>) -> Check {
    Check { about, needs, run }
}

pub const ALL: [Check; 35] = [
    check("problems that 'tanist status' shows", Needs::Status, margin::known),
    check("somebody who could lead next", Needs::Status, margin::successor),
    check("enough voters for one to fail", Needs::Status, margin::voters),
    check("enough standbys for one to fail", Needs::Status, margin::acknowledgements),
    check("logins between members, each tried", Needs::Logins, logins::logins),
    check("configuration files", Needs::Hosts, files::errors),
    check("libraries that servers load at their start", Needs::Hosts, files::libraries),
    check("settings that a standby must not have lower", Needs::Hosts, parameters::uneven),
    check("settings that make WAL whole", Needs::Hosts, leading::whole),
    check("servers that are read-only by default", Needs::Hosts, leading::read_only),
    check("synchronous_commit of roles, databases and members", Needs::Leader, commits::weakened),
    check("files of extensions on each member", Needs::Hosts, extensions::missing),
    check("collation versions", Needs::Hosts, collations::changed),
    check("room for WAL", Needs::Hosts, disk::room),
    check("slots at risk", Needs::Leader, slots::at_risk),
    check("slots that nobody uses", Needs::Hosts, slots::unused),
    check("logical slots", Needs::Leader, slots::logical),
    check("replay", Needs::Hosts, standbys::paused),
    check("standbys that keep up", Needs::Status, standbys::behind),
    check("unlogged tables", Needs::Leader, tables::unlogged),
    check("prepared transactions", Needs::Leader, tables::prepared),
    check("long transactions", Needs::Leader, tables::open),
    check("pg_hba.conf", Needs::Hosts, hba::foreign),
    check("archiving now", Needs::Leader, archive::failing),
    check("archiving after a failover", Needs::Leader, archive::ends),
    check("an archive", Needs::Leader, archive::none),
    check("logical decoding after a failover", Needs::Leader, leading::wal_level),
    check("certificates", Needs::Hosts, certificates::ending),
    check("rotations of authority and passwords", Needs::Hosts, certificates::half_rotated),
    check("access to the API", Needs::Hosts, access::unprotected),
    check("clocks", Needs::Hosts, clocks::apart),
    check("PostgreSQL versions", Needs::Hosts, versions::postgres),
    check("agent versions", Needs::Hosts, versions::agents_and_etcd),
    check("settings that wait for a restart", Needs::Hosts, parameters::pending),
    check("proxies", Needs::Leader, proxies::absent),
];
