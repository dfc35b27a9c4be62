//! I14 Progress: the cluster recovers within a few terms after the faults end (docs/internals/protocol.md,
//! section 5). Scenarios check the time limits themselves.
//!
//! Unnecessary actions are violations too: an automatic failover while paused or while another agent reaches
//! the primary, dropping a standby without a second member's agreement, and suspecting the primary right
//! after the agent itself was stalled.

use std::collections::BTreeSet;

use cluster::command::{Change, Member, Trigger};
use cluster::{ClusterState, Command, Durability, MemberId, NodeId};

use crate::state::history::ObservedEvent;
use crate::world::World;

/// The most terms that may begin after all faults have ended.
pub const TERMS_TO_HEAL_MAX: u64 = 8;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    match event {
        ObservedEvent::CommandApplied { old, command } if !world.rogue => {
            check_unnecessary_change(world, old, command)
        }
        ObservedEvent::ReportSent { at, suspects: true } => {
            let host = &world.hosts[*at];
            let late = host.clock.local(world.now) < host.ghost.late_until;
            late.then(|| format!("{} suspects the primary right after its own stall", host.name))
        }
        ObservedEvent::Ended => check_terms_after_healing(world),
        _ => None,
    }
}

fn check_terms_after_healing(world: &World) -> Option<String> {
    let begun = world.truth.leadership.term.0.saturating_sub(world.observed.terms_at_heal?);
    (begun > TERMS_TO_HEAL_MAX).then(|| format!("{begun} terms began after all faults were over"))
}

fn check_unnecessary_change(world: &World, old: &ClusterState, command: &Command) -> Option<String> {
    match &command.change {
        Change::BeginTerm { trigger: Trigger::Missed { by, .. }, term } => {
            if old.leadership.paused {
                return Some(format!("term {term} began automatically in a paused cluster"));
            }
            heard(world, old, &command.by, by)
                .map(|n| format!("term {term} began, and {n} had just reported contact with the primary"))
        }
        Change::RuleBegin { rule, agreed_by, .. } => {
            let from = &old.newest_rule()?.rule;
            // No other member has to confirm dropping a synchronous standby because of a re-clone, tags,
            // maintenance or zones.
            let counts = |m: &MemberId| old.zone_allows(&command.by, &m.node);
            let over =
                |m: &MemberId| old.member(m).is_none_or(|r| r.reinit || !r.is_wal_voter()) || !counts(m);
            let mut dropped = from.standbys().difference(rule.standbys()).filter(|m| !over(m));
            let another = agreed_by.iter().any(|n| *n != command.by);
            let quorum = old.settings.durability != Durability::Async;
            let first = dropped.next().filter(|_| quorum)?;
            (!another).then(|| format!("{first} is dropped without a second member's agreement"))
        }
        _ => None,
    }
}

/// A voting member that reported contact with the primary after the proposer of the new term began to suspect that
/// primary.
fn heard(world: &World, old: &ClusterState, proposer: &NodeId, by: &BTreeSet<NodeId>) -> Option<NodeId> {
    let leader = &old.leadership.leader.as_ref()?.node;
    let host = &world.hosts[*world.host_indexes.get(proposer)?];
    let now = host.clock.local(world.now);
    let view = host.agent.controller.view(now, 0);
    let suspicion_ms = old.settings.timing.suspicion_ms;
    let says = |node: &NodeId, heard: &failover::PeerReport| {
        let votes = old.members.get(node).is_some_and(Member::votes);
        let asked = !host.ghost.asked.is_empty();
        let before = host.ghost.asked.iter().all(|(since, until)| heard.at >= *since && heard.at < *until);
        let hears = heard.report.hears.get(leader).is_some_and(|age| *age < suspicion_ms);
        let suspects = heard.report.suspects.is_some_and(|m| m.term == old.leadership.term);
        votes && asked && before && hears && !suspects && node != leader && !by.contains(node)
    };
    view.peers.iter().find(|(n, h)| says(n, h)).map(|(n, _)| n.clone())
}
