//! What the invariants observe, remember and report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::report::RecruitReply;
use cluster::{ClusterState, Command, Lsn, MemberId, NodeId, Term, Timeline};

use crate::base::clock::Micros;
use crate::base::network::HostIndex;
use crate::base::staging::StagedDirectory;
use crate::base::wal::Record;

/// An event that the invariants check.
#[derive(Debug)]
pub enum ObservedEvent {
    /// The event loop has handled an event of any kind.
    Step,
    /// A server tells a client that a write is committed.
    Acked { at: HostIndex, write: u32 },
    /// The store accepted a command. `World::truth` already holds the new state.
    CommandApplied { old: Arc<ClusterState>, command: Command },
    /// An agent promoted its server.
    Promoted { at: HostIndex, term: Term },
    /// A standby begins to stream.
    Attached { up: HostIndex, down: HostIndex },
    /// A walreceiver acknowledges WAL to the primary of `term`.
    AckSent { at: HostIndex, term: Term },
    /// An agent reports its WAL position for an election.
    Recruited { at: HostIndex, answer: RecruitReply },
    /// A server has come up.
    Started { at: HostIndex },
    /// A data directory was rewound or re-cloned.
    Rebuilt { at: HostIndex, from: HostIndex },
    /// An agent sends its report.
    ReportSent {
        at: HostIndex,
        /// Whether the agent suspects the primary.
        suspects: bool,
    },
    /// A client reads.
    Read { at: HostIndex },
    /// A proxy assigns a connection to an application, or sends messages on it.
    Sent {
        app: usize,
        to: HostIndex,
        /// The term in which the connection was taken from the pool.
        term: Term,
        sends: crate::state::front::op::SendKind,
    },
    /// A server has written the commit of an application's operation.
    Committed { at: HostIndex, op: usize },
    /// A server answers a client of the read port, which must see this write.
    ReadAnswered { at: HostIndex, write: u32, is_fresh: bool },
    /// A proxy was given a lease.
    Leased { proxy: usize },
    /// An application received the result of an operation.
    OpResult { op: usize },
    /// The scenario has ended, and pending work has had time to finish.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub what: String,
}

/// The parent, switch point, term and host of a timeline.
pub type TimelineOrigin = (Option<Timeline>, Lsn, Term, HostIndex);

/// The past events that the invariants need.
#[derive(Debug, Default)]
pub struct Observations {
    /// Acknowledged writes, in order.
    pub acked: Vec<u32>,
    /// The newest term whose primary acknowledged a commit.
    pub newest_acker: Term,
    /// Every timeline created by an agent's promotion.
    pub timeline_origins: BTreeMap<Timeline, TimelineOrigin>,
    /// Nodes that an operator declared dead, and in which term.
    pub dead: BTreeMap<NodeId, Term>,
    /// The IDs that members had when their disk was lost or replaced.
    pub wiped: BTreeSet<MemberId>,
    /// The WAL that each member last acknowledged in each term, as the record count and the last record.
    pub replied: BTreeMap<(Term, MemberId), (usize, Record)>,
    /// The IDs of the unreadable records whose loss an operator has accepted.
    pub abandoned: BTreeSet<u32>,
    /// A fault has occurred after which `tanist status` may ask for a decision.
    pub may_need_operator: bool,
    /// When each term was opened.
    pub opened: Vec<(Term, Micros)>,
    /// When each host's guard was last unable to run.
    pub unguarded: BTreeMap<HostIndex, Micros>,
    /// How many terms had begun when all faults were over.
    pub terms_at_heal: Option<u64>,
    /// The accepted commands of all major upgrades and restores in place.
    pub cutover_commands: Vec<Command>,
    /// The directory with which the current epoch began.
    pub epoch_base: Option<StagedDirectory>,
    /// The base that applies again if the current epoch is withdrawn.
    pub earlier_epoch_base: Option<StagedDirectory>,
}

impl Observations {
    /// Whether an operator declared `node` dead after `term`.
    #[must_use]
    pub fn is_dead(&self, node: &NodeId, term: Term) -> bool {
        self.dead.get(node).is_some_and(|at| *at > term)
    }
}
