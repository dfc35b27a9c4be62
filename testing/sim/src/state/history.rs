//! What the invariants observe, remember and report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::report::RecruitReply;
use cluster::{ClusterState, Command, Lsn, MemberId, NodeId, Term, Timeline};

use crate::base::clock::Micros;
use crate::base::network::HostIndex;
use crate::base::wal::Record;

/// A moment that an invariant may have something to say about.
#[derive(Debug)]
pub enum ObservedEvent {
    /// Something happened.
    Step,
    /// A server tells a client that a write is committed.
    Acked {
        /// Where.
        at: HostIndex,
        /// Which.
        write: u32,
    },
    /// The store agreed to a command; the world already holds the new state.
    Agreed {
        /// What was agreed before.
        old: Arc<ClusterState>,
        /// The command.
        command: Command,
    },
    /// A server has become primary by an action.
    Promoted {
        /// Which.
        at: HostIndex,
        /// In which term.
        term: Term,
    },
    /// A standby begins to stream.
    Attached {
        /// From whom.
        up: HostIndex,
        /// Which.
        down: HostIndex,
    },
    /// A walreceiver acknowledges.
    AckSent {
        /// Which.
        at: HostIndex,
        /// To a leader of this term.
        term: Term,
    },
    /// An agent says that it is recruited.
    Recruited {
        /// Which.
        at: HostIndex,
        /// Its answer.
        answer: RecruitReply,
    },
    /// A server has come up.
    Started {
        /// Which.
        at: HostIndex,
    },
    /// A directory was made anew.
    Rebuilt {
        /// Which.
        at: HostIndex,
        /// From whose.
        from: HostIndex,
    },
    /// An agent sends its report.
    Spoke {
        /// Whose.
        at: HostIndex,
        /// Whether it says that it misses the leader.
        misses: bool,
    },
    /// A client reads.
    Read {
        /// Where.
        at: HostIndex,
    },
    /// A proxy gives a server an application, or something of what it wants.
    Sent {
        /// Whose it is.
        app: usize,
        /// To which server.
        to: HostIndex,
        /// In which term it was taken from the pool.
        term: Term,
        /// What.
        sends: crate::state::front::op::SendKind,
    },
    /// A server has written the commit of an application's operation.
    Committed {
        /// Where.
        at: HostIndex,
        /// Which.
        op: usize,
    },
    /// A proxy was given a lease.
    Leased {
        /// Which.
        proxy: usize,
    },
    /// An application was told what became of its operation.
    OpResult {
        /// Which.
        op: usize,
    },
    /// All faults are over and the cluster was given time.
    Ended,
}

/// An invariant that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which.
    pub invariant: &'static str,
    /// By what.
    pub what: String,
}

/// How a timeline came about: from which parent, where, in which term, on which host.
pub type TimelineOrigin = (Option<Timeline>, Lsn, Term, HostIndex);

/// What invariants remember.
#[derive(Debug, Default)]
pub struct Observations {
    /// Acknowledged writes, in order.
    pub acked: Vec<u32>,
    /// The newest term whose leader acknowledged anything.
    pub newest_acker: Term,
    /// Every timeline that was opened by an action.
    pub births: BTreeMap<Timeline, TimelineOrigin>,
    /// Nodes that an operator declared dead, and in which term.
    pub dead: BTreeMap<NodeId, Term>,
    /// Lives whose disk was lost.
    pub wiped: BTreeSet<MemberId>,
    /// The last reply of each member in each term: how many records, and the last one.
    pub replied: BTreeMap<(Term, MemberId), (usize, Record)>,
    /// When failover by itself was last paused.
    pub paused_at: Option<Micros>,
    /// When each term was opened.
    pub opened: Vec<(Term, Micros)>,
    /// When a host was last without a guard that could act.
    pub unguarded: BTreeMap<HostIndex, Micros>,
    /// How many terms had begun when all faults were over.
    pub terms_at_heal: Option<u64>,
}

impl Observations {
    /// Whether an operator declared `node` dead, after the term in which it leads or led.
    #[must_use]
    pub fn is_dead(&self, node: &NodeId, term: Term) -> bool {
        self.dead.get(node).is_some_and(|at| *at > term)
    }
}
