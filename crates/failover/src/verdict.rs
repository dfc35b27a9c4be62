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
    #[display("for the first look at the own server")]
    FirstProbe,
    /// Nobody has claimed the cluster yet.
    #[display("for somebody to make the cluster")]
    Cluster,
    /// This node is no member (any more).
    #[display("for this node to be a member")]
    Membership,
    /// An operator must decide about this member.
    #[display("for an operator: {_0}")]
    Operator(String),
    /// C-3 does not hold yet.
    #[display("for more reports: {_0}")]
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
    #[display("for a node that may lead")]
    Candidate,
    /// The elected leader is opening its server.
    #[display("for {_0} to open its server")]
    Opening(NodeId),
    /// A deed failed and will be tried again.
    #[display("to try '{what}' again: {why}")]
    Retry {
        /// What kind.
        what: &'static str,
        /// Why it failed.
        why: String,
    },
    /// Must leave the commit rule before its directory is rebuilt (C-10) or its server restarted.
    #[display("to be let out of the commit rule first")]
    LeavingRule,
    /// Too few would acknowledge commits while the own server restarts.
    #[display("for others to acknowledge commits while its server restarts")]
    Acknowledgers,
    /// We have put a newer rule in force than the newest that we know is agreed.
    #[display("for the store, which has agreed to more than this node knows")]
    News,
    /// The leader has not said what its history is.
    #[display("for the leader of term {_0} to tell its history")]
    LeaderLineage(Term),
    /// The leader must checkpoint before it can be rewound to.
    #[display("for the leader's first checkpoint")]
    LeaderCheckpoint,
    /// The store must be read before the server may acknowledge by lease (C-26).
    #[display("for a first read of the store, from which its lease runs")]
    Lease,
    /// Reads that were granted under the rule before must come to their end (C-21).
    #[display("for reads to end that rest on the rule before")]
    Reads,
    /// Members of a standby cluster are rebuilt one at a time.
    #[display("for {_0} to be rebuilt first")]
    Rebuilt(NodeId),
    /// The cluster that ours follows must answer.
    #[display("for the cluster that it follows")]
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
