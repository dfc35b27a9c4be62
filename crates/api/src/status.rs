//! The document of `/v1/status`: the primary, the members, and what is wrong. [`crate::assess`] computes it.

use std::collections::BTreeMap;

use cluster::rds::Policy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::failover_readiness::FailoverReadiness;
use crate::operations::PlanStatus;
use crate::proxies::ProxyStatus;
use crate::requests::Problem;
use crate::standby::SourceStatus;

pub use crate::routes::REPORT_AGE_MS_MAX;

/// The document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Name of the cluster.
    pub cluster: String,
    /// The current term.
    pub term: u64,
    /// Counts the changes of what is agreed: of two documents the higher is newer.
    pub revision: u64,
    /// `open`, `elected` or `revoking`; in a standby cluster `following`.
    pub phase: String,
    /// Who leads (while revoking: nobody).
    pub leader: Option<String>,
    /// Since when the phase lasts, Unix milliseconds.
    pub since_ms: u64,
    /// Why the current term began, in one sentence.
    pub why: String,
    /// Whether the leader takes writes, and standbys enough reply that commits are
    /// acknowledged.
    pub writable: bool,
    /// What an acknowledgement promises.
    pub durability: String,
    /// The commit rule in force; while it changes, the weaker of the two.
    pub sync: SyncStatus,
    /// Commits wait for nobody although the mode says otherwise when it can.
    pub degraded: bool,
    /// Automatic failover is off.
    pub paused: bool,
    /// A planned switchover: to whom, if named.
    pub switchover: Option<String>,
    /// The cluster that this one follows, if it is a standby cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceStatus>,
    /// What was lost when it last ceased to be one, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted: Option<String>,
    /// What the answering agent waits for, in words.
    pub waiting: Option<String>,
    /// Everybody.
    pub members: Vec<MemberStatus>,
    /// What is wrong now, and what to do.
    pub problems: Vec<Problem>,
    /// What the next failure would cost; empty while no writes are taken.
    #[serde(default)]
    pub outlook: FailoverReadiness,
    /// Proxies that follow the answering agent, as they last told.
    #[serde(default)]
    pub proxies: Vec<ProxyStatus>,
    /// Whose servers are still to be restarted, in this order.
    #[serde(default)]
    pub restarts: Vec<String>,
    /// What is to be done later, the next first.
    #[serde(default)]
    pub plans: Vec<PlanStatus>,
    /// The etcd that keeps what is agreed; none where the members do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdStatus>,
    /// The policy of a cluster over RDS, whose members without `api` are its instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rds: Option<Policy>,
}

/// How the answering agent fares with the cluster's etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EtcdStatus {
    /// Why nothing can be agreed now, if so: a code, and what it means.
    pub trouble: Option<String>,
    /// The versions that its endpoints report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
}

/// A commit rule, as people say it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyncStatus {
    /// Who may acknowledge.
    pub names: Vec<String>,
    /// How many must.
    pub acks: u32,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// `leader`, `standby`, `witness`, or `wal-witness` for one that keeps WAL.
    pub role: String,
    /// What it is doing.
    pub state: String,
    /// The timeline its server is on.
    pub timeline: u32,
    /// End of its WAL.
    pub lsn: String,
    /// How much of the leader's WAL it lacks; `None` while that can't be told.
    pub lag_bytes: Option<u64>,
    /// How old what it shows is; `None` while that can't be told.
    pub replay_lag_ms: Option<u64>,
    /// Whether it may acknowledge commits.
    pub sync: bool,
    /// Where it is.
    pub api: String,
    /// Where its PostgreSQL is.
    pub postgres: String,
    /// Long work, in words.
    pub progress: Option<String>,
    /// Its standing, as agreed; `rebuild` while it is rewound or cloned, which `state` tells apart.
    pub standing: String,
    /// What is wrong with its server, in words.
    pub trouble: Option<String>,
    /// What it may do.
    pub tags: BTreeMap<String, String>,
    /// The version of Tanist that it runs; empty while that can't be told.
    #[serde(default)]
    pub build: String,
    /// An operator works on it: nobody is alarmed by its absence.
    #[serde(default)]
    pub maintenance: bool,
    /// What else is worth knowing, in words: maintenance, what sort of replica it is, what waits
    /// for a restart. Empty for a member like any other.
    #[serde(default)]
    pub note: String,
}

impl Status {
    /// Why the cluster takes no writes, or which member is not a running voter; `None` if all is well.
    #[must_use]
    pub fn why_unhealthy(&self) -> Option<String> {
        if !self.writable {
            return Some(format!("no writes are taken (term {}, {})", self.term, self.phase));
        }
        let up = |m: &MemberStatus| matches!(m.state.as_str(), "running" | "streaming");
        let m = self.members.iter().find(|m| m.standing != "voter" || !up(m))?;
        Some(format!("{} is {} ({})", m.name, m.state, m.standing))
    }
}

impl MemberStatus {
    /// Whether it counts towards a majority: it has joined, and is not of a second site.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.standing != "registered" && !self.tags.contains_key("no_vote")
    }

    /// Whether it is a running primary that its agent reports an error for, as when it cannot be queried.
    #[must_use]
    pub fn is_unobserved_primary(&self) -> bool {
        self.role == "leader" && self.state == "running" && self.trouble.is_some()
    }
}

/// How many of those who vote are heard, and how many they are, if that is no majority.
#[must_use]
pub fn minority(members: &[MemberStatus]) -> Option<(usize, usize)> {
    let voters = || members.iter().filter(|m| m.votes());
    let (heard, all) = (voters().filter(|m| m.state != "unreachable").count(), voters().count());
    (all > 0 && heard <= all / 2).then_some((heard, all))
}
