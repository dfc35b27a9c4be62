//! Applies the commands that create the cluster and that add, change or remove members.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec;

use super::election::push_rule;
use super::operations::current_member;
use super::trim;
use crate::command::Command;
use crate::history::reason::Reason;
use crate::member::{Addresses, Kind, Member, MemberState, Registration};
use crate::mutant::{Mutant, on};
use crate::policy::Settings;
use crate::protocol::election::{Election, Phase};
use crate::protocol::election_state::RebuildMethod;
use crate::protocol::lineage::{INITDB_TIMELINE, TIMELINE_STRIDE};
use crate::protocol::sync_rule::{ActiveRule, SyncRule};
use crate::query::manual_promotion::QUARANTINE_PREFIX;
use crate::refused::{CommandRefusal, Result};
use crate::state::{ClusterState, FIRST_LEVEL, SALVAGE_LEVEL, TRIM_LEVEL};
use crate::types::{MemberId, NodeId, Position, StoreId, Term, Timeline};

/// The maximum number of members. Removed ones are remembered while there is room.
const MEMBERS_MAX: usize = 64;

fn registered(r: &Registration) -> Member {
    let (kind, addresses, tags) = (r.kind, r.addresses.clone(), r.tags.clone());
    Member { kind, addresses, tags, ..Member::default() }
}

fn member_mut<'a>(s: &'a mut ClusterState, node: &NodeId) -> Result<&'a mut Member> {
    s.members.get_mut(node).ok_or_else(|| CommandRefusal::NoSuchNode(node.clone()))
}

/// Creates the cluster, with the sender as its first joined member.
pub(super) fn claim(
    s: &mut ClusterState,
    c: &Command,
    cluster: &str,
    settings: &Settings,
    members: &BTreeMap<NodeId, Registration>,
    store: u64,
) -> Result<()> {
    if s.exists() && !on(Mutant::SecondClaim) {
        return Err(CommandRefusal::ClusterExists(s.cluster.clone()));
    }
    settings.check().map_err(|why| CommandRefusal::BadSettings(why.to_string()))?;
    if !members.contains_key(&c.by) {
        return Err(CommandRefusal::NoSuchNode(c.by.clone()));
    }
    if members.len() > MEMBERS_MAX {
        return Err(CommandRefusal::BadSettings("a cluster can have at most 64 members".to_string()));
    }
    s.cluster = cluster.to_string();
    (s.settings, s.settings_since) = (settings.clone(), s.revision);
    (s.store, s.level) = (StoreId { generation: 1, id: store }, FIRST_LEVEL);
    s.members = members.iter().map(|(n, r)| (n.clone(), registered(r))).collect();
    if let Some(m) = s.members.get_mut(&c.by) {
        (m.incarnation, m.raft_id, m.state) = (1, 1, MemberState::Voter);
    }
    s.raft_id_next = 2;
    s.leadership.term = Term(1);
    Ok(())
}

/// Records the cluster's creation as the election of term 1. Even the first primary is promoted, so a new
/// database starts on timeline 2.
pub(super) fn elect_claimer(s: &mut ClusterState, c: &Command) -> Result<()> {
    let leader = MemberId::new(c.by.clone(), 1);
    if s.member(&leader).is_none_or(|m| m.kind != Kind::Data) {
        return Err(CommandRefusal::unfit(&c.by, "it is a witness and has no database"));
    }
    s.leadership.phase = Phase::Elected;
    s.leadership.leader = Some(leader.clone());
    s.leadership.since_ms = c.at_ms;
    s.elections = vec![Election {
        term: Term(1),
        leader: leader.clone(),
        tli: Timeline(INITDB_TIMELINE.0 + 1),
        parent_tli: INITDB_TIMELINE,
        adopts_parent: false,
        base: Position::default(),
        rule: SyncRule::leader_only(),
        opened: None,
    }];
    push_rule(s, &leader, SyncRule::leader_only());
    s.note(c, Reason::Claimed { leader: c.by.clone(), durability: s.settings.durability });
    Ok(())
}

/// Reserves the timeline of term 1. For an adopted database, one timeline ID is skipped, because a leftover
/// standby would take that ID if it were promoted manually.
pub(super) fn reserve_first_timeline(s: &mut ClusterState, adopted: Option<Timeline>) -> Result<()> {
    let beyond = || CommandRefusal::BadSettings("the database has run out of timeline IDs".to_string());
    let (parent, step) = adopted.map_or((INITDB_TIMELINE, 1), |parent| (parent, TIMELINE_STRIDE));
    let tli = parent.0.checked_add(step).filter(|_| parent.0 > 0).ok_or_else(beyond)?;
    s.tli_next = tli.checked_add(TIMELINE_STRIDE).ok_or_else(beyond)?;
    if let Some(first) = s.elections.first_mut() {
        (first.tli, first.parent_tli) = (Timeline(tli), parent);
    }
    Ok(())
}

pub(super) fn add(s: &mut ClusterState, c: &Command, node: &NodeId, r: &Registration) -> Result<()> {
    let old = s.members.get(node);
    if old.is_some_and(|m| m.state != MemberState::Removed) {
        return Err(CommandRefusal::MemberExists(node.clone()));
    }
    let incarnation = old.map(|m| m.incarnation);
    let peak = s.members_peak();
    if incarnation.is_none() && s.members.len() >= MEMBERS_MAX && !trim::removed_member(s) {
        return Err(CommandRefusal::BadSettings("a cluster can have at most 64 members".to_string()));
    }
    let mut member = registered(r);
    if let Some(fleet) = &s.rds {
        if fleet.instances.contains_key(node) {
            return Err(CommandRefusal::MemberExists(node.clone()));
        }
        member.kind = Kind::Witness;
    }
    member.incarnation = incarnation.unwrap_or(s.trimmed.incarnation);
    s.members.insert(node.clone(), member);
    if s.level >= TRIM_LEVEL {
        s.trimmed.members_peak = peak.max(s.member_count());
    }
    s.note(c, Reason::MemberAdded(node.clone()));
    Ok(())
}

pub(super) fn remove(s: &mut ClusterState, c: &Command, node: &NodeId) -> Result<()> {
    if s.is_led_by(node) {
        return Err(CommandRefusal::LeaderStays(node.clone()));
    }
    let id = s.member_id(node).ok_or_else(|| CommandRefusal::NoSuchNode(node.clone()))?;
    if s.rds.is_some() && !s.members.iter().any(|(other, m)| other != node && m.votes()) {
        return Err(CommandRefusal::NothingToDo(
            "the last observer cannot be removed; stop it instead".into(),
        ));
    }
    // A former primary whose `SyncRule` is still active is needed too: its WAL may be the only other record
    // of which commits were acknowledged.
    let in_rules = s.is_needed(&id);
    if s.members.get(node).is_some_and(|m| m.kind == Kind::Data) && s.is_alone(node) {
        let why = "the last data member cannot be removed";
        return Err(CommandRefusal::NoCandidate(why.into()));
    }
    let m = member_mut(s, node)?;
    if m.state == MemberState::Removed {
        return Err(CommandRefusal::NothingToDo("the member was already removed".into()));
    }
    if in_rules && m.leaving {
        return Err(CommandRefusal::StillInRule(id));
    }
    if in_rules {
        m.leaving = true;
        s.note(c, Reason::MemberLeaving(node.clone()));
    } else {
        (m.state, m.leaving) = (MemberState::Removed, false);
        s.note(c, Reason::MemberRemoved(node.clone()));
    }
    Ok(())
}

/// Admits a host whose state store is empty. The host has lost its election state, so it joins as a new
/// incarnation. The nonce keeps a repeated request from creating another one.
pub(super) fn join(
    s: &mut ClusterState,
    c: &Command,
    node: &NodeId,
    addresses: &Addresses,
    nonce: u64,
) -> Result<()> {
    let raft_id = s.raft_id_next;
    let m = current_member(s, node)?;
    if m.raft_id != 0 && m.nonce == nonce {
        return Err(CommandRefusal::NothingToDo("the join request was already applied".into()));
    }
    next_incarnation(m);
    (m.raft_id, m.nonce) = (raft_id, nonce);
    if !addresses.peers.is_empty() {
        m.addresses = addresses.clone();
    }
    let incarnation = m.incarnation;
    s.raft_id_next = raft_id.saturating_add(1);
    s.note(c, Reason::MemberJoined(MemberId::new(node.clone(), incarnation)));
    Ok(())
}

/// Gives the member a new identity by incrementing its incarnation number. It must then be cloned, except for
/// a witness without WAL, which becomes a voter at once.
fn next_incarnation(m: &mut Member) {
    m.incarnation = m.incarnation.saturating_add(u32::from(m.incarnation == 0 || !on(Mutant::RebornTrusted)));
    (m.reinit, m.restart) = (false, None);
    m.state = match m.kind {
        Kind::Data | Kind::WalWitness => MemberState::Clone,
        Kind::Witness => MemberState::Voter,
    };
}

pub(super) fn reincarnate(s: &mut ClusterState, c: &Command, member: &MemberId) -> Result<()> {
    let m = member_mut(s, &member.node)?;
    if m.incarnation != member.incarnation {
        return Err(CommandRefusal::StaleIncarnation(member.clone()));
    }
    if m.state != MemberState::WrittenOff {
        return Err(CommandRefusal::BadMemberState {
            member: member.clone(),
            to: "a new incarnation".into(),
        });
    }
    next_incarnation(m);
    let incarnation = m.incarnation;
    s.note(c, Reason::MemberJoined(MemberId::new(member.node.clone(), incarnation)));
    Ok(())
}

pub(super) fn set_state(
    s: &mut ClusterState,
    c: &Command,
    member: &MemberId,
    to: &MemberState,
    attached: Term,
    rebuilt: Option<RebuildMethod>,
) -> Result<()> {
    if s.member(member).is_none() {
        return Err(CommandRefusal::StaleIncarnation(member.clone()));
    }
    if s.leadership.phase != Phase::Revoking && s.leadership.leader.as_ref() == Some(member) {
        return Err(CommandRefusal::LeaderStays(member.node.clone()));
    }
    if matches!(to, MemberState::Clone) && s.must_leave_rules_to_rebuild(member, attached) {
        return Err(CommandRefusal::StillInRule(member.clone()));
    }
    // Until this term opens, a member named in an older term's active `SyncRule` must not become a voter. An
    // election would assume that the rebuilt member still has the commits acknowledged under that rule. Other
    // members are allowed to become voters, because the new primary might be waiting for them.
    let concerned =
        |r: &ActiveRule| r.term < s.leadership.term && (r.rule.names(member) || r.leader == *member);
    let early = s.leadership.phase != Phase::Open && s.rules.iter().any(concerned);
    if matches!(to, MemberState::Voter)
        && (early || s.leadership.phase == Phase::Revoking)
        && s.standby().is_none()
    {
        return Err(CommandRefusal::WrongPhase { term: s.leadership.term, phase: s.leadership.phase });
    }
    // The election may need a manually promoted member.
    let is_manual = matches!(to, MemberState::Quarantined { why } if why.starts_with(QUARANTINE_PREFIX));
    if is_manual && s.leadership.phase == Phase::Revoking && s.level >= SALVAGE_LEVEL {
        return Err(CommandRefusal::WrongPhase { term: s.leadership.term, phase: s.leadership.phase });
    }
    let m = member_mut(s, &member.node)?;
    // A plain witness has no data to rebuild, so its state never changes here.
    if !may_become(&m.state, to) || m.kind == Kind::Witness {
        return Err(CommandRefusal::BadMemberState { member: member.clone(), to: to.to_string().into() });
    }
    if matches!(to, MemberState::Catchup) {
        m.reinit = false;
    }
    m.state = to.clone();
    let state = to.to_string();
    s.note(c, Reason::MemberStateChanged { member: member.clone(), state, rebuilt });
    Ok(())
}

fn may_become(from: &MemberState, to: &MemberState) -> bool {
    use MemberState as M;
    match to {
        M::Clone => matches!(from, M::Voter | M::Catchup | M::Quarantined { .. }),
        M::Catchup => matches!(from, M::Clone | M::Voter),
        M::Voter => matches!(from, M::Catchup),
        M::Quarantined { .. } => matches!(from, M::Voter | M::Catchup | M::Clone),
        M::Registered | M::Removed | M::WrittenOff => false,
    }
}

pub(super) fn reinit(s: &mut ClusterState, c: &Command, node: &NodeId) -> Result<()> {
    if s.is_led_by(node) {
        return Err(CommandRefusal::LeaderStays(node.clone()));
    }
    let m = member_mut(s, node)?;
    if m.kind == Kind::Witness {
        return Err(CommandRefusal::NothingToDo("a witness has no database".into()));
    }
    if m.incarnation == 0 || m.state == MemberState::Removed {
        return Err(CommandRefusal::NoSuchNode(node.clone()));
    }
    m.reinit = true;
    s.note(c, Reason::ReinitAsked(node.clone()));
    Ok(())
}
