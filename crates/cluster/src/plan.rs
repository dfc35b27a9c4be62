//! What an operator wants done later, or for a while.
//!
//! The leader's agent carries it out when its wall clock says so; the plan itself is
//! agreed, so it survives any of them.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// Most plans at a time.
pub(crate) const PLANS_MAX: usize = 32;

/// Something that is to be done later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledTask {
    /// Its number; never given twice.
    pub id: u64,
    /// When, Unix milliseconds.
    pub at_ms: u64,
    /// What.
    pub task: Task,
}

/// What can be planned. A switchover has a time of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Task {
    /// Restart servers, one after the other.
    Restart {
        /// Which; empty: all.
        nodes: BTreeSet<NodeId>,
        /// As in `Change::Restart`.
        leader_first: bool,
        /// As in `Change::Restart`.
        anyway: bool,
    },
    /// Every server reads its configuration again.
    Reload,
    /// Automatic failover off.
    Pause,
    /// And on again.
    Resume,
    /// Maintenance of a standby begins or ends.
    Maintain {
        /// Whose.
        node: NodeId,
        /// Whether it begins.
        on: bool,
    },
}

impl Task {
    /// The task that ends this one, if it has a duration.
    pub(crate) fn end(&self) -> Option<Self> {
        match self {
            Self::Pause => Some(Self::Resume),
            Self::Maintain { node, on } => on.then(|| Self::Maintain { node: node.clone(), on: false }),
            Self::Restart { .. } | Self::Reload | Self::Resume => None,
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restart { nodes, .. } if nodes.is_empty() => f.write_str("restart all members"),
            Self::Restart { nodes, .. } => {
                let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
                write!(f, "restart {}", names.join(", "))
            }
            Self::Reload => f.write_str("reload all members"),
            Self::Pause => f.write_str("pause automatic failover"),
            Self::Resume => f.write_str("resume automatic failover"),
            // `tanist maintenance` compares this text, also across versions.
            Self::Maintain { node, on: true } => write!(f, "begin maintenance of {node}"),
            Self::Maintain { node, on: false } => write!(f, "end maintenance of {node}"),
        }
    }
}
