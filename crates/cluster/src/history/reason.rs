//! Why things happen: one closed list behind every log line, metric, history
//! entry and status row, so they always agree.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::fleet::step::FleetChange;
use crate::history::incident::Incident;
use crate::member::Tags;
use crate::plan::ScheduledTask;
use crate::policy::{Durability, redact};
use crate::protocol::election::Trigger;
use crate::protocol::sync_rule::SyncRule;
use crate::standby_cluster::StandbyEvent;
use crate::types::{Lsn, MemberId, NodeId, Position, StoreId, Term, Timeline};

/// What happened to the cluster, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The cluster was made.
    Claimed {
        /// By whom.
        leader: NodeId,
        /// With what promise.
        durability: Durability,
    },
    /// A term began.
    TermBegan {
        /// Why it could.
        trigger: Trigger,
        /// Who led before.
        old_leader: Option<NodeId>,
    },
    /// A leader was elected.
    Elected {
        /// Who.
        leader: NodeId,
        /// On what position.
        position: Position,
        /// On whose word: those whose reports of this term counted, and a leader
        /// that resigned where it took that.
        evidence: Vec<NodeId>,
        /// The rule it opens under.
        rule: SyncRule,
        /// In a planned switchover.
        planned: bool,
    },
    /// The leader takes writes.
    Opened {
        /// Who.
        leader: NodeId,
        /// On this timeline.
        timeline: Timeline,
        /// That began here.
        switch_lsn: Lsn,
    },
    /// A rule change began.
    RuleBegan {
        /// The rule before.
        from: SyncRule,
        /// The rule to come.
        to: SyncRule,
        /// Who agreed that those dropped are gone.
        agreed_by: BTreeSet<NodeId>,
    },
    /// A rule is in force alone.
    RuleInForce {
        /// Which.
        rule: SyncRule,
        /// Proven here.
        lsn: Lsn,
    },
    /// A node was registered.
    MemberAdded(NodeId),
    /// A node is being taken out.
    MemberLeaving(NodeId),
    /// A node was taken out.
    MemberRemoved(NodeId),
    /// A node joined with an empty disk.
    MemberJoined(MemberId),
    /// A member's standing changed.
    MemberNow {
        /// Whose.
        member: MemberId,
        /// In one word.
        state: String,
    },
    /// An operator wants a directory made anew.
    ReinitAsked(NodeId),
    /// A switchover was asked for.
    SwitchoverAsked {
        /// To whom.
        to: Option<NodeId>,
        /// When, Unix milliseconds.
        at_ms: Option<u64>,
    },
    /// A switchover was called off.
    SwitchoverCancelled(String),
    /// Automatic changes are off.
    Paused,
    /// And on again.
    Resumed,
    /// A step of a cluster over RDS.
    Rds(Box<FleetChange>),
    /// Settings changed.
    SettingsChanged {
        /// Which, and how.
        what: Vec<String>,
    },
    /// What a member may do changed.
    TagsChanged {
        /// Whose.
        node: NodeId,
        /// To what.
        tags: Tags,
    },
    /// Maintenance of a standby began or ended.
    Maintenance {
        /// Whose.
        node: NodeId,
        /// Whether it began.
        on: bool,
    },
    /// Servers are to be restarted, one after the other.
    RestartAsked {
        /// Which.
        nodes: Vec<NodeId>,
        /// The leader's first.
        leader_first: bool,
    },
    /// A server was restarted as asked.
    Restarted(NodeId),
    /// Those left are not to be restarted.
    RestartCancelled {
        /// Which.
        nodes: Vec<NodeId>,
        /// In words, if no operator did it.
        why: Option<String>,
    },
    /// Every server reads its configuration again.
    ReloadAsked,
    /// Something is to be done later.
    Planned(ScheduledTask),
    /// A plan is over.
    Unplanned {
        /// Which.
        plan: ScheduledTask,
        /// How it went; `None`: an operator called it off.
        outcome: Option<String>,
    },
    /// It began or ceased to follow another cluster.
    Standby(StandbyEvent),
    /// A one-time token was given.
    Invited(NodeId),
    /// It was shown.
    Redeemed(NodeId),
    /// Every member understands more now.
    Raised {
        /// The agreed level.
        level: u32,
    },
    /// The store was founded anew by one survivor, after the loss of its majority.
    Refounded {
        /// How often it was founded.
        generation: u64,
        /// Who was declared dead, with what only they had.
        dead: BTreeSet<NodeId>,
    },
    /// Two founded the store anew, apart from each other.
    Contested {
        /// This one.
        own: StoreId,
        /// The other one.
        rival: StoreId,
    },
    /// In async nobody knows the end of a leader that is gone (O-2).
    MayBeLost {
        /// Who acknowledged it.
        leader: NodeId,
        /// Up to here it is there.
        beyond: Lsn,
        /// It may have acknowledged so long after it was last heard, milliseconds.
        time_ms: u64,
    },
    /// An outage or the loss of a standby began or ended.
    Incident(Incident),
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let list: Vec<String> = nodes.into_iter().map(ToString::to_string).collect();
    if list.is_empty() { "nobody".to_string() } else { list.join(", ") }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resigned { leader, killed_because: Some(why), .. } => {
                write!(f, "the agent of {} killed its server because {why}", leader.node)
            }
            Self::Resigned { leader, .. } => {
                write!(f, "the server of {} has ended and its agent resigned", leader.node)
            }
            Self::HandedOver { .. } => f.write_str("it handed over as planned"),
            Self::Missed { by, silent_ms } => {
                write!(f, "the leader was silent for {silent_ms} ms, missed by {}", names(by))
            }
            Self::Operator { to, accept_loss } => {
                f.write_str("an operator asked for it")?;
                if let Some(to) = to {
                    write!(f, ", to {to}")?;
                }
                if !accept_loss.is_empty() {
                    write!(f, ", declaring {} dead with what only they had", names(accept_loss))?;
                }
                Ok(())
            }
            Self::Stuck { phase, waited_ms } => {
                write!(f, "the term stayed {phase:?} for {waited_ms} ms and could not open")
            }
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claimed { leader, durability } => {
                write!(f, "{leader} made the cluster, durability {durability}")
            }
            Self::TermBegan { trigger, old_leader: Some(old) } => {
                write!(f, "{old} is to lead no longer: {trigger}")
            }
            Self::TermBegan { trigger, old_leader: None } => write!(f, "a leader is wanted: {trigger}"),
            Self::Elected { leader, position, evidence, rule, planned } => {
                let how = if *planned { "took over as planned" } else { "elected: most WAL" };
                let (lsn, heard) = (position.lsn, names(evidence));
                write!(f, "{leader} {how} ({lsn}), heard from {heard}; commits wait for {rule}")
            }
            Self::Opened { leader, timeline, switch_lsn } => {
                write!(f, "{leader} takes writes on timeline {timeline} from {switch_lsn}")
            }
            Self::RuleBegan { from, to, agreed_by } => {
                write!(f, "commit rule changing from '{from}' to '{to}'")?;
                if agreed_by.is_empty() { Ok(()) } else { write!(f, ", agreed by {}", names(agreed_by)) }
            }
            Self::RuleInForce { rule, lsn } => write!(f, "commits wait for {rule} (proven at {lsn})"),
            Self::MemberAdded(n) => write!(f, "{n} may join"),
            Self::MemberLeaving(n) => write!(f, "{n} is being taken out"),
            Self::MemberRemoved(n) => write!(f, "{n} was taken out"),
            Self::MemberJoined(m) => {
                write!(f, "{} joined with an empty disk (life {})", m.node, m.incarnation)
            }
            Self::MemberNow { member, state } => write!(f, "{} is now {state}", member.node),
            Self::ReinitAsked(n) => write!(f, "an operator wants {n} made anew"),
            Self::SwitchoverAsked { to: Some(to), .. } => write!(f, "a switchover to {to} was asked for"),
            Self::SwitchoverAsked { to: None, .. } => f.write_str("a switchover was asked for"),
            Self::SwitchoverCancelled(why) => write!(f, "the switchover was called off: {why}"),
            Self::Paused => f.write_str("automatic failover was paused"),
            Self::Rds(step) => step.fmt(f),
            Self::Resumed => f.write_str("automatic failover was resumed"),
            Self::SettingsChanged { what } => write!(f, "settings changed: {}", redact::differences(what)),
            Self::TagsChanged { node, tags } => write!(f, "{node} is tagged {tags}"),
            Self::Maintenance { node, on: true } => write!(f, "maintenance of {node} began"),
            Self::Maintenance { node, on: false } => write!(f, "maintenance of {node} ended"),
            Self::RestartAsked { nodes, leader_first } => {
                let order = if *leader_first { ", the leader's first" } else { "" };
                write!(f, "the servers of {} are to be restarted{order}", names(nodes))
            }
            Self::Restarted(n) => write!(f, "the server of {n} was restarted"),
            Self::RestartCancelled { nodes, why } => restart_cancelled(f, nodes, why.as_deref()),
            Self::ReloadAsked => f.write_str("every server reads its configuration again"),
            Self::Planned(plan) => write!(f, "planned as number {}: {}", plan.id, plan.task),
            Self::Unplanned { plan, outcome: Some(how) } => write!(f, "due: {}: {how}", plan.task),
            Self::Unplanned { plan, outcome: None } => write!(f, "called off: {}", plan.task),
            Self::Incident(incident) => incident.fmt(f),
            Self::Standby(event) => event.fmt(f),
            Self::Invited(n) => write!(f, "{n} was given a one-time token"),
            Self::Redeemed(n) => write!(f, "{n} has shown its one-time token"),
            Self::Raised { level } => write!(f, "every member understands level {level} now"),
            Self::Refounded { generation, dead } => write!(
                f,
                "the store was founded anew (generation {generation}); declared dead, with what only they had: {}",
                names(dead)
            ),
            Self::Contested { own, rival } => {
                write!(f, "stores {own} and {rival} were founded apart: an operator has to decide")
            }
            Self::MayBeLost { leader, beyond, time_ms } => may_be_lost(f, leader, *beyond, *time_ms),
        }
    }
}

fn restart_cancelled(f: &mut fmt::Formatter<'_>, nodes: &[NodeId], why: Option<&str>) -> fmt::Result {
    write!(f, "the restart of {} was ", names(nodes))?;
    match why {
        Some(why) => write!(f, "given up: {why}"),
        None => f.write_str("called off"),
    }
}

fn may_be_lost(f: &mut fmt::Formatter<'_>, leader: &NodeId, beyond: Lsn, time_ms: u64) -> fmt::Result {
    write!(
        f,
        "what {leader} acknowledged beyond {beyond} may be lost (async: up to {time_ms} ms of writes, or more if its host stood still)"
    )
}

/// What is still missing before an election is safe (C-3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("term {term} (leader {leader}, {rule}) {what}")]
pub struct MissingEvidence {
    /// The term whose rule is not covered.
    pub term: Term,
    /// That rule.
    pub rule: SyncRule,
    /// Its leader, whose own resignation would cover it too.
    pub leader: NodeId,
    /// What is not shown yet.
    pub what: UnprovenCondition,
}

/// Which half of C-3 is not shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum UnprovenCondition {
    /// That nothing more can be acknowledged.
    #[display("could still acknowledge")]
    Blocked,
    /// What has been acknowledged.
    #[display("may have acknowledged more than is known")]
    Discovered,
    /// That the candidate has it all.
    #[display("acknowledged more than the candidate has")]
    Reached,
}
