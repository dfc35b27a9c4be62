//! One state of the model: the cluster state, each node's disk and processes, and the messages in flight.
//!
//! It is packed tightly, and `normalise` clears irrelevant fields so that equivalent states have equal bytes.

use serde::{Deserialize, Serialize};

use crate::bounds::NODES_MAX;
use crate::log::Log;

/// A node's number, from 0.
pub type NodeIndex = u8;

pub const NODES: [&str; NODES_MAX] = ["n1", "n2", "n3", "n4"];

/// `ANY k (...)`, with k in the high four bits and one low bit for each standby. 0 means no rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PackedSyncRule(pub u8);

impl PackedSyncRule {
    /// An empty `synchronous_standby_names`, under which commits do not wait.
    pub const LEADER_ONLY: PackedSyncRule = PackedSyncRule(0xF0);

    /// `ANY acks` of the nodes whose bits are set.
    pub fn new(standbys: u8, acks: u8) -> PackedSyncRule {
        PackedSyncRule(acks << 4 | standbys)
    }

    pub fn acks(self) -> u8 {
        self.0 >> 4
    }

    /// The standbys as a bit set.
    pub fn standbys(self) -> u8 {
        self.0 & 0xF
    }

    /// Whether `node` is one of the standbys.
    pub fn names(self, node: NodeIndex) -> bool {
        self.0 >> node & 1 == 1
    }
}

/// What a node's server is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Server {
    /// Stopped, or a standby without an upstream. The two are indistinguishable to other nodes.
    #[default]
    Idle,
    /// A walreceiver streams from this node.
    Following(NodeIndex),
    /// The election is confirmed, and `pg_promote` may take effect at any time.
    Promoting,
    Primary,
}

/// A walsender, and the replies that are on their way to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Walsender {
    /// Whether the walsender exists.
    pub up: bool,
    /// The newest flush position that the standby sent.
    pub sent: u8,
    /// The newest flush position that the walsender has read.
    pub flush: u8,
    /// The synchronous replication rule that this walsender last loaded; 0 if its standby is not listed in
    /// it.
    pub rule: PackedSyncRule,
}

/// An agent's report. Any later election may be based on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The term for which the member stopped acknowledging WAL, or 0.
    pub promise: u8,
    /// The newest term in which the member stepped down as the primary, or 0.
    pub resigned: u8,
    /// The flushed WAL at the time of the report.
    pub log: Log,
}

/// The reports on which an election is based: up to two per node, in order.
pub type BallotReports = [[Report; 2]; NODES_MAX];

/// The maximum number of a node's past reports that can still affect an election.
pub const REPORTS_MAX: usize = 4;

/// A node's WAL, server and persistent election state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Node {
    /// Flushed WAL.
    pub log: Log,
    pub server: Server,
    /// The term of the running standby or primary.
    pub term: u8,
    /// The newest promised term. The node does not stream from a primary of an earlier term.
    pub promise: u8,
    /// The newest term in which the node has stepped down as primary.
    pub resigned: u8,
    /// The newest term in which a promotion began. It prevents a second one.
    pub promoting: u8,
    /// The newest term whose primary the node has streamed from.
    pub attached: u8,
    /// A re-clone is in progress, and the old data is gone.
    pub rebuilding: bool,
    /// The server is stopped, and the directory of a cutover is staged.
    pub frozen: bool,
    /// The pending re-clone request, encoded as 1 + the node's `attached` term when it was made; 0 if there
    /// is none.
    pub asked: u8,
    /// The synchronous replication rule in the configuration file. Every walsender has been signaled to
    /// reload it.
    pub rule: PackedSyncRule,
    /// The sequence number of `rule`.
    pub rule_number: u8,
    /// The previous synchronous replication rule, kept until the change is complete.
    pub before: PackedSyncRule,
    /// A synchronous replication rule that the store has accepted and the primary has not applied yet.
    pub agreed: PackedSyncRule,
    /// The sequence number of `agreed`.
    pub agreed_sub: u8,
    /// Commits do not wait, because the checkpointer last saw an empty `synchronous_standby_names`.
    pub skips_wait: bool,
    /// The LSN of the end-of-recovery record.
    pub opening: u8,
    /// The LSN of the configuration barrier, a WAL record written after a reload is signaled; 0 if none is
    /// pending.
    pub barrier: u8,
    /// The data barrier: the end of the WAL when all walsenders had reloaded, or 0 until then.
    pub data_barrier: u8,
    /// Indexed by standby.
    pub walsenders: [Walsender; NODES_MAX],
    /// The past reports that can still matter, sorted and padded with zeros.
    pub reports: [Report; REPORTS_MAX],
}

/// Commands that a primary has sent. They can be applied at any time, even after its crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InFlightCommands {
    /// The synchronous replication rule number in a pending `Opened` command, or 0 if there is none.
    pub opened: u8,
    /// The timeline switch LSN in the pending `Opened` command.
    pub switch: u8,
    /// The number of the synchronous replication rule that a pending `RuleEnd` keeps, or 0 if there is none.
    pub keep: u8,
}

/// The length of arrays indexed by term, including term 0.
pub const TERMS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct World {
    /// The index of the cluster state in the `Store`.
    pub state: u32,
    pub nodes: [Node; NODES_MAX],
    /// For each term, the LSN of the newest acknowledged write. Earlier writes are acknowledged too.
    pub acked: [u8; TERMS_MAX],
    pub sent: InFlightCommands,
    /// The directory that the source of the cutover stages; empty until the cutover starts.
    pub base: Log,
    /// Writes so far.
    pub writes: u8,
    /// Changes of the synchronous standbys so far.
    pub changes: u8,
    /// Crashes so far.
    pub crashes: u8,
    /// Re-clones so far.
    pub rebuilds: u8,
    /// Switchovers so far.
    pub switchovers: u8,
}

impl Node {
    /// The server's term, if it is a primary.
    pub fn leads(&self) -> Option<u8> {
        (self.server == Server::Primary).then_some(self.term)
    }

    /// Stops the server and clears its volatile state.
    pub fn stop(&mut self) {
        self.server = Server::Idle;
        self.term = 0;
        (self.rule, self.rule_number, self.before) = Default::default();
        self.skips_wait = false;
        (self.agreed, self.agreed_sub) = Default::default();
        (self.opening, self.barrier, self.data_barrier) = (0, 0, 0);
        self.walsenders = Default::default();
    }

    /// Records a report, unless an identical one exists.
    pub fn report(&mut self, report: Report) {
        if self.reports.contains(&report) {
            return;
        }
        let free = self.reports.iter_mut().find(|r| **r == Report::default());
        *free.expect("reports that matter are few: one for the term, and one for each rule that it led") =
            report;
    }
}

/// A walsender that was just started for a standby with `log`.
pub fn walsender(rule: PackedSyncRule, log: Log) -> Walsender {
    Walsender { up: true, sent: log.len(), flush: 0, rule }
}
