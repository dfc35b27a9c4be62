//! Applies `RuleBegin` and `RuleEnd`, which change the synchronous standbys within a term.

use alloc::collections::BTreeSet;

use super::election::{check_term, may_be_leader_only, push_rule};
use crate::command::Command;
use crate::history::reason::Reason;
use crate::member::Member;
use crate::mutant::{Mutant, on};
use crate::policy::Durability;
use crate::protocol::election::Phase;
use crate::protocol::sync_rule::SyncRule;
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;
use crate::types::{Lsn, MemberId, NodeId, Term};

pub(super) fn begin(
    s: &mut ClusterState,
    c: &Command,
    term: Term,
    from_rule_number: u64,
    rule: &SyncRule,
    agreed_by: &BTreeSet<NodeId>,
) -> Result<()> {
    let leader = check_leads(s, c, term)?;
    if s.current_term_rules().count() != 1 {
        return Err(bad(rule, "another change of the synchronous standbys is in progress"));
    }
    let Some((from, mode)) =
        s.current_term_rules().find(|r| r.rule_number == from_rule_number).map(|r| (r.rule.clone(), r.mode))
    else {
        return Err(CommandRefusal::WrongRule(from_rule_number));
    };
    // Refuse an unchanged `SyncRule`, unless it has no standbys and the durability mode has changed.
    // Elections use the mode that is stored with the rule.
    if from == *rule && (mode == s.settings.durability || !rule.is_leader_only()) {
        return Err(CommandRefusal::NothingToDo("these standbys are already synchronous".into()));
    }
    if !from.is_elementary_to(rule) {
        return Err(bad(rule, "one step must only weaken or only strengthen the requirement"));
    }
    check_members(s, &leader, &from, rule)?;
    check_agreed(s, &leader, &from, rule, agreed_by)?;
    push_rule(s, &leader, rule.clone());
    s.note(c, Reason::RuleBegan { from, to: rule.clone(), agreed_by: agreed_by.clone() });
    Ok(())
}

fn bad(rule: &SyncRule, why: &'static str) -> CommandRefusal {
    CommandRefusal::BadRule { rule: rule.clone(), why: why.into() }
}

fn check_leads(s: &ClusterState, c: &Command, term: Term) -> Result<MemberId> {
    check_term(s, term)?;
    if s.leadership.phase == Phase::Revoking {
        return Err(CommandRefusal::WrongPhase { term, phase: s.leadership.phase });
    }
    match &s.leadership.leader {
        Some(leader) if leader.node == c.by && s.member(leader).is_some() => Ok(leader.clone()),
        Some(_) | None => Err(CommandRefusal::NotLeader(term)),
    }
}

/// Checks that added synchronous standbys have caught up, and that the list is empty only if the durability
/// mode allows it.
fn check_members(s: &ClusterState, leader: &MemberId, from: &SyncRule, rule: &SyncRule) -> Result<()> {
    if rule.names(leader) {
        return Err(bad(rule, "the primary cannot be its own synchronous standby"));
    }
    if rule.is_leader_only() && from != rule && !may_be_leader_only(s, leader) {
        return Err(bad(rule, "durability 'quorum' requires a synchronous standby"));
    }
    let voter = |m: &MemberId| s.member(m).is_some_and(|m| m.is_wal_voter() || m.may_stand_in());
    if rule.standbys().difference(from.standbys()).all(voter) {
        Ok(())
    } else {
        Err(bad(rule, "an added member stores no WAL or has not caught up"))
    }
}

/// An isolated primary must not drop its standbys instead of stepping down. Removing a standby or lowering
/// `acks` therefore needs another agent's confirmation, unless the cluster state itself justifies the change.
fn check_agreed(
    s: &ClusterState,
    leader: &MemberId,
    from: &SyncRule,
    rule: &SyncRule,
    agreed_by: &BTreeSet<NodeId>,
) -> Result<()> {
    let over = |id: &MemberId| {
        let gone = s.member(id).is_none_or(|m| m.reinit || !m.is_wal_voter());
        gone || !s.zone_allows(&leader.node, &id.node)
    };
    let left = from.standbys().iter().filter(|m| !over(m)).count();
    let acks_min = from.acks().min(s.settings.acks) as usize;
    if on(Mutant::AloneShrinks) {
        return Ok(());
    }
    let enough = rule.acks() as usize >= acks_min.min(left);
    let mut dropped = from.standbys().difference(rule.standbys());
    let another =
        agreed_by.iter().any(|n| *n != leader.node && s.members.get(n).is_some_and(Member::has_membership));
    if another || s.settings.durability == Durability::Async || (enough && dropped.all(over)) {
        Ok(())
    } else {
        Err(bad(rule, "no other agent confirms that a standby is unreachable"))
    }
}

pub(super) fn end(
    s: &mut ClusterState,
    c: &Command,
    term: Term,
    keep: u64,
    drop: u64,
    lsn: Lsn,
) -> Result<()> {
    check_leads(s, c, term)?;
    let own = |rule_number: u64| s.current_term_rules().any(|r| r.rule_number == rule_number);
    if keep == drop || !own(drop) {
        return Err(CommandRefusal::WrongRule(drop));
    }
    let Some(kept) = s.current_term_rules().find(|r| r.rule_number == keep).map(|r| r.rule.clone()) else {
        return Err(CommandRefusal::WrongRule(keep));
    };
    if keep < drop && !on(Mutant::EndBackwards) {
        return Err(bad(&kept, "the change cannot be rolled back, because PostgreSQL may have applied it"));
    }
    s.rules.retain(|r| r.rule_number != drop);
    s.note(c, Reason::RuleInForce { rule: kept, lsn });
    Ok(())
}
