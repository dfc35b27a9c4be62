//! The document of `/v1/status`: the primary, the members, and what is wrong. The crate `assess` computes it.

mod member;
mod settled;

use cluster::Problem;
use cluster::rds::Policy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::failover_readiness::FailoverReadiness;
use crate::operations::{PlanStatus, RunningOperation};
use crate::proxies::{MemberProxy, ProxyStatus};

pub use member::{Activity, MemberStatus, Role, Standing, minority};
pub use route::routes::REPORT_AGE_MS_MAX;

/// The value of [`Status::switchover`] until a target is chosen.
pub const ANY_STANDBY: &str = "anybody";

/// The status of the cluster, as seen by the responding agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Name of the cluster.
    pub cluster: String,
    /// The current term.
    pub term: u64,
    /// Revision of the cluster state; it increases with every change.
    pub revision: u64,
    /// `revoking` (electing a primary), `elected` (promoting it) or `open` (promoted); `following` in a
    /// standby cluster.
    pub phase: String,
    /// Name of the primary; null during an election.
    pub leader: Option<String>,
    /// When the phase began, in Unix milliseconds.
    pub since_ms: u64,
    /// Why the current term began, in one sentence.
    pub why: String,
    /// Whether the current term began with a failover, as opposed to a switchover or the creation of the cluster.
    #[serde(default)]
    pub after_failover: bool,
    /// Whether a new client can log in to the primary and commit.
    pub writable: bool,
    /// The durability mode.
    pub durability: String,
    /// The synchronous standbys; during a change, the weaker of the old and the new set.
    pub sync: SyncStatus,
    /// Whether durability is reduced: commits wait for no standby, only for a WAL witness, or only for the
    /// primary's zone despite `across_zones`.
    pub degraded: bool,
    /// Whether automatic failover is paused.
    pub paused: bool,
    /// Target of a pending switchover; `anybody` until one is chosen.
    pub switchover: Option<String>,
    /// The cluster that this one follows, if it is a standby cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceStatus>,
    /// Description of the data loss at the last promotion of this cluster from a standby cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted: Option<String>,
    /// The roles with which standby clusters have streamed from this cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<String>,
    /// Description of what the responding agent is waiting for.
    pub waiting: Option<String>,
    /// All members.
    pub members: Vec<MemberStatus>,
    /// Current problems, each with advice.
    pub problems: Vec<Problem>,
    /// The problems that an operator has accepted, which `problems` leaves out; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<AcceptedProblem>,
    /// Failover readiness; empty while the cluster is not writable.
    #[serde(default)]
    pub outlook: FailoverReadiness,
    /// The latest report of each proxy that is connected to the responding agent.
    #[serde(default)]
    pub proxies: Vec<ProxyStatus>,
    /// The members' own proxies that are connected to this agent; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_proxies: Vec<MemberProxy>,
    /// The virtual IPs, and the routers that `tanist steer` updates; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<crate::routers::RouterStatus>,
    /// Members that a rolling restart has yet to restart, in order.
    #[serde(default)]
    pub restarts: Vec<String>,
    /// Running operations.
    #[serde(default)]
    pub operations: Vec<RunningOperation>,
    /// Scheduled operations, earliest first.
    #[serde(default)]
    pub plans: Vec<PlanStatus>,
    /// What a major upgrade or a restore in place has left to the operator, in sentences. It does not affect health.
    #[serde(default)]
    pub remaining_work: Vec<String>,
    /// Status of etcd; absent with the embedded state store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdStatus>,
    /// The failover policy of an RDS cluster. Members with an empty `api` are its RDS instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rds: Option<Policy>,
    /// The state of backups; absent if they are off, and in a standby cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupSummary>,
}

/// An entry of the setting `accepted_problems`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcceptedProblem {
    /// The code, and the subject and object if there are any, as in `TAN0758 db1/slot:warehouse`.
    pub key: String,
    /// The problem; null while it is absent.
    pub problem: Option<Problem>,
}

/// The last backup, archived WAL file and proven restore. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BackupSummary {
    /// When the current repository was set.
    pub since_ms: u64,
    /// Label of the last successful backup; null before the first.
    pub last_backup: Option<String>,
    /// When that backup ended.
    pub last_backup_ms: Option<u64>,
    /// When the current primary last archived a WAL file; null if unknown. An idle database archives nothing.
    pub last_archived_ms: Option<u64>,
    /// Size of the completed WAL segments that wait to be archived; null if unknown.
    pub pending_wal_bytes: Option<u64>,
    /// When the last successful restore test ended; null before the first.
    pub last_verified_ms: Option<u64>,
    /// Duration of that test, in milliseconds.
    pub verify_duration_ms: Option<u64>,
    /// The part of that test that restored the files and replayed the WAL, in milliseconds; null if unknown.
    pub restore_duration_ms: Option<u64>,
    /// Whether the first backup after a major upgrade is in progress. No later commit can be restored until it ends.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_upgrade_backup: bool,
}

/// Status of the responding agent's connection to etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EtcdStatus {
    /// Error code and message while etcd is unavailable.
    pub trouble: Option<String>,
    /// The versions that its endpoints report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
}

/// The synchronous standbys, as in `synchronous_standby_names = 'ANY acks (names)'`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyncStatus {
    /// Names of the synchronous standbys.
    pub names: Vec<String>,
    /// Number of them that must acknowledge each commit.
    pub acks: u32,
}

/// The status of the source cluster that a standby cluster follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceStatus {
    /// Name of the source cluster.
    pub cluster: String,
    /// `writable`, `demoted`, `leaderless`, `unreachable` or `not asked yet`.
    pub state: String,
    /// Address at which the source cluster responded.
    pub address: Option<String>,
    /// Whether promotion of this standby cluster has been requested.
    pub promoting: bool,
}

impl Status {
    /// Why a running primary refuses or stalls new clients' commits, unless the standbys are the cause.
    #[must_use]
    pub fn write_failure(&self) -> Option<&Problem> {
        self.problems.iter().find(|p| p.code == cluster::write_check::WRITE_FAILURE)
    }

    /// Whether the last failover or switchover is complete. Writes may still fail for a reason that would
    /// affect any primary, such as wraparound or a read-only default. A volume fault makes this false.
    #[must_use]
    pub fn has_open_primary(&self) -> bool {
        self.writable || (self.write_failure().is_some() && self.problems.iter().all(|p| p.code != "TAN0681"))
    }

    /// Why the cluster takes no writes, or which member is not a running voter; `None` if all is well.
    #[must_use]
    pub fn why_unhealthy(&self) -> Option<String> {
        if !self.writable {
            return Some(format!("the cluster is not writable (term {}, {})", self.term, self.phase));
        }
        self.members.iter().find_map(MemberStatus::why_unhealthy)
    }
}
