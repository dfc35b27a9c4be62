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
    #[error("cluster '{0}' already exists")]
    ClusterExists(String),
    /// Anything before the claim.
    #[error("the cluster has not been initialized")]
    NoCluster,
    /// Somebody was faster.
    #[error("the request is for term {asked}, but the current term is {current}")]
    WrongTerm {
        /// By the command.
        asked: Term,
        /// By the state.
        current: Term,
    },
    /// The term is not that far, or farther.
    #[error("the operation is not allowed while term {term} is in phase {phase:?}")]
    WrongPhase {
        /// Which term.
        term: Term,
        /// How far it is.
        phase: Phase,
    },
    /// C-13.
    #[error("cannot start a new term: {0}")]
    NoTrigger(RefusalText),
    /// C-3.
    #[error("the election could lose acknowledged commits: {0}")]
    NotRecruited(MissingEvidence),
    /// The candidate can't lead.
    #[error("{node} cannot be promoted: {why}")]
    CandidateUnfit {
        /// Who.
        node: NodeId,
        /// Why not.
        why: RefusalText,
    },
    /// The timeline is not the next one.
    #[error("timeline {asked} was requested, but the next timeline is {next}")]
    WrongTimeline {
        /// By the command.
        asked: u32,
        /// By the state.
        next: u32,
    },
    /// A rule nobody could keep.
    #[error("invalid synchronous standby set '{rule}': {why}")]
    BadRule {
        /// Which.
        rule: SyncRule,
        /// Why not.
        why: RefusalText,
    },
    /// No such rule is active.
    #[error("synchronous standby set number {0} is not active")]
    WrongRule(u64),
    /// Only the leader may.
    #[error("only the primary of term {0} can make this request")]
    NotLeader(Term),
    /// No such node.
    #[error("member '{0}' does not exist")]
    NoSuchNode(NodeId),
    /// An older life.
    #[error("{0} is not the current incarnation of the member")]
    StaleIncarnation(MemberId),
    /// It exists.
    #[error("member '{0}' already exists")]
    MemberExists(NodeId),
    /// C-10.
    #[error("{0} is still a synchronous standby and may have the only other copy of an acknowledged commit")]
    StillInRule(MemberId),
    /// The leader can't be taken out.
    #[error("{0} is the primary; run 'tanist switchover' first")]
    LeaderStays(NodeId),
    /// A change of standing that is none.
    #[error("invalid member state transition: {member} cannot change to '{to}'")]
    BadMemberState {
        /// Whose.
        member: MemberId,
        /// What was asked.
        to: RefusalText,
    },
    /// A switchover that has nowhere to go.
    #[error("no standby can be promoted: {0}")]
    NoCandidate(RefusalText),
    /// Nothing to cancel.
    #[error("no switchover is scheduled")]
    NoSwitchover,
    /// Settings.
    #[error("invalid settings: {0}")]
    BadSettings(String),
    /// A scheduled or running one is there.
    #[error("a switchover is already scheduled or in progress; cancel it first")]
    SwitchoverPlanned,
    /// It is for servers of our own.
    #[error("the operation is not supported on an Amazon RDS cluster; use 'tanist failover' or 'tanist rds'")]
    OverRds,
    /// It would change nothing.
    #[error("nothing to do: {0}")]
    NothingToDo(RefusalText),
    /// Too few would be left to acknowledge.
    #[error("too few synchronous standbys without {node}: {left} available, {acks} required")]
    RuleBroken {
        /// Who would be missing.
        node: NodeId,
        /// How many are left.
        left: usize,
        /// How many must acknowledge.
        acks: u32,
    },
    /// Tags that can't be.
    #[error("invalid tags for {node}: {why}")]
    BadTags {
        /// Whose.
        node: NodeId,
        /// Why not.
        why: RefusalText,
    },
    /// A one-time token that is not good (any more).
    #[error("invalid join token for {node}: {why}")]
    BadTicket {
        /// Whose.
        node: NodeId,
        /// Why not.
        why: RefusalText,
    },
    /// Nothing of that number is planned.
    #[error("scheduled operation {0} does not exist")]
    NoSuchPlan(u64),
    /// Somebody was faster.
    #[error("the settings were changed by another request after they were read")]
    StaleSettings,
    /// Two stores were founded anew, apart from each other.
    #[error("conflicting state stores were created by force-new-store: {own} (this one) and {rival}")]
    Contested {
        /// This one.
        own: StoreId,
        /// The other.
        rival: StoreId,
    },
    /// It takes a leader, or would make one.
    #[error("this is a standby cluster of '{0}' and has no primary until 'tanist site promote' is run")]
    Follows(String),
    /// What is to be followed is no copy of ours.
    #[error("system identifier mismatch: the source cluster has {theirs}, this cluster has {ours}")]
    OtherDatabase {
        /// Our system identifier.
        ours: u64,
        /// The other's.
        theirs: u64,
    },
    /// Not every member's build understands it yet.
    #[error(
        "the operation requires compatibility level {level}, but the cluster is at level {agreed}; upgrade Tanist \
         on every member"
    )]
    TooNew {
        /// What it needs.
        level: u32,
        /// What is agreed.
        agreed: u32,
    },
    /// No backup repository is set.
    #[error("backups are not enabled; run 'tanist settings set backup.repository=...' first")]
    BackupsOff,
    /// The change refers to an attempt that is not the current one.
    #[error("run {0} of a backup or restore test has ended or was reassigned")]
    StaleRun(u64),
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
            Self::BackupsOff => "TAN1001",
            Self::StaleRun(_) => "TAN1002",
        }
    }
}
