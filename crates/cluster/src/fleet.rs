//! The replicated state of an Amazon RDS cluster (docs/concepts/rds.md).
//!
//! ```text
//!   Open ── Revoke ─▶ Revoking ── Elect ─▶ Elected ── Try, Depose, Open ─▶ Open, with another primary
//!    ▲                 │   ▲                  │
//!    └───── Open ──────┘   └──── Abandon ─────┘          Revoke and Abandon begin a term
//! ```
//! Observers are the `members` of the state, all of them witnesses. Instances are not members.

pub mod observation;
pub mod status;
pub mod step;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::member::Member;
use crate::types::node::NODE_NAME_LENGTH_MAX;
use crate::types::{NodeId, Term};

/// The minimum number of observers for automatic failover, so that the view from a single zone cannot trigger
/// one.
pub const OBSERVERS_MIN: usize = 3;
/// The maximum number of instances in a fleet. RDS allows 15 read replicas; the rest is room for instances
/// left over from failovers.
pub const INSTANCES_MAX: usize = 64;
/// How long an isolated proxy can keep routing writes after a new term has begun.
pub const PROXY_LEASE_MS: u64 = 2_000;
/// The compatibility level of `Policy::manual_promotion`, `RdsInstance::is_unconfirmed` and routing without a majority.
pub const MANUAL_PROMOTION_LEVEL: u32 = 7;
/// Longest `DBInstanceIdentifier`.
const IDENTIFIER_MAX: usize = 63;

/// The RDS instances and the progress of a failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    pub policy: Policy,
    /// Keyed by the name that routes and `tanist status` use; see `label`.
    pub instances: BTreeMap<NodeId, RdsInstance>,
    /// The last term whose primary became writable.
    pub opened: Term,
    /// The most recent primary that became writable, in term `opened`.
    pub primary: NodeId,
    /// The replica being promoted. In phase `Revoking`, the replica whose promotion was abandoned.
    pub candidate: Option<NodeId>,
    /// The number of attempts to request the candidate's promotion.
    pub tries: u32,
    /// An operator has accepted data loss beyond `Policy::loss_bound_ms` for this failover.
    pub any_loss: bool,
}

/// Login and failover settings of the RDS observers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Policy {
    /// Role that observers log in as. It needs no privileges.
    pub user: String,
    /// Database that observers connect to.
    pub database: String,
    /// Password file on each observer's host, mode 0600. If unset, IAM authentication is used.
    pub password_file: Option<String>,
    /// PEM file with the RDS root certificates on each observer's host.
    pub ca_file: String,
    /// Maximum replica lag (RPO) allowed in an automatic failover, in milliseconds.
    pub loss_bound_ms: u64,
    /// Milliseconds without a response after which the primary is considered down.
    pub gone_after_ms: u64,
    /// Milliseconds to wait after the primary's last sign of life, and for RDS to start a Multi-AZ failover.
    pub patience_ms: u64,
    /// Whether only `tanist failover` promotes a replica. Observers still hold clients and report the outage.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub manual_promotion: bool,
    /// For each region, a security group without rules that is used to fence a former primary.
    pub fence_groups: BTreeMap<String, String>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            user: "tanist".into(),
            database: "postgres".into(),
            password_file: None,
            ca_file: String::new(),
            loss_bound_ms: 30_000,
            gone_after_ms: 3_000,
            patience_ms: 300_000,
            manual_promotion: false,
            fence_groups: BTreeMap::new(),
        }
    }
}

impl Policy {
    /// The time that RDS gets to finish a failover, reboot or promotion that it reports as in progress.
    #[must_use]
    pub fn work_limit_ms(&self) -> u64 {
        self.patience_ms.saturating_mul(4).max(1_200_000)
    }

    /// How many milliseconds of writes a failover can lose even without replica lag, because the time of an
    /// unreachable primary's last write is unknown.
    #[must_use]
    pub fn least_loss_ms(&self) -> u64 {
        self.gone_after_ms.saturating_add(PROXY_LEASE_MS)
    }

    pub fn check(&self) -> Result<(), String> {
        let least_s = self.least_loss_ms().div_ceil(1000) + 1;
        if !(2_000..=600_000).contains(&self.gone_after_ms) {
            return Err("--gone-after must be between 2 s and 600 s".into());
        }
        if self.patience_ms > 86_400_000 {
            return Err("--patience must not exceed 24 hours".into());
        }
        if self.loss_bound_ms < least_s * 1000 {
            return Err(format!("--loss-bound must be at least {least_s} s to allow for failure detection"));
        }
        if [&self.user, &self.database, &self.ca_file].iter().any(|word| word.is_empty()) {
            return Err(
                "--ca-file (the RDS root certificates), --user and --database must not be empty".into()
            );
        }
        Ok(())
    }
}

/// Identifies an RDS instance or DB cluster in this AWS account.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{name} in {region}")]
pub struct InstanceId {
    /// The AWS region, such as `eu-west-1`.
    pub region: String,
    /// The RDS identifier, in lowercase.
    pub name: String,
}

impl InstanceId {
    /// Parses an ARN, or a plain identifier in `region`.
    #[must_use]
    pub fn parse(text: &str, region: &str) -> Self {
        let (region, name) = match text.split(':').collect::<Vec<_>>()[..] {
            ["arn", _, "rds", region, _, "db" | "cluster", name] => (region, name),
            _ => (region, text),
        };
        Self { region: region.into(), name: name.to_lowercase() }
    }

    /// The name that a primary gets when it is deposed in `term`. Applying this twice changes nothing.
    #[must_use]
    pub fn deposed(&self, term: Term) -> Self {
        let suffix = format!("-deposed-{term}");
        self.with_suffix(self.name.strip_suffix(&suffix).unwrap_or(&self.name), &suffix)
    }

    /// The name of this instance's replacement in `term`: `shop` becomes `shop-t2`, and later `shop-t5`.
    #[must_use]
    pub fn successor(&self, term: Term) -> Self {
        let base = ["-deposed-", "-t"].iter().fold(self.name.as_str(), |name, mark| {
            name.rsplit_once(mark).filter(|(_, n)| n.parse::<u64>().is_ok()).map_or(name, |(base, _)| base)
        });
        self.with_suffix(base, &format!("-t{term}"))
    }

    /// A name that no instance has, and that the same IAM policies cover.
    #[must_use]
    pub fn for_permission_check(&self) -> Self {
        self.with_suffix(&self.name, "-tanist-permission-check")
    }

    /// An alternative name to use if this one is taken.
    #[must_use]
    pub fn other(&self) -> Self {
        self.with_suffix(&self.name, "-b")
    }

    fn with_suffix(&self, base: &str, suffix: &str) -> Self {
        Self { region: self.region.clone(), name: append_within(base, suffix, IDENTIFIER_MAX) }
    }
}

/// An instance's record in the cluster state, which stays available when its region is unreachable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RdsInstance {
    pub id: InstanceId,
    /// `DbiResourceId`. Unlike the name, RDS never reuses it.
    pub resource: String,
    /// The endpoint as `host:port`; empty until RDS assigns one.
    pub address: String,
    pub standing: InstanceMembership,
    /// A request to promote this instance may have been sent.
    pub was_tried: bool,
    /// RDS has accepted a request to promote this instance.
    pub was_accepted: bool,
    /// An operator has given the primary's name to this instance, and no observer has written to it yet. Its name
    /// may take minutes to resolve.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_unconfirmed: bool,
    /// The specification for a replacement of this instance.
    pub shape: InstanceSpec,
}

/// An instance's role in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InstanceMembership {
    /// The primary, or a replica of it.
    #[default]
    Serving,
    /// A replica that has yet to be created.
    Wanted,
    /// A former primary, replaced in the given term. It must be fenced and receives no more clients.
    Deposed(Term),
    /// A replica of a deposed primary. RDS cannot change a replica's source.
    Orphan,
}

/// The parameters of `CreateDBInstanceReadReplica`. RDS chooses those that are `None` or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceSpec {
    pub class: Option<String>,
    pub zone: Option<String>,
    pub multi_az: bool,
    pub subnet_group: Option<String>,
    pub security_groups: Vec<String>,
    pub kms_key: Option<String>,
    pub publicly_accessible: bool,
    pub iam_authentication: bool,
    /// `BackupRetentionPeriod`, which a replica is given when it is promoted.
    pub backup_days: i32,
    pub deletion_protection: bool,
    pub storage: StorageSpec,
    /// The DB parameter group. It is used only for comparison, because RDS does not accept it when creating a
    /// PostgreSQL replica.
    pub parameter_group: Option<String>,
}

impl InstanceSpec {
    /// Whether this instance has a default parameter group although `source` has a custom one.
    #[must_use]
    pub fn lacks_parameters_of(&self, source: &Self) -> bool {
        let is_default = |shape: &Self| shape.parameter_group.as_ref().map(|g| g.starts_with("default."));
        (is_default(self), is_default(source)) == (Some(true), Some(false))
    }
}

/// The storage of an instance. A value of `None` or 0 is left to RDS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageSpec {
    /// `StorageType`, such as `gp3` or `io2`.
    pub kind: Option<String>,
    /// `AllocatedStorage`.
    pub size_gib: i32,
    /// `MaxAllocatedStorage`, the limit of autoscaling.
    pub limit_gib: i32,
    /// The provisioned I/O operations per second (`Iops` in the RDS API).
    pub iops: i32,
    /// `StorageThroughput`, in MiB/s.
    pub throughput: i32,
}

impl Fleet {
    /// Creates a fleet that contains only the primary; the observers discover the replicas later. The primary
    /// gets a name that differs from the given observer's.
    #[must_use]
    pub fn of(policy: Policy, primary: RdsInstance, observer: &NodeId) -> Option<Self> {
        let name = label(&primary.id, |name| name == observer)?;
        let instances = [(name.clone(), primary)].into();
        Some(Self {
            policy,
            instances,
            opened: Term(1),
            primary: name,
            candidate: None,
            tries: 0,
            any_loss: false,
        })
    }

    /// The primary and its replicas.
    pub fn serving(&self) -> impl Iterator<Item = (&NodeId, &RdsInstance)> {
        self.instances.iter().filter(|(_, i)| i.standing == InstanceMembership::Serving)
    }

    pub fn replicas(&self) -> impl Iterator<Item = (&NodeId, &RdsInstance)> {
        self.serving().filter(|(name, _)| **name != self.primary)
    }

    /// Whether the primary has been taken out of service, so that it cannot resume automatically.
    #[must_use]
    pub fn is_deposed(&self) -> bool {
        !self.serving().any(|(name, _)| *name == self.primary)
    }

    /// Whether an automatic failover could replace the primary. If not, holding clients would protect nothing.
    #[must_use]
    pub fn is_replaceable(&self) -> bool {
        self.replicas().next().is_some()
            && self.instances.get(&self.primary).is_some_and(|i| !i.is_unconfirmed)
    }

    /// Adds `instance`, unless it is already known or the fleet is full.
    pub fn add(&mut self, instance: RdsInstance, members: &BTreeMap<NodeId, Member>) {
        let taken = |name: &NodeId| self.instances.contains_key(name) || members.contains_key(name);
        let fits =
            self.instances.len() < INSTANCES_MAX && self.instances.values().all(|i| i.id != instance.id);
        if let Some(name) = label(&instance.id, taken).filter(|_| fits) {
            self.instances.insert(name, instance);
        }
    }
}

/// Chooses the instance's name in the cluster. This is its RDS identifier, unless that is too long or already
/// taken. In that case, it gets a numeric suffix and is shortened to fit.
fn label(id: &InstanceId, taken: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
    let numbered =
        (2..2 * INSTANCES_MAX).map(|n| append_within(&id.name, &format!("-{n}"), NODE_NAME_LENGTH_MAX));
    let names = core::iter::once(id.name.to_string()).chain(numbered);
    names.filter_map(|name| NodeId::new(&name).ok()).find(|name| !taken(name))
}

/// Appends `suffix` to `base`, shortening `base` to fit. Trailing hyphens of `base` are dropped, because RDS
/// does not allow consecutive hyphens.
fn append_within(base: &str, suffix: &str, length_max: usize) -> String {
    let kept: String = base.chars().take(length_max.saturating_sub(suffix.len())).collect();
    format!("{}{suffix}", kept.trim_end_matches('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_names_stay_valid_across_repeated_failovers() {
        let shop = InstanceId::parse("arn:aws:rds:eu-west-1:1:db:Shop-t2", "elsewhere");
        assert_eq!(shop.deposed(Term(5)).deposed(Term(5)).to_string(), "shop-t2-deposed-5 in eu-west-1");
        assert_eq!(shop.deposed(Term(5)).successor(Term(5)).name, "shop-t5");
        let long = InstanceId::parse(&format!("{}-bcd", "a".repeat(59)), "r");
        assert_eq!(long.successor(Term(2)).name, format!("{}-t2", "a".repeat(59)));
        assert_eq!(label(&long, |_| false).unwrap().as_str(), format!("{}-2", "a".repeat(38)));
    }
}
