//! What each node knows of the store, and how reliably it is reached.

use std::sync::Arc;

use cluster::ClusterState;

use crate::base::clock::Micros;
use crate::base::network::HostIndex;

/// How the truth is reached.
#[derive(Debug, Default)]
pub struct Store {
    pub known: Vec<Arc<ClusterState>>,
    pub before: Vec<Arc<ClusterState>>,
    /// Until when the group has no leader.
    pub leaderless_until: Micros,
    /// Who leads the group.
    pub leader: HostIndex,
    /// Answers that are lost, per mille.
    pub lost_replies: u64,
    /// News that comes up to a second late, per mille.
    pub late_news: u64,
    /// Processes that act late on SIGHUP, per mille.
    pub slow_reload: u64,
    /// The group that ships, where the scenario has it.
    pub group: Option<crate::state::raft::RaftGroup>,
}

impl Store {
    /// What a node has on its own disk.
    #[must_use]
    pub fn known(&self, at: HostIndex) -> Arc<ClusterState> {
        self.known.get(at).cloned().unwrap_or_default()
    }

    /// Sets what a node has on its own disk.
    pub fn remember(&mut self, at: HostIndex, state: Arc<ClusterState>) {
        if self.known.len() <= at {
            self.known.resize(at + 1, Arc::default());
        }
        self.before.resize(self.known.len(), Arc::default());
        self.before[at] = std::mem::replace(&mut self.known[at], state);
    }

    /// What a process that has just started knows: a member of a group does not know
    /// of its last entries whether they are agreed until it hears from the others.
    pub fn known_at_start(&self, at: HostIndex, sure: bool) -> Arc<ClusterState> {
        let before = self.before.get(at).filter(|s| s.exists() && !sure);
        before.cloned().unwrap_or_else(|| self.known(at))
    }
}
