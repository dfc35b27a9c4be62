//! The result of a decision: what to do now, or what to wait for.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::command::Change;
use cluster::reason::MissingEvidence;
use cluster::{Action, Lsn, NodeId, Term};
use derive_more::Display;

use crate::state::{View, retry};

/// What an agent should do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The action to perform on the local server.
    pub action: Option<Action>,
    /// The change to propose to the store.
    pub command: Option<Change>,
    /// Persist a promise to ignore primaries older than this term, without acting on the server.
    pub promise: Option<Term>,
    /// This member must leave the synchronous standbys before it can proceed.
    pub wants_out: bool,
    /// What the agent is waiting for, for display.
    pub waiting: Option<WaitReason>,
    /// The name of the `decide` rule that made this decision.
    pub rule: &'static str,
}

impl Decision {
    #[must_use]
    pub fn wait(waiting: WaitReason) -> Self {
        Self { waiting: Some(waiting), ..Self::default() }
    }

    #[must_use]
    pub fn ask(change: Change) -> Self {
        Self { command: Some(change), ..Self::default() }
    }

    /// Performs `action`, or waits for the backoff if an action of that kind has just failed.
    #[must_use]
    pub fn act(view: &View<'_>, action: Action) -> Self {
        let what = retry::kind_of(&action);
        match view.me.failures.get(&what) {
            Some(f) if view.now < f.next_try() => Self::wait(WaitReason::Retry { what, why: f.why.clone() }),
            Some(_) | None => Self { action: Some(action), ..Self::default() },
        }
    }
}

/// Why nothing happens right now. Shown in `status` and in logs.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum WaitReason {
    #[display("for the first health check of the local server")]
    FirstProbe,
    #[display("for the cluster to be initialized")]
    Cluster,
    #[display("for this host to become a member")]
    Membership,
    #[display("for an operator: {_0}")]
    Operator(String),
    /// The members' reports do not yet prove that the election is safe.
    #[display("for more members to report their WAL positions: {_0}")]
    Positions(MissingEvidence),
    /// The election would depend on WAL that may have been restored from an older copy.
    #[display("{}", unverified_wal(restored, unverified, &list(awaited)))]
    UnverifiedWal {
        /// Members whose WAL directory was replaced.
        restored: BTreeSet<NodeId>,
        /// Members that have not caught up with a primary since their host started.
        unverified: BTreeSet<NodeId>,
        /// Members that may hold commits that the restored or unverified ones lack.
        awaited: BTreeSet<NodeId>,
    },
    /// Commits may have been acknowledged beyond the WAL that the members can read.
    #[display("for a member that can read the WAL between {readable} and {needed} (TAN0688)")]
    UnreadableWal { needed: Lsn, readable: Lsn },
    /// The best copy has commits that Tanist did not supervise.
    #[display("for an operator to decide about the commits on {_0} after its manual promotion (TAN0669)")]
    ManualCommits(NodeId),
    #[display("for a member that is eligible for promotion")]
    Candidate,
    #[display("for {_0} to run as the primary")]
    Opening(NodeId),
    #[display("to retry '{}': {why}", what.name())]
    Retry { what: retry::ActionKind, why: String },
    /// The member must stop being synchronous before a rebuild or restart.
    #[display("to be removed from the synchronous standbys")]
    LeavingRule,
    /// Too few standbys would acknowledge commits while the local server restarts.
    #[display("for enough other synchronous standbys before restarting PostgreSQL")]
    OtherSyncStandbys,
    /// This member has acted on a newer term or `SyncRule` than its copy of the cluster state shows.
    #[display("for the latest cluster state from the store")]
    NewerState,
    #[display("for the primary of term {_0} to report its timeline history")]
    LeaderLineage(Term),
    /// A rewind or clone needs a checkpoint on the primary's new timeline.
    #[display("for the primary's first checkpoint")]
    LeaderCheckpoint,
    /// An `async` primary needs a lease before it accepts writes.
    #[display("to acquire the primary lease by reading the state store")]
    Lease,
    #[display("for read leases from the previous synchronous standbys to expire")]
    Reads,
    /// Members are rebuilt one at a time if the fault may be common to all.
    #[display("for {_0} to be rebuilt first")]
    Rebuilt(NodeId),
    /// An operator has paused replay, and no commit needs this standby.
    #[display("for an operator to resume WAL replay")]
    ReplayPaused,
    #[display("for the new data directories to be staged")]
    Cutover,
    #[display("for the source cluster")]
    Source,
    #[display("for {_0} to take over")]
    Successor(NodeId),
}

fn unverified_wal(restored: &BTreeSet<NodeId>, unverified: &BTreeSet<NodeId>, awaited: &str) -> String {
    let cause = if restored.is_empty() {
        format!("the WAL of {} has not been verified since a reboot", list(unverified))
    } else {
        format!("the WAL of {} was restored from a copy", list(restored))
    };
    format!(
        "for {awaited} (TAN0671): acknowledged commits may be missing, because {cause}. \
         Bring {awaited} back, or run 'tanist failover --accept-loss {awaited}'"
    )
}

/// Node names with commas between, as the command line takes them.
pub(crate) fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(",")
}
