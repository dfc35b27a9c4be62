//! The reasons for which `ClusterState::apply` refuses a command, and their error codes.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::history::reason::MissingEvidence;
use crate::operation::OperationKind;
use crate::protocol::election::Phase;
use crate::protocol::sync_rule::SyncRule;
use crate::types::{MemberId, NodeId, StoreId, Term};

/// A message that is static when it is created, and owned after deserialization.
pub type RefusalText = alloc::borrow::Cow<'static, str>;

/// The result of checking or applying a command.
pub(crate) type Result<T> = core::result::Result<T, CommandRefusal>;

/// Why a command was refused. The cluster state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandRefusal {
    #[error("cluster '{0}' already exists")]
    ClusterExists(String),
    #[error("the cluster has not been initialized")]
    NoCluster,
    #[error("the request is for term {asked}, but the current term is {current}")]
    WrongTerm { asked: Term, current: Term },
    #[error("the operation is not allowed while term {term} is in phase {phase:?}")]
    WrongPhase { term: Term, phase: Phase },
    #[error("cannot start a new term: {0}")]
    NoTrigger(RefusalText),
    #[error("the election could lose acknowledged commits: {0}")]
    NotRecruited(MissingEvidence),
    #[error("{node} cannot be promoted: {why}")]
    CandidateUnfit { node: NodeId, why: RefusalText },
    #[error("timeline {asked} was requested, but the next timeline is {next}")]
    WrongTimeline { asked: u32, next: u32 },
    #[error("invalid synchronous standby set '{rule}': {why}")]
    BadRule { rule: SyncRule, why: RefusalText },
    #[error("synchronous standby set number {0} is not active")]
    WrongRule(u64),
    #[error("only the primary of term {0} can make this request")]
    NotLeader(Term),
    #[error("member '{0}' does not exist")]
    NoSuchNode(NodeId),
    #[error("{0} is not the current incarnation of the member")]
    StaleIncarnation(MemberId),
    #[error("member '{0}' already exists")]
    MemberExists(NodeId),
    #[error("{0} is still a synchronous standby and may have the only other copy of an acknowledged commit")]
    StillInRule(MemberId),
    #[error("{0} is the primary; run 'tanist switchover' first")]
    LeaderStays(NodeId),
    #[error("invalid member state transition: {member} cannot change to '{to}'")]
    BadMemberState { member: MemberId, to: RefusalText },
    #[error("no standby can be promoted: {0}")]
    NoCandidate(RefusalText),
    #[error("no switchover is scheduled")]
    NoSwitchover,
    #[error("invalid settings: {0}")]
    BadSettings(String),
    #[error("a switchover is already scheduled or in progress; cancel it first")]
    SwitchoverPlanned,
    #[error("the operation is not supported on an Amazon RDS cluster; use 'tanist failover' or 'tanist rds'")]
    OverRds,
    #[error("nothing to do: {0}")]
    NothingToDo(RefusalText),
    #[error("too few synchronous standbys without {node}: {left} available, {acks} required")]
    RuleBroken { node: NodeId, left: usize, acks: u32 },
    #[error("invalid tags for {node}: {why}")]
    BadTags { node: NodeId, why: RefusalText },
    #[error("{0}")]
    BadToken(RefusalText),
    #[error("invalid join token for {node}: {why}")]
    BadTicket { node: NodeId, why: RefusalText },
    #[error("scheduled operation {0} does not exist")]
    NoSuchPlan(u64),
    #[error("the settings were changed by another request after they were read")]
    StaleSettings,
    #[error("conflicting state stores were created by force-new-store: {own} (this one) and {rival}")]
    Contested { own: StoreId, rival: StoreId },
    #[error("this is a standby cluster of '{0}' and has no primary until 'tanist site promote' is run")]
    Follows(String),
    #[error("system identifier mismatch: the source cluster has {theirs}, this cluster has {ours}")]
    OtherDatabase { ours: u64, theirs: u64 },
    #[error(
        "the operation requires compatibility level {level}, but the cluster is at level {agreed}; upgrade Tanist \
         on every member"
    )]
    TooNew { level: u32, agreed: u32 },
    #[error("backups are not enabled; run 'tanist settings set backup.repository=...' first")]
    BackupsOff,
    /// The change refers to an attempt that is not the current one.
    #[error("run {0} of a backup or restore test has ended or was reassigned")]
    StaleRun(u64),
    #[error("a {0} is in progress")]
    OperationRunning(OperationKind),
    #[error("the {0} cannot be canceled at its current step")]
    CannotCancel(OperationKind),
}

impl CommandRefusal {
    pub(crate) fn unfit(node: &NodeId, why: &'static str) -> Self {
        Self::CandidateUnfit { node: node.clone(), why: why.into() }
    }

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
            Self::BadToken(_) => "TAN0141",
            Self::BadTicket { .. } => "TAN0127",
            Self::NoSuchPlan(_) => "TAN0128",
            Self::StaleSettings => "TAN0129",
            Self::Follows(_) => "TAN0190",
            Self::OtherDatabase { .. } => "TAN0191",
            Self::TooNew { .. } => "TAN0130",
            Self::Contested { .. } => "TAN0140",
            Self::OperationRunning(_) => "TAN0132",
            Self::CannotCancel(_) => "TAN0133",
            Self::BackupsOff => "TAN1001",
            Self::StaleRun(_) => "TAN1002",
        }
    }
}
