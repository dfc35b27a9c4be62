//! The results of the checks that an agent runs on its own host.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::Problem;
use crate::types::problem::in_report;

/// The result of the checks that an agent runs every few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkup {
    /// The checks that failed.
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "in_report::list")]
    pub problems: Vec<Problem>,
    /// The newest result of the costly checks that the sender knows. All members keep it, so that it outlasts a failover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub examination: Option<Examination>,
    /// The running and the configured value of each parameter in `policy::LIMITS`. The primary's agent
    /// compares these values.
    pub limits: BTreeMap<String, (u32, u32)>,
    /// On a standby, the libraries that its databases need, each with the name of its extension.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub libraries: BTreeMap<String, String>,
    /// The OIDs of the databases that refuse logins on this member.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub refusing_databases: BTreeSet<u32>,
    /// The OIDs of the databases in which a named collation has a version mismatch on this member.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub mismatched_databases: BTreeSet<u32>,
    /// The versions that this host's libraries give to the collations that have a mismatch.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub mismatched_versions: BTreeSet<String>,
    /// The primary has the same mismatch, so reading from this standby is no worse than reading from the primary.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub sorts_like_primary: bool,
    /// The version of the C library, if a database sorts with it and PostgreSQL does not record it (13 and 14).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub libc_version: Option<String>,
    /// On a standby, the other running standbys whose PostgreSQL port it cannot connect to.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub closed_ports: BTreeSet<crate::NodeId>,
}

/// The oldest session that replay may be waiting for. Its statement is left out, because it can contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplayConflict {
    pub pid: u32,
    pub user: String,
    pub database: String,
    pub application: String,
    /// The age of its transaction.
    pub age_s: u64,
    /// The conflict is more than a short query's, so other readers should avoid this standby.
    pub is_lasting: bool,
    /// The backends that wait for a lock behind replay.
    pub waiting: Vec<u32>,
}

/// The result of the checks that need the facts of several members, which one agent collects now and then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Examination {
    /// Increases with each change of the result.
    pub sequence: u64,
    #[serde(serialize_with = "in_report::list")]
    pub problems: Vec<Problem>,
}

/// A period in which one member did not see the cluster accept writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub lasted_ms: u64,
    /// The first cause; `None` if the member was down at the beginning.
    pub why: Option<String>,
}

/// A volume that does not work, or is about to fill up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeFault {
    /// The directory that was checked.
    pub path: String,
    pub contents: VolumeContents,
    pub condition: VolumeCondition,
}

/// What a volume holds, which determines the effect of its failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeContents {
    /// The data directory or the WAL, which every write needs.
    Database,
    /// A tablespace, which some writes need.
    Tablespace,
    /// The server's log. PostgreSQL ignores errors there, but waits for a write that hangs.
    ServerLog,
    /// The agent's own files, without which PostgreSQL may still serve its clients.
    Auxiliary,
}

/// What is wrong with a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeCondition {
    /// The volume works, but has little space or few inodes left.
    NearlyFull,
    /// No space, inodes or quota are left.
    Full,
    ReadOnly,
    /// The expected files are not there.
    Missing,
    /// A check has not returned.
    Hung,
    /// A check failed with this error.
    Failing(String),
}

impl VolumeFault {
    /// Whether the volume has stopped working.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.condition != VolumeCondition::NearlyFull
    }

    /// Whether some or all writes of clients fail while this member is the primary.
    #[must_use]
    pub fn blocks_writes(&self) -> bool {
        match self.contents {
            VolumeContents::Database | VolumeContents::Tablespace => self.is_failure(),
            VolumeContents::ServerLog => self.condition == VolumeCondition::Hung,
            VolumeContents::Auxiliary => false,
        }
    }

    /// Whether this fault makes a member unfit to replace the primary. `of_primary` lists the primary's own
    /// volume faults.
    #[must_use]
    pub fn disqualifies(&self, of_primary: &[Self]) -> bool {
        self.blocks_writes() && (self.contents == VolumeContents::Database || !of_primary.contains(self))
    }
}

impl fmt::Display for VolumeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the volume of {} ", self.path)?;
        match &self.condition {
            VolumeCondition::NearlyFull => f.write_str("is nearly full"),
            VolumeCondition::Full => f.write_str("is full"),
            VolumeCondition::ReadOnly => f.write_str("is read-only"),
            VolumeCondition::Missing => f.write_str("is missing or not mounted"),
            VolumeCondition::Hung => f.write_str("does not complete writes"),
            VolumeCondition::Failing(why) => write!(f, "cannot be written: {why}"),
        }
    }
}
