//! One process of a node, or all of them: killed, or made to stand still.

use std::fs;

use nix::sys::signal::Signal;
use playground::LocalCluster;
use playground::layout::PlannedNode;
use playground::processes::send;

/// Which.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum ProcessTarget {
    /// The server's first process.
    Postmaster,
    /// The server's process for one client.
    Backend,
    /// Sends WAL to a standby.
    Walsender,
    /// Receives WAL from a leader.
    Walreceiver,
    /// Replays WAL.
    Startup,
    /// Writes checkpoints.
    Checkpointer,
    /// Tanist's agent.
    Agent,
    /// Tanist's guard.
    Guard,
    /// All of them at once, as when the host dies, or its virtual machine is paused.
    Node,
}

impl ProcessTarget {
    /// In one word.
    #[must_use]
    pub fn label(self) -> &'static str {
        self.into()
    }
}

/// The pids of `target` on `node`; one only, but for a whole node.
#[must_use]
pub fn find(stage: &LocalCluster, node: &PlannedNode, target: ProcessTarget) -> Vec<i32> {
    let pids = stage.pids(node);
    let titled = |word: &str| by_title(stage, node, word).into_iter().take(1).collect();
    match target {
        ProcessTarget::Postmaster => pids.postmaster.into_iter().collect(),
        // A client beyond the host: the agent's own sessions say [local].
        ProcessTarget::Backend => titled(" postgres postgres 10."),
        ProcessTarget::Walsender => titled(" walsender "),
        ProcessTarget::Walreceiver => titled(" walreceiver"),
        ProcessTarget::Startup => titled(" startup"),
        ProcessTarget::Checkpointer => titled(" checkpointer"),
        ProcessTarget::Agent => pids.agent.into_iter().collect(),
        ProcessTarget::Guard => pids.guard.into_iter().collect(),
        ProcessTarget::Node => {
            let tree = guard::tree::pids(&stage.plan.node_dir(node).join("pgdata"));
            [pids.guard, pids.agent].into_iter().flatten().chain(tree).collect()
        }
    }
}

/// The server's processes with `word` in their titles, `postgres: n1: walsender …`.
fn by_title(stage: &LocalCluster, node: &PlannedNode, word: &str) -> Vec<i32> {
    let all = guard::tree::pids(&stage.plan.node_dir(node).join("pgdata"));
    let has = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let title = String::from_utf8_lossy(&line).into_owned();
        title.starts_with("postgres:") && title.contains(word)
    };
    all.into_iter().filter(has).collect()
}

/// Ends them with SIGKILL; how many there were.
pub fn end(pids: &[i32]) -> usize {
    pids.iter().filter(|pid| send(**pid, Signal::SIGKILL)).count()
}

/// Processes that stand still, until this is dropped.
#[derive(Debug)]
pub struct FreezeFault(Vec<i32>);

/// Stops them with SIGSTOP.
#[must_use]
pub fn freeze(pids: &[i32]) -> FreezeFault {
    let stopped = pids.iter().filter(|pid| send(**pid, Signal::SIGSTOP));
    FreezeFault(stopped.copied().collect())
}

impl FreezeFault {
    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

impl Drop for FreezeFault {
    fn drop(&mut self) {
        for pid in &self.0 {
            // Whoever has the number now and does not stand still is somebody else.
            if guard::tree::state_of(*pid) == Some('T') {
                send(*pid, Signal::SIGCONT);
            }
        }
    }
}
