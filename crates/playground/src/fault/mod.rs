//! Faults, made from outside as the world makes them: by pid, by link, by disk
//! and by clock. One kind, one file; one that lasts is a value, and ends when
//! that is dropped.

pub mod clock;
pub mod disk;
pub mod link;
pub mod power;
pub mod process;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::PlaygroundError;
use crate::layout::PlannedNode;
use crate::local_cluster::LocalCluster;

fn send(pid: Option<i32>, signal: Signal) -> bool {
    pid.is_some_and(|pid| kill(Pid::from_raw(pid), signal).is_ok())
}

/// `kill -9` of the postmaster alone.
pub fn kill_postmaster(stage: &LocalCluster, node: &PlannedNode) -> bool {
    send(stage.pids(node).postmaster, Signal::SIGKILL)
}

/// Every process of a node at once, as when its host is lost.
pub fn kill_node(stage: &LocalCluster, node: &PlannedNode) {
    stage.kill(node);
}

/// Stops the agent where it stands (SIGSTOP).
pub fn freeze_agent(stage: &LocalCluster, node: &PlannedNode) -> bool {
    send(stage.pids(node).agent, Signal::SIGSTOP)
}

/// `kill -9` of the agent alone.
pub fn kill_agent(stage: &LocalCluster, node: &PlannedNode) -> bool {
    send(stage.pids(node).agent, Signal::SIGKILL)
}

/// Stops the postmaster where it stands (SIGSTOP).
pub fn freeze_postmaster(stage: &LocalCluster, node: &PlannedNode) -> bool {
    send(stage.pids(node).postmaster, Signal::SIGSTOP)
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
