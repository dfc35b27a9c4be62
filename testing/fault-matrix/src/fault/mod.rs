//! Faults, made from outside as the world makes them: by pid, by link, by disk
//! and by clock. One kind, one file; one that lasts is a value, and ends when
//! that is dropped.

pub mod clock;
pub mod disk;
pub mod link;
pub mod power;
pub mod process;

use nix::sys::signal::Signal;

use crate::error::PlaygroundError;
use crate::layout::PlannedNode;
use crate::local_cluster::LocalCluster;
use crate::processes::send;

/// `kill -9` of the postmaster alone.
pub fn kill_postmaster(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).postmaster.is_some_and(|pid| send(pid, Signal::SIGKILL))
}

/// Every process of a node at once, as when its host is lost.
pub fn kill_node(stage: &LocalCluster, node: &PlannedNode) {
    stage.kill(node);
}

/// Stops the agent where it stands (SIGSTOP).
pub fn freeze_agent(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).agent.is_some_and(|pid| send(pid, Signal::SIGSTOP))
}

/// `kill -9` of the agent alone.
pub fn kill_agent(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).agent.is_some_and(|pid| send(pid, Signal::SIGKILL))
}

/// Stops the postmaster where it stands (SIGSTOP).
pub fn freeze_postmaster(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).postmaster.is_some_and(|pid| send(pid, Signal::SIGSTOP))
}

/// Cuts a node's link silently; only where nodes have namespaces of their own.
///
/// # Errors
/// `Network`.
pub fn cut(stage: &LocalCluster, node: &PlannedNode) -> Result<(), PlaygroundError> {
    stage.plan.isolated_network()?.cut(&node.name)
}

/// Mends the link again.
///
/// # Errors
/// `Network`.
pub fn heal(stage: &LocalCluster, node: &PlannedNode) -> Result<(), PlaygroundError> {
    stage.plan.isolated_network()?.heal(&node.name)
}
