//! Why the cluster state refused a command. Each has a code and a page.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::history::reason::MissingEvidence;
use crate::protocol::election::Phase;
use crate::protocol::sync_rule::SyncRule;
use crate::types::{MemberId, NodeId, StoreId, Term};

/// A sentence that is fixed in the code, or was read off the wire.
pub type RefusalText = alloc::borrow::Cow<'static, str>;

/// The result of checking or applying a command.
pub(crate) type Result<T> = core::result::Result<T, CommandRefusal>;

/// A refusal: nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandRefusal {
    /// Claim of what exists.
    #[error("cluster '{0}' exists already")]
    ClusterExists(String),
    /// Anything before the claim.
    #[error("there is no cluster yet")]
    NoCluster,
    /// Somebody was faster.
    #[error("it was asked for term {asked}, and the cluster is in term {current}")]
    WrongTerm {
        /// By the command.
        asked: Term,
        /// By the state.
        current: Term,
    },
    /// The term is not that far, or farther.
    #[error("that can't be done while term {term} is {phase:?}")]
    WrongPhase {
        /// Which term.
        term: Term,
        /// How far it is.
        phase: Phase,
    },
    /// C-13.
    #[error("no term may begin: {0}")]
    NoTrigger(RefusalText),
    /// C-3.
    #[error("the election can't be shown to keep every acknowledged commit: {0}")]
    NotRecruited(MissingEvidence),
    /// The candidate can't lead.
    #[error("{node} can't lead: {why}")]
    CandidateUnfit {
        /// Who.
        node: NodeId,
        /// Why not.
        why: RefusalText,
    },
    /// The timeline is not the next one.
    #[error("timeline {asked} was asked for and {next} is next")]
    WrongTimeline {
        /// By the command.
        asked: u32,
        /// By the state.
        next: u32,
    },
    /// A rule nobody could keep.
    #[error("the commit rule '{rule}' can't be taken: {why}")]
    BadRule {
        /// Which.
        rule: SyncRule,
        /// Why not.
        why: RefusalText,
    },
    /// No such rule is active.
    #[error("the commit rule number {0} is not (or no longer) in force")]
    WrongRule(u64),
    /// Only the leader may.
    #[error("only the leader of term {0} may ask for that")]
    NotLeader(Term),
    /// No such node.
    #[error("there is no node '{0}' in this cluster")]
    NoSuchNode(NodeId),
    /// An older life.
    #[error("{0} is not the current incarnation of that node")]
    StaleIncarnation(MemberId),
    /// It exists.
    #[error("node '{0}' is a member already")]
    MemberExists(NodeId),
    /// C-10.
    #[error(
        "{0} may hold the only other copy of an acknowledged commit: it must leave the commit rule first"
    )]
    StillInRule(MemberId),
    /// The leader can't be taken out.
    #[error("{0} leads: switch over to another node first")]
    LeaderStays(NodeId),
    /// A change of standing that is none.
    #[error("{member} can't become {to}")]
    BadMemberState {
        /// Whose.
        member: MemberId,
        /// What was asked.
        to: RefusalText,
    },
    /// A switchover that has nowhere to go.
    #[error("no standby can take over now: {0}")]
    NoCandidate(RefusalText),
    /// Nothing to cancel.
    #[error("no switchover is planned")]
    NoSwitchover,
    /// Settings.
    #[error("these settings can't be accepted: {0}")]
    BadSettings(String),
    /// A scheduled or running one is there.
    #[error("a switchover is planned already; cancel it first")]
    SwitchoverPlanned,
    /// It is for servers of our own.
    #[error(
        "the servers of this cluster are Amazon's: 'tanist failover' and 'tanist rds' are the verbs for them"
    )]
    OverRds,
    /// It would change nothing.
    #[error("nothing to do: {0}")]
    NothingToDo(RefusalText),
    /// Too few would be left to acknowledge.
    #[error("without {node} only {left} standbys could acknowledge commits, and {acks} must")]
    RuleBroken {
        /// Who would be missing.
        node: NodeId,
        /// How many are left.
        left: usize,
        /// How many must acknowledge.
        acks: u32,
    },
    /// Tags that can't be.
    #[error("{node} can't be tagged so: {why}")]
    BadTags {
        /// Whose.
        node: NodeId,
        /// Why not.
        why: RefusalText,
    },
    /// A one-time token that is not good (any more).
    #[error("the token for {node} is not good: {why}")]
    BadTicket {
        /// Whose.
        node: NodeId,
        /// Why not.
        why: RefusalText,
    },
    /// Nothing of that number is planned.
    #[error("there is no plan number {0}")]
    NoSuchPlan(u64),
    /// Somebody was faster.
    #[error("the settings have changed since these were read")]
    StaleSettings,
    /// Two stores were founded anew, apart from each other.
    #[error("another store was founded anew beside this one ({rival}, this is {own})")]
    Contested {
        /// This one.
        own: StoreId,
        /// The other.
        rival: StoreId,
    },
    /// It takes a leader, or would make one.
    #[error("this cluster follows '{0}' and has no leader of its own until 'tanist site promote'")]
    Follows(String),
    /// What is to be followed is no copy of ours.
    #[error("that cluster has another database: its system identifier is {theirs}, and ours is {ours}")]
    OtherDatabase {
        /// Our system identifier.
        ours: u64,
        /// The other's.
        theirs: u64,
    },
    /// Not every member's build understands it yet.
    #[error(
        "this needs level {level}, and the cluster is on level {agreed} until every member runs a newer Tanist"
    )]
    TooNew {
        /// What it needs.
        level: u32,
        /// What is agreed.
        agreed: u32,
    },
}

impl CommandRefusal {
    pub(crate) fn unfit(node: &NodeId, why: &'static str) -> Self {
        Self::CandidateUnfit { node: node.clone(), why: why.into() }
    }

    /// The error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::ClusterExists(_) => "TAN0101",
            Self::NoCluster => "TAN0102",
            Self::WrongTerm { .. } => "TAN0103",
            Self::WrongPhase { .. } => "TAN0104",
            Self::NoTrigger(_) => "TAN0105",
            Self::NotRecruited(_) => "TAN0106",
            Self::CandidateUnfit { .. } => "TAN0107",
            Self::WrongTimeline { .. } => "TAN0108",
            Self::BadRule { .. } => "TAN0109",
            Self::WrongRule(_) => "TAN0110",
            Self::NotLeader(_) => "TAN0111",
            Self::NoSuchNode(_) => "TAN0112",
            Self::StaleIncarnation(_) => "TAN0113",
            Self::MemberExists(_) => "TAN0114",
            Self::StillInRule(_) => "TAN0115",
            Self::LeaderStays(_) => "TAN0116",
            Self::BadMemberState { .. } => "TAN0117",
            Self::NoCandidate(_) => "TAN0118",
            Self::NoSwitchover => "TAN0119",
            Self::BadSettings(_) => "TAN0120",
            Self::SwitchoverPlanned => "TAN0121",
            Self::OverRds => "TAN0920",
            Self::NothingToDo(_) => "TAN0122",
            Self::RuleBroken { .. } => "TAN0125",
            Self::BadTags { .. } => "TAN0126",
            Self::BadTicket { .. } => "TAN0127",
            Self::NoSuchPlan(_) => "TAN0128",
            Self::StaleSettings => "TAN0129",
            Self::Follows(_) => "TAN0190",
            Self::OtherDatabase { .. } => "TAN0191",
            Self::TooNew { .. } => "TAN0130",
            Self::Contested { .. } => "TAN0140",
        }
    }
}
