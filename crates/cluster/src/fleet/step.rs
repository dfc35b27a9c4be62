//! The changes that observers propose to the store, and the requests that they send to RDS.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{InstanceId, InstanceSpec, Policy, RdsInstance};
use crate::types::NodeId;

/// A change of a `Fleet`. It is valid for one revision of the state, so only one observer's proposal
/// succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FleetChange {
    /// Begin an automatic failover. Proxies stop routing to the primary and hold their clients.
    Revoke {
        /// The observers that cannot reach the primary. They must be a majority.
        missed_by: BTreeSet<NodeId>,
        /// The shortest time for which an observer in `missed_by` has had no response from the primary.
        silent_ms: u64,
    },
    /// Begin a failover at an operator's request. `to` names the target; `None` selects the best replica.
    /// `any_loss` accepts data loss beyond `Policy::loss_bound_ms`.
    Ask {
        to: Option<NodeId>,
        any_loss: bool,
    },
    /// Choose the replica to promote.
    Elect {
        candidate: NodeId,
        /// The candidate lacks at most this many milliseconds of commits; `None` if unknown.
        loss_ms: Option<u64>,
    },
    /// Allow the sender to make one promotion request to RDS.
    Try,
    /// Give up the old primary, because RDS has started the promotion.
    Depose,
    /// Undo `Depose` at an operator's request, after the promotion has failed.
    Reinstate,
    /// Abandon the promotion for the given reason.
    Abandon(String),
    /// Route writes to this instance: the candidate, or the old primary in phase `Revoking`.
    Open(NodeId),
    /// Replace the list of instances with the one that RDS now reports.
    Survey(BTreeMap<NodeId, RdsInstance>),
    Set(Policy),
    /// Record that RDS has accepted a request.
    Ordered(RdsRequest),
}

impl FleetChange {
    /// Whether it sets a field of `MANUAL_PROMOTION_LEVEL`, which an older observer would drop.
    pub(crate) fn has_newer_fields(&self) -> bool {
        matches!(self, Self::Set(policy) if policy.manual_promotion)
            || matches!(self, Self::Survey(all) if all.values().any(|instance| instance.is_unconfirmed))
    }
}

/// An RDS API call that creates, changes or deletes an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RdsRequest {
    pub id: InstanceId,
    #[serde(rename = "deed")]
    pub operation: RdsAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RdsAction {
    /// Create a read replica of the given source: an identifier, or an ARN if it is in another region.
    Create(String, InstanceSpec),
    /// Promote with this backup retention in days. An instance without backups cannot have replicas.
    Promote(i32),
    /// Delete without a final snapshot, which RDS does not offer for read replicas.
    Delete,
    /// Enable or disable Multi-AZ.
    MultiAz(bool),
    /// Reboot with a Multi-AZ failover.
    FailOver,
    /// Fail a DB cluster over to the given reader, or to any reader.
    FailOverCluster(Option<String>),
    /// Replace all of the instance's security groups with this one.
    Isolate(String),
    /// Rename the instance, which removes its old endpoint and ends its sessions by a reboot.
    Rename(String),
    /// Stop the instance. RDS starts it again after seven days.
    Stop,
}

impl fmt::Display for RdsRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = &self.id;
        match &self.operation {
            RdsAction::Create(source, _) => write!(f, "create {id} as a read replica of {source}"),
            RdsAction::Promote(_) => write!(f, "promote {id}"),
            RdsAction::Delete => write!(f, "delete {id}"),
            RdsAction::MultiAz(true) => write!(f, "enable Multi-AZ for {id}"),
            RdsAction::MultiAz(false) => write!(f, "disable Multi-AZ for {id}"),
            RdsAction::FailOver => write!(f, "reboot {id} with failover"),
            RdsAction::FailOverCluster(to) => {
                write!(f, "fail {id} over to {}", to.as_deref().unwrap_or("a reader"))
            }
            RdsAction::Isolate(group) => write!(f, "isolate {id} with security group {group}"),
            RdsAction::Rename(name) => write!(f, "rename {id} to {name}"),
            RdsAction::Stop => write!(f, "stop {id}"),
        }
    }
}

impl fmt::Display for FleetChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoke { missed_by, silent_ms } => {
                let who: Vec<&str> = missed_by.iter().map(NodeId::as_str).collect();
                write!(f, "the primary was unreachable from {} for {silent_ms} ms", who.join(", "))
            }
            Self::Ask { any_loss: true, .. } => {
                f.write_str("an operator requested a failover and accepted any data loss")
            }
            Self::Ask { .. } => f.write_str("an operator requested a failover"),
            Self::Elect { candidate, loss_ms } => {
                write!(f, "{candidate} is selected for promotion and ")?;
                match loss_ms {
                    Some(0) => f.write_str("has every commit made through a proxy"),
                    Some(ms) => write!(f, "is missing at most {} s of commits", ms.div_ceil(1000)),
                    None => f.write_str("may be missing an unknown number of commits"),
                }
            }
            Self::Try => f.write_str("promotion requested from RDS"),
            Self::Depose => f.write_str("RDS started the promotion; the old primary is retired"),
            Self::Reinstate => f.write_str(
                "the old primary can be reinstated once its name and security groups are restored",
            ),
            Self::Abandon(why) => write!(f, "the promotion was abandoned: {why}"),
            Self::Open(primary) => write!(f, "{primary} accepts writes"),
            Self::Survey(_) => f.write_str("the list of instances changed"),
            Self::Set(policy) => {
                write!(f, "RDS policy changed; the loss bound is {} s", policy.loss_bound_ms / 1000)
            }
            Self::Ordered(order) => write!(f, "RDS request sent: {order}"),
        }
    }
}
