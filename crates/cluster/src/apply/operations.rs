//! Applies routine operations: tags, maintenance, restarts, reloads and the compatibility level.
//!
//! Tags and maintenance must leave as many synchronous standbys as the durability settings require.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::operation_record::check_conflicts;
use super::plans;
use crate::command::Command;
use crate::history::incident::Incident;
use crate::history::reason::Reason;
use crate::member::{Kind, Member, MemberState, Tags};
use crate::operation::OperationKind;
use crate::plan::{ScheduledTask, Task};
use crate::policy::Durability;
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;
use crate::types::{MemberId, NodeId, StoreId, StoreRelation};

/// Longest delay of a delayed replica, in seconds: `recovery_min_apply_delay` is an `int` of milliseconds.
pub const DELAY_MAX_S: u32 = 24 * 86_400;
const ZONE_BYTES_MAX: usize = 40;

pub(super) fn current_member<'a>(s: &'a mut ClusterState, node: &NodeId) -> Result<&'a mut Member> {
    let found = s.members.get_mut(node).filter(|m| m.state != MemberState::Removed);
    found.ok_or_else(|| CommandRefusal::NoSuchNode(node.clone()))
}

/// In `quorum` mode, refuses if fewer than `acks` standbys could acknowledge commits without `node`.
fn check_quorum_without(s: &ClusterState, node: &NodeId) -> Result<()> {
    let (left, acks) = (s.left_without(node), s.settings.acks);
    let counts = s.members.get(node).is_some_and(Member::is_wal_voter);
    if counts && s.settings.durability == Durability::Quorum && left < acks as usize {
        return Err(CommandRefusal::RuleBroken { node: node.clone(), left, acks });
    }
    Ok(())
}

pub(super) fn set_tags(s: &mut ClusterState, c: &Command, node: &NodeId, tags: &Tags) -> Result<()> {
    check_tags(s, node, tags)?;
    let old = current_member(s, node)?.tags.clone();
    if old == *tags {
        return Err(CommandRefusal::NothingToDo("the member already has these tags".into()));
    }
    if s.is_led_by(node) && (tags.no_vote || tags.delay_s > 0 || tags.upstream.is_some()) {
        return Err(CommandRefusal::LeaderStays(node.clone()));
    }
    if !s.is_led_by(node) && !tags.acknowledges() {
        check_quorum_without(s, node)?;
    }
    let zoned = has_zones(s);
    current_member(s, node)?.tags = tags.clone();
    let leads = |m: &Member| m.kind == Kind::Data && m.has_membership() && m.tags.leads();
    if old.leads() && !tags.leads() && s.rds.is_none() && !s.members.values().any(leads) {
        let why = "no member would remain eligible for promotion".into();
        return Err(CommandRefusal::BadTags { node: node.clone(), why });
    }
    if zoned && !has_zones(s) {
        let why = "across_zones is set, and no standby would remain outside the primary's zone".into();
        return Err(CommandRefusal::BadTags { node: node.clone(), why });
    }
    s.note(c, Reason::TagsChanged { node: node.clone(), tags: tags.clone() });
    Ok(())
}

/// False if `across_zones` requires a standby outside the primary's zone and there is none.
pub(super) fn has_zones(s: &ClusterState) -> bool {
    let strict = s.settings.durability == Durability::Quorum && s.settings.across_zones;
    !strict || s.leadership.leader.as_ref().is_none_or(|l| s.has_other_zone(&l.node))
}

fn check_tags(s: &ClusterState, node: &NodeId, tags: &Tags) -> Result<()> {
    let bad = |why: &'static str| Err(CommandRefusal::BadTags { node: node.clone(), why: why.into() });
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if tags.zone.len() > ZONE_BYTES_MAX || !tags.zone.chars().all(plain) {
        return bad("a zone name must consist of at most 40 letters, digits, dashes, dots and underscores");
    }
    if tags.delay_s > DELAY_MAX_S {
        return bad("the replay delay must not exceed 24 days");
    }
    if tags.moving_to.len() > s.members.len() {
        return bad("the target site lists more members than the cluster has");
    }
    // Follow the chain of upstreams. It must end at the primary without returning to this member.
    let mut next = tags.upstream.as_ref();
    for _ in 0..=s.members.len() {
        let Some(up) = next else { return Ok(()) };
        let Some(m) = s.members.get(up).filter(|m| m.kind == Kind::Data) else {
            return bad("its upstream is not a data member");
        };
        if up == node {
            return bad("it would stream from itself");
        }
        next = m.tags.upstream.as_ref();
    }
    bad("its upstreams form a cycle")
}

pub(super) fn maintain(s: &mut ClusterState, c: &Command, node: &NodeId, on: bool) -> Result<()> {
    if current_member(s, node)?.maintenance == on {
        // A request to put the primary under maintenance waits as a scheduled task until a switchover
        // completes. Ending maintenance cancels that task.
        let begins = Task::Maintain { node: node.clone(), on: true };
        if let Some(id) = s.plans.iter().find(|p| !on && p.task == begins).map(|p| p.id) {
            return plans::unplan(s, c, id, None);
        }
        let why = if on {
            "the member is already under maintenance"
        } else {
            "the member is not under maintenance"
        };
        return Err(CommandRefusal::NothingToDo(why.into()));
    }
    if on && s.is_led_by(node) {
        return Err(CommandRefusal::LeaderStays(node.clone()));
    }
    if on {
        check_quorum_without(s, node)?;
    }
    current_member(s, node)?.maintenance = on;
    if !on {
        let task = |on| Task::Maintain { node: node.clone(), on };
        plans::cancel_scheduled_end(s, &task(true), &task(false));
    }
    s.note(c, Reason::Maintenance { node: node.clone(), on });
    Ok(())
}

pub(super) fn restart(
    s: &mut ClusterState,
    c: &Command,
    servers: &BTreeMap<NodeId, u32>,
    leader_first: bool,
    anyway: bool,
) -> Result<()> {
    withdraw_restart_for_slots(s);
    check_conflicts(s, OperationKind::Restart)?;
    if servers.is_empty() {
        return Err(CommandRefusal::NothingToDo("no member was specified".into()));
    }
    for (node, pid) in servers {
        let m = current_member(s, node)?;
        if m.kind != Kind::Data {
            return Err(CommandRefusal::NothingToDo("a witness does not run PostgreSQL".into()));
        }
        m.restart = Some(*pid);
    }
    (s.restart_leader_first, s.restart_anyway) = (leader_first, anyway);
    s.note(c, Reason::RestartAsked { nodes: servers.keys().cloned().collect(), leader_first });
    Ok(())
}

pub(super) fn restart_for_slots(s: &mut ClusterState, c: &Command, node: &NodeId, pid: u32) -> Result<()> {
    if s.next_restart().is_some() {
        return Err(CommandRefusal::OperationRunning(OperationKind::Restart));
    }
    if s.is_led_by(node) {
        return Err(CommandRefusal::LeaderStays(node.clone()));
    }
    restart(s, c, &[(node.clone(), pid)].into(), false, false)?;
    s.restart_yields = true;
    Ok(())
}

/// Cancels a restart that no operator requested. The primary requests another if the standby still needs it.
pub(super) fn withdraw_restart_for_slots(s: &mut ClusterState) {
    if core::mem::take(&mut s.restart_yields) {
        s.members.values_mut().for_each(|member| member.restart = None);
    }
}

pub(super) fn restarted(s: &mut ClusterState, c: &Command, member: &MemberId) -> Result<()> {
    if s.member(member).is_none() {
        return Err(CommandRefusal::StaleIncarnation(member.clone()));
    }
    if current_member(s, &member.node)?.restart.take().is_none() {
        return Err(CommandRefusal::NothingToDo("no restart of this member was requested".into()));
    }
    s.note(c, Reason::Restarted(member.node.clone()));
    Ok(())
}

pub(super) fn cancel_restart(s: &mut ClusterState, c: &Command, why: Option<&str>) -> Result<()> {
    let asked = s.members.iter_mut().filter_map(|(n, m)| m.restart.take().map(|_| n.clone()));
    let nodes: Vec<NodeId> = asked.collect();
    if nodes.is_empty() {
        // No restart is in progress, so cancel the scheduled ones.
        let restart = |p: &&ScheduledTask| matches!(p.task, Task::Restart { .. });
        let planned: Vec<u64> = s.plans.iter().filter(restart).map(|p| p.id).collect();
        if planned.is_empty() {
            return Err(CommandRefusal::NothingToDo("no restart is in progress or scheduled".into()));
        }
        return planned.into_iter().try_for_each(|id| plans::unplan(s, c, id, None));
    }
    s.note(c, Reason::RestartCancelled { nodes, why: why.map(ToString::to_string) });
    Ok(())
}

pub(super) fn reload(s: &mut ClusterState, c: &Command) -> Result<()> {
    s.reloads = s.reloads.saturating_add(1);
    s.note(c, Reason::ReloadAsked);
    Ok(())
}

/// Records a conflicting store. All later commands are refused until an operator forces a new store.
pub(super) fn contest(s: &mut ClusterState, c: &Command, rival: StoreId) -> Result<()> {
    if s.store.relation_to(rival) != StoreRelation::Rival {
        return Err(CommandRefusal::NothingToDo("the two state stores do not conflict".into()));
    }
    s.contested = Some(rival);
    s.note(c, Reason::Contested { own: s.store, rival });
    Ok(())
}

/// Raises the compatibility level, which never falls. An agent that is too old for the new level still
/// applies this command, because all members must compute the same state. It then stops participating.
pub(super) fn raise(s: &mut ClusterState, c: &Command, level: u32) -> Result<()> {
    if level <= s.level {
        return Err(CommandRefusal::NothingToDo(
            "the cluster has already reached that compatibility level".into(),
        ));
    }
    s.level = level;
    s.note(c, Reason::Raised { level });
    Ok(())
}

/// Adds an incident to the history only once, even if several agents report it or the command is repeated.
pub(super) fn record(s: &mut ClusterState, c: &Command, incident: &Incident) -> Result<()> {
    if s.has_recorded(incident) {
        return Err(CommandRefusal::NothingToDo("the event is already in the history".into()));
    }
    s.note(c, Reason::Incident(incident.clone()));
    Ok(())
}
