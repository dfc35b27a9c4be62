//! What observers may ask of the store and of RDS, and the words for it in the history.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{InstanceId, InstanceSpec, Policy, RdsInstance};
use crate::types::NodeId;

/// A change of a `Fleet`. It holds for one revision of the state, so of several observers one succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FleetChange {
    /// Proxies let go of the primary, and hold their clients.
    Revoke {
        /// The observers that it does not answer: a majority.
        missed_by: BTreeSet<NodeId>,
        /// For how long, at least.
        silent_ms: u64,
    },
    /// The same, for an operator who wants a replica promoted.
    Ask {
        /// Which; `None`: the best.
        to: Option<NodeId>,
        /// Also beyond the loss bound.
        any_loss: bool,
    },
    /// This replica is to be promoted.
    Elect {
        /// Which.
        candidate: NodeId,
        /// It lacks commits of so long a time at most; `None`: not known.
        loss_ms: Option<u64>,
    },
    /// Whoever gets this accepted asks RDS for the promotion, once.
    Try,
    /// RDS is seen to promote: the old primary is given up.
    Depose,
    /// An operator takes `Depose` back, after the promotion came to nothing.
    Reinstate,
    /// The promotion comes to nothing, and why.
    Abandon(String),
    /// This one takes writes: the candidate, or while revoking the primary.
    Open(NodeId),
    /// The instances, as RDS has them now.
    Survey(BTreeMap<NodeId, RdsInstance>),
    /// Another policy.
    Set(Policy),
    /// RDS has accepted this; only for the history.
    Ordered(RdsRequest),
}

/// A call that changes something at RDS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RdsRequest {
    /// Whom it concerns.
    pub id: InstanceId,
    /// What is to be done.
    pub deed: RdsAction,
}

/// What RDS can be asked to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RdsAction {
    /// Make it a read replica of this source: an identifier, or in another region an ARN.
    Create(String, InstanceSpec),
    /// Make it a primary, with backups of so many days: without any it can have no replicas.
    Promote(i32),
    /// Delete it, without a last snapshot: a read replica can have none.
    Delete,
    /// Give it a standby in another zone, or take that away.
    MultiAz(bool),
    /// Reboot it with failover.
    FailOver,
    /// Of a DB cluster: this reader, or any, becomes its writer.
    FailOverCluster(Option<String>),
    /// This is its only security group from now on.
    Isolate(String),
    /// Its endpoint goes with its name, and its sessions with the reboot.
    Rename(String),
    /// Stop it. RDS starts it again after seven days.
    Stop,
}

impl fmt::Display for RdsRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = &self.id;
        match &self.deed {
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
