//! Why things happen: one closed list behind every log line, metric, history
//! entry and status row, so they always agree.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::backup::BackupEvent;
use crate::fleet::step::FleetChange;
use crate::history::incident::Incident;
use crate::member::Tags;
use crate::plan::ScheduledTask;
use crate::policy::{Durability, redact};
use crate::protocol::election::{Phase, Trigger};
use crate::protocol::election_state::RebuildMethod;
use crate::protocol::sync_rule::SyncRule;
use crate::standby_cluster::StandbyEvent;
use crate::types::{Lsn, MemberId, NodeId, Position, StoreId, Term, Timeline};

/// The stored text of `MemberState::Clone` in [`Reason::MemberNow`].
pub const REBUILDING: &str = "being rebuilt";
/// The stored text of `MemberState::Catchup`.
pub const CATCHING_UP: &str = "catching up";
/// The stored text of `MemberState::Voter`.
pub const CAUGHT_UP: &str = "a voter";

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
        /// How its data directory was just rebuilt; `None` if it was not, or if that is unknown.
        #[serde(default)]
        rebuilt: Option<RebuildMethod>,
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
    /// A backup or a restore test ended, or the backup chain broke.
    Backup(Box<BackupEvent>),
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let list: Vec<String> = nodes.into_iter().map(ToString::to_string).collect();
    if list.is_empty() { "none".to_string() } else { list.join(", ") }
}

/// The synchronous standbys in PostgreSQL's notation, `ANY 1 (n2, n3)`, or `none`.
#[must_use]
pub fn sync_standbys(rule: &SyncRule) -> String {
    let list = names(rule.standbys().iter().map(|m| &m.node));
    if rule.is_leader_only() { list } else { alloc::format!("ANY {} ({list})", rule.acks()) }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resigned { leader, killed_because: Some(why), .. } => {
                write!(f, "the agent on {} killed PostgreSQL because {why}", leader.node)
            }
            Self::Resigned { leader, .. } => {
                write!(f, "PostgreSQL exited on {}", leader.node)
            }
            Self::HandedOver { .. } => f.write_str("the primary shut down as planned"),
            Self::Missed { by, silent_ms } => {
                write!(f, "the primary was unreachable from {} for {silent_ms} ms", names(by))
            }
            Self::Operator { to, accept_loss } => {
                f.write_str("requested by an operator")?;
                if let Some(to) = to {
                    write!(f, ", with target {to}")?;
                }
                if !accept_loss.is_empty() {
                    write!(f, ", accepting the loss of commits stored only on {}", names(accept_loss))?;
                }
                Ok(())
            }
            Self::Stuck { phase, waited_ms } => {
                let step = if *phase == Phase::Revoking { "election" } else { "promotion" };
                write!(f, "the previous {step} did not complete within {waited_ms} ms")
            }
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claimed { leader, durability } => {
                write!(f, "cluster created on {leader} with durability {durability}")
            }
            Self::TermBegan { trigger, old_leader: Some(old) } => term_began(f, trigger, old),
            Self::TermBegan { trigger, old_leader: None } => write!(f, "election started: {trigger}"),
            Self::Elected { leader, position, evidence, rule, planned } => {
                let how = if *planned { "as the switchover target" } else { "with the most advanced WAL" };
                let (lsn, from, sync) = (position.lsn, names(evidence), sync_standbys(rule));
                write!(f, "{leader} elected {how} ({lsn}) on reports from {from}")?;
                write!(f, "; synchronous standbys: {sync}")
            }
            Self::Opened { leader, timeline, switch_lsn } => {
                write!(f, "{leader} accepts writes on timeline {timeline} from {switch_lsn}")
            }
            Self::RuleBegan { from, to, agreed_by } => {
                let (from, to) = (sync_standbys(from), sync_standbys(to));
                write!(f, "changing synchronous standbys from {from} to {to}")?;
                if agreed_by.is_empty() { Ok(()) } else { write!(f, ", agreed by {}", names(agreed_by)) }
            }
            Self::RuleInForce { rule, lsn } => {
                write!(f, "synchronous standbys: {}, confirmed at {lsn}", sync_standbys(rule))
            }
            Self::MemberAdded(n) => write!(f, "member {n} added"),
            Self::MemberLeaving(n) => write!(f, "removal of member {n} started"),
            Self::MemberRemoved(n) => write!(f, "member {n} removed"),
            Self::MemberJoined(m) => {
                write!(f, "{} joined as a new member (incarnation {})", m.node, m.incarnation)
            }
            Self::MemberNow { member, state, rebuilt } => member_now(f, &member.node, state, *rebuilt),
            Self::ReinitAsked(n) => write!(f, "re-clone of {n} requested"),
            Self::SwitchoverAsked { to: Some(to), .. } => write!(f, "switchover to {to} requested"),
            Self::SwitchoverAsked { to: None, .. } => f.write_str("switchover requested"),
            Self::SwitchoverCancelled(why) => write!(f, "switchover canceled: {why}"),
            Self::Paused => f.write_str("automatic failover paused"),
            Self::Rds(step) => step.fmt(f),
            Self::Resumed => f.write_str("automatic failover resumed"),
            Self::SettingsChanged { what } => write!(f, "settings changed: {}", redact::differences(what)),
            Self::TagsChanged { node, tags } => write!(f, "tags of {node} changed: {tags}"),
            Self::Maintenance { node, on: true } => write!(f, "maintenance of {node} began"),
            Self::Maintenance { node, on: false } => write!(f, "maintenance of {node} ended"),
            Self::RestartAsked { nodes, leader_first } => {
                let order = if *leader_first { ", primary first" } else { "" };
                write!(f, "restart of {} requested{order}", names(nodes))
            }
            // The released `tanist restart` parses this text.
            Self::Restarted(n) => write!(f, "the server of {n} was restarted"),
            Self::RestartCancelled { nodes, why } => restart_cancelled(f, nodes, why.as_deref()),
            Self::ReloadAsked => f.write_str("configuration reload requested on all members"),
            Self::Planned(plan) => write!(f, "operation {} scheduled: {}", plan.id, plan.task),
            Self::Unplanned { plan, outcome } => unplanned(f, plan, outcome.as_deref()),
            Self::Incident(incident) => incident.fmt(f),
            Self::Backup(event) => event.fmt(f),
            Self::Standby(event) => event.fmt(f),
            Self::Invited(n) => write!(f, "one-time join token issued for {n}"),
            Self::Redeemed(n) => write!(f, "{n} used its one-time join token"),
            Self::Raised { level } => write!(f, "cluster upgraded to compatibility level {level}"),
            Self::Refounded { generation, dead } => new_store(f, *generation, dead),
            Self::Contested { own, rival } => {
                write!(f, "state stores {own} and {rival} were forced separately; an operator must keep one")
            }
            Self::MayBeLost { leader, beyond, time_ms } => may_be_lost(f, leader, *beyond, *time_ms),
        }
    }
}

fn term_began(f: &mut fmt::Formatter<'_>, trigger: &Trigger, old: &NodeId) -> fmt::Result {
    let kind = if matches!(trigger, Trigger::HandedOver { .. }) { "switchover" } else { "failover" };
    write!(f, "{kind} from {old} started: {trigger}")
}

fn member_now(
    f: &mut fmt::Formatter<'_>,
    node: &NodeId,
    state: &str,
    rebuilt: Option<RebuildMethod>,
) -> fmt::Result {
    write!(f, "{node} is now {}", if state == CAUGHT_UP { "caught up" } else { state })?;
    f.write_str(after_rebuild(rebuilt))
}

/// The end of a sentence that names the rebuild method, with a leading space; empty without a method.
#[must_use]
pub fn after_rebuild(method: Option<RebuildMethod>) -> &'static str {
    match method {
        Some(RebuildMethod::Rewind) => " after a rewind (pg_rewind)",
        Some(RebuildMethod::Clone) => " after a full copy (base backup)",
        None => "",
    }
}

fn new_store(f: &mut fmt::Formatter<'_>, generation: u64, dead: &BTreeSet<NodeId>) -> fmt::Result {
    write!(f, "new state store forced (generation {generation})")?;
    if dead.is_empty() {
        return Ok(());
    }
    write!(f, ", accepting the loss of commits stored only on {}", names(dead))
}

fn restart_cancelled(f: &mut fmt::Formatter<'_>, nodes: &[NodeId], why: Option<&str>) -> fmt::Result {
    write!(f, "restart of {} ", names(nodes))?;
    match why {
        Some(why) => write!(f, "aborted: {why}"),
        None => f.write_str("canceled"),
    }
}

fn unplanned(f: &mut fmt::Formatter<'_>, plan: &ScheduledTask, outcome: Option<&str>) -> fmt::Result {
    match outcome {
        Some(how) => write!(f, "scheduled operation: {}: {how}", plan.task),
        None => write!(f, "scheduled operation canceled: {}", plan.task),
    }
}

fn may_be_lost(f: &mut fmt::Formatter<'_>, leader: &NodeId, beyond: Lsn, time_ms: u64) -> fmt::Result {
    write!(
        f,
        "commits on {leader} after {beyond} may be lost (async durability: the replication lag plus up to {time_ms} ms of writes, or more if its host was frozen)"
    )
}

/// What is still missing before an election is safe (C-3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("primary {leader} of term {term} (synchronous standbys: {}) {what}", sync_standbys(rule))]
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
    #[display("could still acknowledge commits")]
    Blocked,
    /// What has been acknowledged.
    #[display("may have acknowledged commits beyond the known WAL positions")]
    Discovered,
    /// That the candidate has it all.
    #[display("acknowledged commits that the candidate does not have")]
    Reached,
}
