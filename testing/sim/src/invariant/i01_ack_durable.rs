//! I1 AckDurable: every later primary has every acknowledged write (docs/internals/protocol.md, section 5).
//!
//! This is checked at each election, when a term opens, and at the end. Async commits may be lost, but not in
//! a switchover.
//!
//! Two preconditions are checked as well, to expose a bug before it happens to lose data:
//!
//! - An acknowledged commit is on the disks that an active synchronous replication rule requires.
//! - An elected member has every commit that standby replies still in flight could release on the old
//!   primary.

use cluster::command::{Change, Trigger};
use cluster::{ActiveRule, ClusterState, MemberId, Reason, Term};

use crate::base::network::HostIndex;
use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    match event {
        ObservedEvent::Acked { at, write } => check_replicated_copies(world, *at, *write),
        ObservedEvent::CommandApplied { old, command } => match &command.change {
            Change::Elect(b) | Change::BeginAndElect(b) => elected_behind(world, old, &b.leader),
            Change::RuleEnd { .. } if !world.rogue => check_copies_after_rule_change(
                world,
                world.truth.leadership.leader.as_ref().map(|l| &l.node)?,
            ),
            _ => None,
        },
        _ => None,
    }
    .or_else(|| check_primary_has_acked_writes(world, event))
}

/// Detects an acknowledged commit that is on too few disks to satisfy any active synchronous replication
/// rule.
fn check_replicated_copies(world: &World, at: HostIndex, write: u32) -> Option<String> {
    let host = &world.hosts[at];
    let (term, (count, id)) = (host.ghost.leads, world.writes[write as usize].place);
    let has = |m: &&MemberId| {
        let other = world.host_indexes.get(&m.node).map(|at| &world.hosts[*at]);
        let wal = other.filter(|h| h.promises.member.as_ref() == Some(*m)).map(|h| &h.server.wal);
        let flushed = wal.filter(|w| w.flushed >= count || w.written.is_some());
        // A disk that has since been lost counts as having had the record.
        flushed.is_some_and(|w| w.stores(count, id)) || world.observed.wiped.contains(*m)
    };
    let own = |r: &&ActiveRule| r.term == term && r.leader.node == host.name;
    let mut rules = world.truth.rules.iter().filter(own).peekable();
    // The `OneAcker` invariant covers a primary without an active `SyncRule`.
    let bound = rules.peek().is_some() && !world.observed.is_dead(&host.name, term);
    let backed = rules.any(|r| r.rule.is_acked_by(r.rule.standbys().iter().filter(has)));
    (bound && !backed).then(|| {
        format!(
            "{} acknowledges w{write} in term {term}, which too few of its standbys have on disk",
            host.name
        )
    })
}

/// Detects a synchronous replication rule that was dropped too early: a commit acknowledged under it is on
/// too few standbys to satisfy the remaining rule.
fn check_copies_after_rule_change(world: &World, leader: &cluster::NodeId) -> Option<String> {
    let at = *world.host_indexes.get(leader)?;
    let term = world.hosts[at].ghost.leads;
    let acked = world.observed.acked.iter().copied();
    let own =
        acked.filter(|w| world.writes[*w as usize].on == Some(at) && world.writes[*w as usize].term == term);
    let last = own
        .filter(|w| !world.writes[*w as usize].forfeited)
        .max_by_key(|w| world.writes[*w as usize].place.0)?;
    check_replicated_copies(world, at, last).map(|_| format!("the rule under which {leader} acknowledged w{last} is over, and too few of the one that is left have it on disk"))
}

/// Detects an elected member that lacks a commit that the old primary could still acknowledge.
fn elected_behind(world: &World, old: &ClusterState, elected: &MemberId) -> Option<String> {
    let wal = &world.hosts[*world.host_indexes.get(&elected.node)?].server.wal;
    let rules = old.rules.iter().filter(|r| !r.rule.is_leader_only());
    rules.filter_map(|r| Some((r, releasable(world, r)?))).find_map(|(r, (count, id))| {
        let kept = wal.stores(count, id) || world.observed.abandoned.contains(&id);
        (!kept && !is_given_up(world, r, count, id)).then(|| {
            format!(
                "{elected} is elected without record {count}, which {} of term {} may acknowledge as it has the replies",
                r.leader, r.term
            )
        })
    })
}

/// Whether an operator accepted the loss of this record. That is the case if at least one of the rule's
/// members (its primary and standbys) was declared dead, and none of the rest has the record.
fn is_given_up(world: &World, rule: &ActiveRule, count: usize, id: u32) -> bool {
    let mut named = rule.rule.standbys().iter().chain([&rule.leader]);
    let dead = |m: &MemberId| world.observed.is_dead(&m.node, rule.term);
    let has = |m: &MemberId| {
        let host = world.host_indexes.get(&m.node).map(|at| &world.hosts[*at]);
        host.is_some_and(|h| h.server.wal.stores(count, id))
    };
    named.clone().any(dead) && !named.any(|m| !dead(m) && has(m))
}

/// The position and ID of the last record that the rule's primary could acknowledge, given the replies that
/// its standbys have sent. Records from earlier timelines do not count, because no client waits for them.
fn releasable(world: &World, rule: &ActiveRule) -> Option<(usize, u32)> {
    let own = world.truth.elections.iter().find(|e| e.term == rule.term)?.tli;
    let replies = rule.rule.standbys().iter();
    let replies = replies.filter_map(|m| world.observed.replied.get(&(rule.term, m.clone())));
    let mut replies: Vec<_> =
        replies.filter(|(_, r)| r.timeline == own).map(|(count, r)| (*count, r.id)).collect();
    replies.sort_unstable_by(|a, b| b.cmp(a));
    replies.get(rule.rule.acks().checked_sub(1)? as usize).copied()
}

fn check_primary_has_acked_writes(world: &World, event: &ObservedEvent) -> Option<String> {
    let leader = match event {
        ObservedEvent::CommandApplied { command, .. } => match &command.change {
            Change::Elect(ballot) | Change::BeginAndElect(ballot) => &ballot.leader.node,
            Change::Opened { .. } => &command.by,
            _ => return None,
        },
        ObservedEvent::Ended => &world.truth.leadership.leader.as_ref()?.node,
        _ => return None,
    };
    let at = *world.host_indexes.get(leader)?;
    let lost = world.observed.acked.iter().copied().find(|w| is_lost(world, at, *w))?;
    let w = &world.writes[lost as usize];
    Some(format!(
        "w{lost}, acknowledged by {} in term {}, is not on {leader}, which leads term {}",
        w.on.map_or("?", |on| world.hosts[on].name.as_str()),
        w.term,
        world.truth.leadership.term,
    ))
}

fn is_lost(world: &World, at: HostIndex, write: u32) -> bool {
    let w = &world.writes[write as usize];
    let (count, id) = w.place;
    let kept = world.hosts[at].server.wal.stores(count, id);
    let given_up =
        w.forfeited || world.observed.abandoned.contains(&id) || (w.leased && may_lose(world, w.term));
    !kept && !given_up
}

/// Whether a later term began without a switchover, which allows the loss of async commits.
fn may_lose(world: &World, acked_in: Term) -> bool {
    let began = world.truth.history.iter().rev().filter(|e| e.term > acked_in);
    let mut triggers = began.filter_map(|e| match &e.reason {
        Reason::TermBegan { trigger, .. } => Some(trigger),
        _ => None,
    });
    triggers.any(|t| !matches!(t, Trigger::HandedOver { .. }))
}
