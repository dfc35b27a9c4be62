//! The atomic steps of the model, and their descriptions in a counterexample.

use std::fmt;

use crate::store::{CutoverRequest, MembershipState};
use crate::world::{NODES, NodeIndex, PackedSyncRule};

/// An atomic step. If it has two nodes, the first is the primary and the second is the standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The store accepts the next term.
    Begin,
    /// The store accepts an election and the term's initial synchronous replication rule.
    Elect(NodeIndex, PackedSyncRule),
    /// The store accepts that the term is open.
    Opened(NodeIndex),
    /// The store adds a second active synchronous replication rule.
    RuleBegin(NodeIndex, PackedSyncRule),
    /// The store drops the older synchronous replication rule.
    RuleEnd(NodeIndex),
    /// A member joins an election: it promises to reject older primaries, stops acknowledging WAL and reports
    /// its WAL position.
    Recruit(NodeIndex),
    /// A member stops acknowledging WAL too late, after reporting its position. This happens only with an
    /// injected bug (`Mutation`).
    Cut(NodeIndex),
    /// A node crashes and loses its volatile state.
    Die(NodeIndex),
    /// An agent kills its server and durably records that it has stepped down as primary.
    Resign(NodeIndex),
    /// The elected agent confirms its election, records the pending promotion and requests it.
    Validate(NodeIndex),
    /// The server is read-write on its new timeline.
    Promote(NodeIndex),
    Attach(NodeIndex, NodeIndex),
    /// The store accepts the election of a switchover.
    BeginAndElect(NodeIndex, PackedSyncRule),
    /// A member requests a re-clone.
    Ask(NodeIndex),
    /// The store changes a member's state.
    MemberState(NodeIndex, MembershipState),
    /// A member discards its data directory.
    Rebuild(NodeIndex),
    /// A member completes its base backup.
    Rebuilt(NodeIndex, NodeIndex),
    /// A primary flushes a client's write.
    Write(NodeIndex),
    /// A primary applies a new synchronous replication rule and writes a barrier record to the WAL.
    SetRule(NodeIndex, PackedSyncRule),
    /// The checkpointer reloads its settings.
    Checkpointer(NodeIndex),
    /// A standby flushes one more record and replies.
    Stream(NodeIndex, NodeIndex),
    /// A walsender reloads its settings.
    Reload(NodeIndex, NodeIndex),
    /// A walsender reads the replies up to this LSN and releases commits.
    Reply(NodeIndex, NodeIndex, u8),
    /// The primary's agent terminates a walsender.
    Terminate(NodeIndex, NodeIndex),
    /// The store accepts a command of the cutover.
    Cutover(CutoverRequest),
    /// A participant stops its server and stages the new directory.
    Freeze(NodeIndex),
    Install(NodeIndex),
    Thaw(NodeIndex),
}

fn name(index: NodeIndex) -> &'static str {
    NODES[index as usize]
}

impl fmt::Display for PackedSyncRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == PackedSyncRule::LEADER_ONLY {
            return f.write_str("the primary-only rule");
        }
        write!(f, "any {} of", self.acks())?;
        (0..NODES.len() as u8).filter(|i| self.names(*i)).try_for_each(|i| write!(f, " {}", name(i)))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Step::Begin => write!(f, "store: the next term begins"),
            Step::Elect(n, rule) => write!(f, "store: {} is elected, to open under {rule}", name(n)),
            Step::Opened(n) => write!(f, "store: {} has opened, older rules are dropped", name(n)),
            Step::RuleBegin(n, rule) => write!(f, "store: {} may change to {rule}", name(n)),
            Step::RuleEnd(n) => write!(f, "store: the older rule of {} is dropped", name(n)),
            Step::Recruit(n) => write!(f, "{} promises the term, stops acknowledging and reports", name(n)),
            Step::Cutover(CutoverRequest::Start { .. }) => write!(f, "store: a cutover is prepared"),
            Step::Cutover(CutoverRequest::Stopped(_)) => write!(f, "store: the primary has shut down"),
            Step::Cutover(CutoverRequest::Staged(n, _)) => write!(f, "store: {} has staged", name(n)),
            Step::Cutover(CutoverRequest::RollBack) => write!(f, "store: the cutover is rolled back"),
            Step::Freeze(n) => write!(f, "{} stops and stages the new directory", name(n)),
            Step::Install(n) => write!(f, "{} installs the staged directory", name(n)),
            Step::Thaw(n) => write!(f, "{} discards the staged directory", name(n)),
            Step::Cut(n) => write!(f, "{} stops acknowledging", name(n)),
            Step::Die(n) => write!(f, "{} dies", name(n)),
            Step::Resign(n) => write!(f, "{} kills its server and resigns", name(n)),
            Step::Validate(n) => write!(f, "{} reads that it is elected and asks to promote", name(n)),
            Step::Promote(n) => write!(f, "{} is promoted", name(n)),
            Step::Attach(l, s) => write!(f, "{} attaches to {}", name(s), name(l)),
            Step::BeginAndElect(n, rule) => {
                write!(f, "store: switchover to {}, to open under {rule}", name(n))
            }
            Step::Ask(n) => write!(f, "{} requests a re-clone", name(n)),
            Step::MemberState(n, to) => write!(f, "store: {} is now {to:?}", name(n)),
            Step::Rebuild(n) => write!(f, "{} throws its directory away", name(n)),
            Step::Rebuilt(l, n) => write!(f, "{} is a copy of {}", name(n), name(l)),
            Step::Write(n) => write!(f, "{} flushes a client's write", name(n)),
            Step::SetRule(n, rule) => write!(f, "{} sets {rule} and writes the barrier", name(n)),
            Step::Checkpointer(n) => write!(f, "{}: the checkpointer reads the settings", name(n)),
            Step::Stream(l, s) => write!(f, "{} flushes one record of {} and replies", name(s), name(l)),
            Step::Reload(l, s) => write!(f, "{}: the walsender of {} reads the settings", name(l), name(s)),
            Step::Reply(l, s, lsn) => {
                write!(f, "{}: the walsender of {} reads replies up to {lsn}", name(l), name(s))
            }
            Step::Terminate(l, s) => write!(f, "{}: the walsender of {} is ended", name(l), name(s)),
        }
    }
}
