//! Faults that are injected into a node's processes, network links and disks from outside. A function that
//! returns a guard keeps its fault active until the guard is dropped. The end-to-end tests use these faults
//! too.

pub mod clock;
pub mod disk;
pub mod link;
pub mod power;
pub mod process;
pub mod volume;
pub mod wal;

use nix::sys::signal::Signal;
use playground::LocalCluster;
use playground::PlaygroundError;
use playground::layout::PlannedNode;
use playground::processes::send;

/// `kill -9` of the postmaster alone.
pub fn kill_postmaster(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.kill_postmaster(node)
}

/// Kills all processes of a node, as when its host fails.
pub fn kill_node(stage: &LocalCluster, node: &PlannedNode) {
    stage.kill(node);
}

/// Sends SIGSTOP to the agent.
pub fn freeze_agent(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).agent.is_some_and(|pid| send(pid, Signal::SIGSTOP))
}

/// `kill -9` of the agent alone.
pub fn kill_agent(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).agent.is_some_and(|pid| send(pid, Signal::SIGKILL))
}

/// Sends SIGSTOP to the postmaster.
pub fn freeze_postmaster(stage: &LocalCluster, node: &PlannedNode) -> bool {
    stage.pids(node).postmaster.is_some_and(|pid| send(pid, Signal::SIGSTOP))
}

/// Disconnects a node from all other nodes and clients. The cluster must use network namespaces.
pub fn cut(stage: &LocalCluster, node: &PlannedNode) -> Result<(), PlaygroundError> {
    stage.plan.isolated_network()?.cut(&node.name)
}

/// Undoes [`cut`].
pub fn heal(stage: &LocalCluster, node: &PlannedNode) -> Result<(), PlaygroundError> {
    stage.plan.isolated_network()?.heal(&node.name)
}
