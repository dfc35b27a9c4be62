//! The events in the cluster's history. Log lines, metrics and status output all derive from [`Reason`], so
//! they always agree.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::backup::BackupEvent;
use crate::epoch::Purpose;
use crate::fleet::step::FleetChange;
use crate::history::incident::Incident;
use crate::member::Tags;
use crate::operation::{OperationKind, Outcome};
use crate::plan::ScheduledTask;
use crate::policy::token::TokenRole;
use crate::policy::{Durability, redact};
use crate::protocol::election::{Phase, Trigger};
use crate::protocol::election_state::RebuildMethod;
use crate::protocol::sync_rule::SyncRule;
use crate::standby_cluster::StandbyEvent;
use crate::types::{Lsn, MemberId, NodeId, Position, StoreId, Term, Timeline};

/// The stored text of `MemberState::Clone` in [`Reason::MemberStateChanged`].
pub const REBUILDING: &str = "being rebuilt";
/// The stored text of `MemberState::Catchup`.
pub const CATCHING_UP: &str = "catching up";
/// The stored text of `MemberState::Voter`.
pub const CAUGHT_UP: &str = "a voter";

/// What happened to the cluster, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The cluster was created.
    Claimed {
        leader: NodeId,
        durability: Durability,
    },
    TermBegan {
        trigger: Trigger,
        old_leader: Option<NodeId>,
    },
    Elected {
        leader: NodeId,
        position: Position,
        /// The members that reported in this term. A primary that had stepped down is also listed if the
        /// election needed its report.
        evidence: Vec<NodeId>,
        rule: SyncRule,
        /// Whether the election was part of a switchover.
        planned: bool,
    },
    /// The new primary accepts writes.
    Opened {
        leader: NodeId,
        timeline: Timeline,
        switch_lsn: Lsn,
    },
    /// A change of the synchronous standbys began.
    RuleBegan {
        from: SyncRule,
        to: SyncRule,
        agreed_by: BTreeSet<NodeId>,
    },
    /// A change of the synchronous standbys completed.
    RuleInForce {
        rule: SyncRule,
        lsn: Lsn,
    },
    MemberAdded(NodeId),
    MemberLeaving(NodeId),
    MemberRemoved(NodeId),
    /// A node joined or rejoined under a new member ID.
    MemberJoined(MemberId),
    /// A member's state changed.
    #[serde(rename = "member-now")]
    MemberStateChanged {
        member: MemberId,
        state: String,
        /// How the data directory was just rebuilt; `None` if it was not, or if that is unknown.
        #[serde(default)]
        rebuilt: Option<RebuildMethod>,
    },
    /// An operator requested a re-clone.
    ReinitAsked(NodeId),
    SwitchoverAsked {
        to: Option<NodeId>,
        at_ms: Option<u64>,
    },
    SwitchoverCancelled(String),
    Paused,
    Resumed,
    Rds(Box<FleetChange>),
    SettingsChanged {
        what: Vec<String>,
    },
    TagsChanged {
        node: NodeId,
        tags: Tags,
    },
    Maintenance {
        node: NodeId,
        on: bool,
    },
    RestartAsked {
        nodes: Vec<NodeId>,
        leader_first: bool,
    },
    Restarted(NodeId),
    /// A rolling restart ended early. `why` is `None` if an operator canceled it.
    RestartCancelled {
        nodes: Vec<NodeId>,
        why: Option<String>,
    },
    ReloadAsked,
    Planned(ScheduledTask),
    /// A scheduled task ran or failed. `outcome` is `None` if an operator canceled it.
    Unplanned {
        plan: ScheduledTask,
        outcome: Option<String>,
    },
    Standby(StandbyEvent),
    TokenCreated {
        name: String,
        role: TokenRole,
    },
    TokenRevoked(String),
    ClientsDisconnected {
        filter: String,
        count: u64,
    },
    /// A join token was issued.
    Invited(NodeId),
    /// A join token was used.
    Redeemed(NodeId),
    /// The compatibility level was raised.
    Raised {
        level: u32,
    },
    /// An operator forced a new store, giving up commits that only the `dead` members had.
    #[serde(rename = "refounded")]
    NewStoreForced {
        generation: u64,
        dead: BTreeSet<NodeId>,
    },
    /// Two stores were forced independently and have discovered each other.
    Contested {
        own: StoreId,
        rival: StoreId,
    },
    /// An `async` primary was replaced without knowing where its WAL ends, so commits after `beyond` may be
    /// lost.
    MayBeLost {
        leader: NodeId,
        beyond: Lsn,
        /// How long the old primary may have kept acknowledging commits after the last contact.
        time_ms: u64,
    },
    /// An outage or the loss of a standby began or ended.
    Incident(Incident),
    /// A backup or a restore test ended, or the backup chain broke.
    Backup(Box<BackupEvent>),
    /// A recorded operation started, or ended with this outcome.
    Operation(OperationKind, Option<Outcome>),
    EpochBegan(Box<Purpose>),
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
                if to.as_ref().is_some_and(|to| accept_loss.contains(to)) {
                    f.write_str(" or in damaged WAL")?;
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
            Self::RuleBegan { from, to, agreed_by } => rule_began(f, from, to, agreed_by),
            Self::RuleInForce { rule, lsn } => {
                write!(f, "synchronous standbys: {}, confirmed at {lsn}", sync_standbys(rule))
            }
            Self::MemberAdded(n) => write!(f, "member {n} added"),
            Self::MemberLeaving(n) => write!(f, "removal of member {n} started"),
            Self::MemberRemoved(n) => write!(f, "member {n} removed"),
            Self::MemberJoined(m) => {
                write!(f, "{} joined as a new member (incarnation {})", m.node, m.incarnation)
            }
            Self::MemberStateChanged { member, state, rebuilt } => {
                member_now(f, &member.node, state, *rebuilt)
            }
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
            // Do not change this text: released versions of `tanist restart` parse it.
            Self::Restarted(n) => write!(f, "the server of {n} was restarted"),
            Self::RestartCancelled { nodes, why } => restart_cancelled(f, nodes, why.as_deref()),
            Self::ReloadAsked => f.write_str("configuration reload requested on all members"),
            Self::Planned(plan) => write!(f, "operation {} scheduled: {}", plan.id, plan.task),
            Self::Unplanned { plan, outcome } => unplanned(f, plan, outcome.as_deref()),
            Self::Incident(incident) => incident.fmt(f),
            Self::Operation(kind, None) => write!(f, "{kind} started"),
            Self::Operation(kind, Some(outcome)) => write!(f, "{kind} ended: {outcome}"),
            Self::EpochBegan(purpose) => write!(f, "starting the new database of the {purpose}"),
            Self::Backup(event) => event.fmt(f),
            Self::Standby(event) => event.fmt(f),
            Self::TokenCreated { name, role } => write!(f, "API token {name} created with the role {role}"),
            Self::TokenRevoked(name) => write!(f, "API token {name} revoked"),
            Self::ClientsDisconnected { filter, count } => write!(f, "{filter}: {count} disconnected"),
            Self::Invited(n) => write!(f, "one-time join token issued for {n}"),
            Self::Redeemed(n) => write!(f, "{n} used its one-time join token"),
            Self::Raised { level } => write!(f, "cluster upgraded to compatibility level {level}"),
            Self::NewStoreForced { generation, dead } => new_store(f, *generation, dead),
            Self::Contested { own, rival } => {
                write!(f, "state stores {own} and {rival} were forced separately; an operator must keep one")
            }
            Self::MayBeLost { leader, beyond, time_ms } => may_be_lost(f, leader, *beyond, *time_ms),
        }
    }
}

fn rule_began(
    f: &mut fmt::Formatter<'_>,
    from: &SyncRule,
    to: &SyncRule,
    agreed_by: &BTreeSet<NodeId>,
) -> fmt::Result {
    let (from, to) = (sync_standbys(from), sync_standbys(to));
    write!(f, "changing synchronous standbys from {from} to {to}")?;
    if agreed_by.is_empty() { Ok(()) } else { write!(f, ", agreed by {}", names(agreed_by)) }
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

/// A sentence suffix that names the rebuild method, such as " after a rewind (pg_rewind)". Empty if there is
/// no method.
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

/// Why an election is not yet known to be safe: the members' reports do not prove the condition `what` for
/// `rule`, an active `SyncRule` of the primary `leader` in `term`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("primary {leader} of term {term} (synchronous standbys: {}) {what}", sync_standbys(rule))]
pub struct MissingEvidence {
    pub term: Term,
    pub rule: SyncRule,
    pub leader: NodeId,
    pub what: UnprovenCondition,
}

/// The part of the election safety condition that has not been proven for a synchronous replication rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum UnprovenCondition {
    /// No more commits can be acknowledged under the rule.
    #[display("could still acknowledge commits")]
    Blocked,
    /// A WAL position is known that covers every commit acknowledged under the synchronous replication rule.
    #[display("may have acknowledged commits beyond the known WAL positions")]
    Discovered,
    /// The candidate's WAL includes every commit acknowledged under the synchronous replication rule.
    #[display("acknowledged commits that the candidate does not have")]
    Reached,
}
