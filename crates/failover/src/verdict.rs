//! The result of a decision: what to do now, or what to wait for.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use cluster::command::Change;
use cluster::reason::MissingEvidence;
use cluster::{Action, NodeId, Term};

use crate::state::{View, retry};

/// What an agent should do now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// On its own server.
    pub action: Option<Action>,
    /// To the store.
    pub command: Option<Change>,
    /// Promise this term, with nothing else to do about it.
    pub promise: Option<Term>,
    /// We must leave the commit rule before we can go on.
    pub wants_out: bool,
    /// What we wait for, for people.
    pub waiting: Option<Waiting>,
    /// The rule that decided.
    pub rule: &'static str,
}

impl Verdict {
    /// Nothing but waiting.
    #[must_use]
    pub fn wait(waiting: Waiting) -> Verdict {
        Verdict { waiting: Some(waiting), ..Verdict::default() }
    }

    /// Ask the store.
    #[must_use]
    pub fn ask(change: Change) -> Verdict {
        Verdict { command: Some(change), ..Verdict::default() }
    }

    /// Act on the own server, unless the same just failed.
    #[must_use]
    pub fn act(view: &View<'_>, action: Action) -> Verdict {
        let what = retry::kind_of(&action);
        match view.me.failures.get(what) {
            Some(f) if view.now < f.next_try() => Verdict::wait(Waiting::Retry { what, why: f.why.clone() }),
            Some(_) | None => Verdict { action: Some(action), ..Verdict::default() },
        }
    }
}

/// Why nothing happens right now. Shown in `status` and in logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The own server has not been probed yet.
    FirstProbe,
    /// Nobody has claimed the cluster yet.
    Cluster,
    /// This node is no member (any more).
    Membership,
    /// An operator must decide about this member.
    Operator(String),
    /// C-3 does not hold yet.
    Positions(MissingEvidence),
    /// C-3 holds only by WAL that may be an older copy.
    UnverifiedWal {
        /// Members whose WAL directory was replaced.
        restored: BTreeSet<NodeId>,
        /// Members that have not caught up with a primary since their host started.
        unverified: BTreeSet<NodeId>,
        /// Members that may hold the commits which those lack.
        awaited: BTreeSet<NodeId>,
    },
    /// Nobody who reported can lead.
    Candidate,
    /// The elected leader is opening its server.
    Opening(NodeId),
    /// A deed failed and will be tried again.
    Retry {
        /// What kind.
        what: &'static str,
        /// Why it failed.
        why: String,
    },
    /// Must leave the commit rule before its directory is rebuilt (C-10) or its server restarted.
    LeavingRule,
    /// Too few would acknowledge commits while the own server restarts.
    Acknowledgers,
    /// We have put a newer rule in force than the newest that we know is agreed.
    News,
    /// The leader has not said what its history is.
    LeaderLineage(Term),
    /// The leader must checkpoint before it can be rewound to.
    LeaderCheckpoint,
    /// The store must be read before the server may acknowledge by lease (C-26).
    Lease,
    /// Reads that were granted under the rule before must come to their end (C-21).
    Reads,
    /// Members of a standby cluster are rebuilt one at a time.
    Rebuilt(NodeId),
    /// The cluster that ours follows must answer.
    Source,
    /// The successor of a switchover must take over.
    Successor(NodeId),
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waiting::FirstProbe => f.write_str("for the first look at the own server"),
            Waiting::Cluster => f.write_str("for somebody to make the cluster"),
            Waiting::Membership => f.write_str("for this node to be a member"),
            Waiting::Operator(why) => write!(f, "for an operator: {why}"),
            Waiting::Positions(missing) => write!(f, "for more reports: {missing}"),
            Waiting::UnverifiedWal { restored, unverified, awaited } => {
                let awaited = list(awaited);
                write!(f, "for {awaited} (TAN0671): acknowledged commits may be missing, because ")?;
                if restored.is_empty() {
                    write!(f, "the WAL of {} has not been verified since a reboot", list(unverified))?;
                } else {
                    write!(f, "the WAL of {} was restored from a copy", list(restored))?;
                }
                write!(f, ". Bring {awaited} back, or run 'tanist failover --accept-loss {awaited}'")
            }
            Waiting::Candidate => f.write_str("for a node that may lead"),
            Waiting::Opening(node) => write!(f, "for {node} to open its server"),
            Waiting::Retry { what, why } => write!(f, "to try '{what}' again: {why}"),
            Waiting::LeavingRule => f.write_str("to be let out of the commit rule first"),
            Waiting::Acknowledgers => {
                f.write_str("for others to acknowledge commits while its server restarts")
            }
            Waiting::News => f.write_str("for the store, which has agreed to more than this node knows"),
            Waiting::LeaderLineage(term) => write!(f, "for the leader of term {term} to tell its history"),
            Waiting::LeaderCheckpoint => f.write_str("for the leader's first checkpoint"),
            Waiting::Reads => f.write_str("for reads to end that rest on the rule before"),
            Waiting::Lease => f.write_str("for a first read of the store, from which its lease runs"),
            Waiting::Source => f.write_str("for the cluster that it follows"),
            Waiting::Rebuilt(node) => write!(f, "for {node} to be rebuilt first"),
            Waiting::Successor(node) => write!(f, "for {node} to take over"),
        }
    }
}

/// Node names with commas between, as the command line takes them.
pub(crate) fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(",")
}
