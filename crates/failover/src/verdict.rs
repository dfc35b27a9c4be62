//! The result of a decision: what to do now, or what to wait for.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::command::Change;
use cluster::reason::MissingEvidence;
use cluster::{Action, NodeId, Term};
use derive_more::Display;

use crate::state::{View, retry};

/// What an agent should do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// On its own server.
    pub action: Option<Action>,
    /// To the store.
    pub command: Option<Change>,
    /// Promise this term, with nothing else to do about it.
    pub promise: Option<Term>,
    /// We must leave the commit rule before we can go on.
    pub wants_out: bool,
    /// What we wait for, for people.
    pub waiting: Option<WaitReason>,
    /// The rule that decided.
    pub rule: &'static str,
}

impl Decision {
    /// Nothing but waiting.
    #[must_use]
    pub fn wait(waiting: WaitReason) -> Self {
        Self { waiting: Some(waiting), ..Self::default() }
    }

    /// Ask the store.
    #[must_use]
    pub fn ask(change: Change) -> Self {
        Self { command: Some(change), ..Self::default() }
    }

    /// Act on the own server, unless the same just failed.
    #[must_use]
    pub fn act(view: &View<'_>, action: Action) -> Self {
        let what = retry::kind_of(&action);
        match view.me.failures.get(what) {
            Some(f) if view.now < f.next_try() => Self::wait(WaitReason::Retry { what, why: f.why.clone() }),
            Some(_) | None => Self { action: Some(action), ..Self::default() },
        }
    }
}

/// Why nothing happens right now. Shown in `status` and in logs.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum WaitReason {
    /// The own server has not been probed yet.
    #[display("for the first health check of the local server")]
    FirstProbe,
    /// Nobody has claimed the cluster yet.
    #[display("for the cluster to be initialized")]
    Cluster,
    /// This node is no member (any more).
    #[display("for this host to become a member")]
    Membership,
    /// An operator must decide about this member.
    #[display("for an operator: {_0}")]
    Operator(String),
    /// C-3 does not hold yet.
    #[display("for more members to report their WAL positions: {_0}")]
    Positions(MissingEvidence),
    /// C-3 holds only by WAL that may be an older copy.
    #[display("{}", unverified_wal(restored, unverified, &list(awaited)))]
    UnverifiedWal {
        /// Members whose WAL directory was replaced.
        restored: BTreeSet<NodeId>,
        /// Members that have not caught up with a primary since their host started.
        unverified: BTreeSet<NodeId>,
        /// Members that may hold the commits which those lack.
        awaited: BTreeSet<NodeId>,
    },
    /// Nobody who reported can lead.
    #[display("for a member that is eligible for promotion")]
    Candidate,
    /// The elected leader is opening its server.
    #[display("for {_0} to finish its promotion")]
    Opening(NodeId),
    /// A deed failed and will be tried again.
    #[display("to retry '{what}': {why}")]
    Retry {
        /// What kind.
        what: &'static str,
        /// Why it failed.
        why: String,
    },
    /// Must leave the commit rule before its directory is rebuilt (C-10) or its server restarted.
    #[display("to be removed from the synchronous standbys")]
    LeavingRule,
    /// Too few would acknowledge commits while the own server restarts.
    #[display("for enough other synchronous standbys before restarting PostgreSQL")]
    Acknowledgers,
    /// We have put a newer rule in force than the newest that we know is agreed.
    #[display("for the latest cluster state from the store")]
    News,
    /// The leader has not said what its history is.
    #[display("for the primary of term {_0} to report its timeline history")]
    LeaderLineage(Term),
    /// The leader must checkpoint before it can be rewound to.
    #[display("for the primary's first checkpoint")]
    LeaderCheckpoint,
    /// The store must be read before the server may acknowledge by lease (C-26).
    #[display("to acquire the primary lease by reading the state store")]
    Lease,
    /// Reads that were granted under the rule before must come to their end (C-21).
    #[display("for read leases from the previous synchronous standbys to expire")]
    Reads,
    /// Members are rebuilt one at a time if the fault may be common to all.
    #[display("for {_0} to be rebuilt first")]
    Rebuilt(NodeId),
    /// An operator has paused replay, and no commit needs this standby.
    #[display("for an operator to resume WAL replay")]
    ReplayPaused,
    /// The cluster that ours follows must answer.
    #[display("for the source cluster")]
    Source,
    /// The successor of a switchover must take over.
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
