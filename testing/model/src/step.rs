//! What can happen next, in one line each.

use std::fmt;

use crate::store::MembershipState;
use crate::world::{NODES, NodeIndex, PackedSyncRule};

/// One thing that happens at once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The store accepts the next term.
    Begin,
    /// The store accepts a leader, with the rule to open under.
    Elect(NodeIndex, PackedSyncRule),
    /// The store accepts that the term is open.
    Opened(NodeIndex),
    /// M1: the store accepts a second rule.
    RuleBegin(NodeIndex, PackedSyncRule),
    /// M3: the store drops the older rule.
    RuleEnd(NodeIndex),
    /// A member promises the current term, cuts its ack path and reports its position.
    Recruit(NodeIndex),
    /// The ack path ends only now (a mutation).
    Cut(NodeIndex),
    /// A node dies and with it what it had not written down.
    Die(NodeIndex),
    /// An agent kills its server and vows to have resigned.
    Resign(NodeIndex),
    /// The elected leader's agent reads the store, vows, and asks its server to promote.
    Validate(NodeIndex),
    /// The server is read-write on its new timeline.
    Promote(NodeIndex),
    /// A standby attaches to a leader: leader, standby.
    Attach(NodeIndex, NodeIndex),
    /// The store accepts that a leader hands over to another.
    BeginAndElect(NodeIndex, PackedSyncRule),
    /// A member asks not to be believed, so that it may be made anew.
    Ask(NodeIndex),
    /// The store accepts how far a member is believed.
    Standing(NodeIndex, MembershipState),
    /// A member's directory is thrown away.
    Rebuild(NodeIndex),
    /// It is a copy of a leader's: leader, member.
    Rebuilt(NodeIndex, NodeIndex),
    /// A client's write is flushed by a leader.
    Write(NodeIndex),
    /// M2: a leader's settings, the reload, and the barrier's record.
    SetRule(NodeIndex, PackedSyncRule),
    /// A leader's checkpointer reads the settings.
    Checkpointer(NodeIndex),
    /// A standby flushes one more record and replies: leader, standby.
    Stream(NodeIndex, NodeIndex),
    /// A walsender reads the settings: leader, standby.
    Reload(NodeIndex, NodeIndex),
    /// A walsender reads replies up to this LSN and releases what it may.
    Reply(NodeIndex, NodeIndex, u8),
    /// The leader's agent ends a walsender: leader, standby.
    Terminate(NodeIndex, NodeIndex),
}

fn name(index: NodeIndex) -> &'static str {
    NODES[index as usize]
}

impl fmt::Display for PackedSyncRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == PackedSyncRule::LEADER_ONLY {
            return f.write_str("the leader alone");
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
            Step::RuleBegin(n, rule) => write!(f, "store: {} may change to {rule} (M1)", name(n)),
            Step::RuleEnd(n) => write!(f, "store: the older rule of {} is dropped (M3)", name(n)),
            Step::Recruit(n) => write!(f, "{} promises the term, cuts its ack path and reports", name(n)),
            Step::Cut(n) => write!(f, "{} cuts its ack path", name(n)),
            Step::Die(n) => write!(f, "{} dies", name(n)),
            Step::Resign(n) => write!(f, "{} kills its server and resigns", name(n)),
            Step::Validate(n) => write!(f, "{} reads that it is elected and asks to promote", name(n)),
            Step::Promote(n) => write!(f, "{} is promoted", name(n)),
            Step::Attach(l, s) => write!(f, "{} attaches to {}", name(s), name(l)),
            Step::BeginAndElect(n, rule) => {
                write!(f, "store: the leader hands over to {}, to open under {rule}", name(n))
            }
            Step::Ask(n) => write!(f, "{} asks to be made anew", name(n)),
            Step::Standing(n, to) => write!(f, "store: {} is now {to:?}", name(n)),
            Step::Rebuild(n) => write!(f, "{} throws its directory away", name(n)),
            Step::Rebuilt(l, n) => write!(f, "{} is a copy of {}", name(n), name(l)),
            Step::Write(n) => write!(f, "{} flushes a client's write", name(n)),
            Step::SetRule(n, rule) => write!(f, "{} sets {rule} and writes the barrier (M2)", name(n)),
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
