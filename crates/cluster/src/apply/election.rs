//! Applies the commands of a term change: `BeginTerm`, `Fetched`, `Elect` and `Opened`.

use super::eligibility::check_eligible;
use super::{trigger, trim};
use crate::command::{Change, Command};
use crate::history::reason::{MissingEvidence, Reason, UnprovenCondition};
use crate::member::MemberState;
use crate::mutant::{Mutant, on};
use crate::policy::Durability;
use crate::protocol::ballot::{Ballot, Evidence};
use crate::protocol::election::{Election, Opening, Phase, Trigger};
use crate::protocol::lineage::TIMELINE_STRIDE;
use crate::protocol::sync_rule::{ActiveRule, SyncRule};
use crate::query::recruited::{
    fetcher_beyond, is_valid, primary_with_unknown_wal_end, recruited, relied_upon,
};
use crate::refused::{CommandRefusal, Result};
use crate::state::{ClusterState, SALVAGE_LEVEL};
use crate::types::{Lsn, MemberId, NodeId, Term};

pub(super) fn begin(s: &mut ClusterState, c: &Command, term: Term, trigger: &Trigger) -> Result<()> {
    if term != s.leadership.term.next() {
        return Err(CommandRefusal::WrongTerm { asked: term, current: s.leadership.term });
    }
    if !matches!(trigger, Trigger::HandedOver { .. }) {
        s.release_manually_promoted();
    }
    if let Trigger::Operator { to: Some(node), .. } = trigger {
        cancel_removal(s, node);
    }
    trigger::check(s, trigger)?;
    let old_leader = s.leadership.leader.as_ref().map(|m| m.node.clone());
    s.leadership.term = term;
    s.leadership.phase = Phase::Revoking;
    s.leadership.coordinator = Some(c.by.clone());
    s.leadership.since_ms = c.at_ms;
    s.leadership.fetched.clear();
    if !on(Mutant::PreferredStays) {
        s.leadership.preferred = None;
    }
    s.leadership.asked =
        matches!(trigger, Trigger::Operator { .. }) || (s.leadership.asked && on(Mutant::AskedStays));
    if let Trigger::Operator { to, accept_loss } = trigger {
        s.leadership.preferred = to.clone();
        trigger::accept_loss(s, to.as_ref(), accept_loss);
    }
    s.note(c, Reason::TermBegan { trigger: trigger.clone(), old_leader });
    Ok(())
}

/// Keeps the member that an operator names during an election. Only a primary can complete a removal, so the cluster
/// would otherwise stay down if no other member can be promoted.
fn cancel_removal(s: &mut ClusterState, node: &NodeId) {
    if s.leadership.phase == Phase::Revoking
        && s.level >= SALVAGE_LEVEL
        && let Some(member) = s.members.get_mut(node)
    {
        member.leaving = false;
    }
}

pub(super) fn check_term(s: &ClusterState, asked: Term) -> Result<()> {
    if asked == s.leadership.term {
        Ok(())
    } else {
        Err(CommandRefusal::WrongTerm { asked, current: s.leadership.term })
    }
}

pub(super) fn begin_and_elect(s: &mut ClusterState, c: &Command, ballot: &Ballot) -> Result<()> {
    if s.leadership.phase != Phase::Open || s.leadership.target.is_none() {
        return Err(CommandRefusal::NoSwitchover);
    }
    let resigned = |e: &&Evidence| s.leadership.leader.as_ref() == Some(&e.member);
    let Some(old) = ballot.evidence.iter().find(resigned) else {
        return Err(CommandRefusal::NoTrigger("the primary has not shut down for the switchover".into()));
    };
    let trigger = Trigger::HandedOver { leader: old.member.clone(), term: old.resigned };
    let named = s.leadership.target.as_ref().and_then(|t| t.to.clone());
    begin(s, c, ballot.term, &trigger)?;
    s.leadership.preferred = named;
    elect(s, c, ballot, true)
}

fn check_electing(s: &ClusterState, term: Term) -> Result<()> {
    check_term(s, term)?;
    if s.leadership.phase != Phase::Revoking {
        return Err(CommandRefusal::WrongPhase { term, phase: s.leadership.phase });
    }
    Ok(())
}

pub(super) fn fetched(s: &mut ClusterState, term: Term, node: &NodeId, to: Option<Lsn>) -> Result<()> {
    check_electing(s, term)?;
    match to {
        Some(_) if !s.members.contains_key(node) => return Err(CommandRefusal::NoSuchNode(node.clone())),
        Some(to) => s.leadership.fetched.insert(node.clone(), to),
        None => s.leadership.fetched.remove(node),
    };
    Ok(())
}

pub(super) fn elect(s: &mut ClusterState, c: &Command, b: &Ballot, planned: bool) -> Result<()> {
    check_electing(s, b.term)?;
    let own = b.evidence.iter().find(|e| e.member == b.leader && is_valid(s, b.term, e));
    let adopts_parent = own.is_some_and(|e| s.manual_promotion(&e.lineage).is_some());
    let next = own.map_or(s.tli_next, |e| s.timeline_after(&e.lineage).0);
    if b.tli.0 != next {
        return Err(CommandRefusal::WrongTimeline { asked: b.tli.0, next });
    }
    if !planned {
        check_pause(s, &b.leader)?;
    }
    let base = check_candidate(s, b)?;
    if fetcher_beyond(s, base.lsn, &b.evidence).is_some() {
        return Err(CommandRefusal::unfit(&b.leader.node, "another member is installing newer WAL"));
    }
    check_opening_rule(s, &b.leader, &b.rule)?;
    let rule = b.rule.clone();
    // The history entry lists the members whose reports the election needed. For a switchover, it also lists
    // the old primary.
    let mut evidence = relied_upon(s, b.term, base, &b.evidence);
    let old =
        s.leadership.leader.as_ref().map(|l| l.node.clone()).filter(|n| planned && !evidence.contains(n));
    evidence.extend(old);
    let unknown_end = primary_with_unknown_wal_end(s, b.term, &b.evidence).filter(|old| *old != b.leader);
    if on(Mutant::OldRuleDropped) {
        s.rules.clear();
    }
    record_election(
        s,
        c,
        Election {
            term: b.term,
            leader: b.leader.clone(),
            tli: b.tli,
            parent_tli: b.parent_tli,
            adopts_parent,
            base,
            rule: rule.clone(),
            opened: None,
        },
    );
    let leader = b.leader.node.clone();
    s.note(c, Reason::Elected { leader, position: base, evidence, rule, planned });
    if let Some(old) = unknown_end {
        let time_ms = s.settings.timing.async_lease_ms.saturating_add(s.settings.timing.kill_ms);
        s.note(c, Reason::MayBeLost { leader: old.node, beyond: base.lsn, time_ms });
    }
    Ok(())
}

/// Enters phase `Elected`: activates the election's rule, and reserves its timeline.
pub(super) fn record_election(s: &mut ClusterState, c: &Command, election: Election) {
    push_rule(s, &election.leader, election.rule.clone());
    s.tli_next = election.tli.0.saturating_add(TIMELINE_STRIDE);
    s.leadership.phase = Phase::Elected;
    s.leadership.fetched.clear();
    s.leadership.leader = Some(election.leader.clone());
    s.leadership.since_ms = c.at_ms;
    s.elections.push(election);
}

/// While failover is paused, only the previous primary can be elected, unless an operator began this term.
fn check_pause(s: &ClusterState, candidate: &MemberId) -> Result<()> {
    let again = s.leadership.leader.as_ref().is_none_or(|l| l == candidate);
    if s.leadership.paused && !s.leadership.asked && !again {
        let why = "automatic failover is paused, so only the previous primary can be elected";
        return Err(CommandRefusal::unfit(&candidate.node, why));
    }
    Ok(())
}

/// Returns the candidate's position if the candidate is eligible and has every acknowledged commit.
fn check_candidate(s: &ClusterState, b: &Ballot) -> Result<crate::types::Position> {
    let node = &b.leader.node;
    if s.member(&b.leader).is_none() {
        return Err(CommandRefusal::StaleIncarnation(b.leader.clone()));
    }
    check_eligible(s, node, s.leadership.preferred.as_ref() == Some(node))?;
    let needed = recruited(s, b.term, &b.evidence).map_err(CommandRefusal::NotRecruited)?;
    let own = b.evidence.iter().find(|e| e.member == b.leader && is_valid(s, b.term, e));
    let Some(Evidence { position: Some(base), lineage, .. }) = own else {
        return Err(CommandRefusal::unfit(node, "it has not reported its WAL position in this term"));
    };
    if lineage.timeline != b.parent_tli {
        return Err(CommandRefusal::unfit(node, "it is on another timeline"));
    }
    if *base < needed && !on(Mutant::CandidateBehind) {
        let rule = s.rules.last().map_or_else(SyncRule::leader_only, |r| r.rule.clone());
        let what = UnprovenCondition::Reached;
        let missing = MissingEvidence { term: needed.term, rule, leader: node.clone(), what };
        return Err(CommandRefusal::NotRecruited(missing));
    }
    Ok(*base)
}

/// Checks a term's initial synchronous standbys. All must be usable, and the list may be empty only if the
/// durability mode allows that.
pub(super) fn check_opening_rule(s: &ClusterState, leader: &MemberId, rule: &SyncRule) -> Result<()> {
    let bad = |why: &'static str| Err(CommandRefusal::BadRule { rule: rule.clone(), why: why.into() });
    if rule.names(leader) {
        return bad("the primary cannot be its own synchronous standby");
    }
    if rule.is_leader_only() {
        return if may_be_leader_only(s, leader) || on(Mutant::QuorumAlone) {
            Ok(())
        } else {
            bad("durability 'quorum' requires a synchronous standby")
        };
    }
    if s.settings.durability == Durability::Async {
        return bad("durability 'async' does not use synchronous standbys");
    }
    let may_wait_for = |state: &MemberState| {
        state.may_acknowledge()
            || (s.level >= SALVAGE_LEVEL && matches!(state, MemberState::Quarantined { .. }))
    };
    let usable = |m: &MemberId| s.member(m).is_some_and(|m| m.kind.keeps_wal() && may_wait_for(&m.state));
    if rule.standbys().iter().all(usable) {
        Ok(())
    } else {
        bad("a listed member stores no WAL or is not eligible to acknowledge commits")
    }
}

/// Whether the primary may commit without waiting for a standby. `quorum` allows that only until the first
/// standby is added, or when no other data member remains.
pub(super) fn may_be_leader_only(s: &ClusterState, leader: &MemberId) -> bool {
    s.settings.durability != Durability::Quorum || s.never_waited_for_standbys() || s.is_alone(&leader.node)
}

/// Adds an active `SyncRule` for the current term, with a number that is never reused.
pub(super) fn push_rule(s: &mut ClusterState, leader: &MemberId, rule: SyncRule) {
    s.last_rule_number = s.last_rule_number.saturating_add(1);
    let (term, rule_number, mode) = (s.leadership.term, s.last_rule_number, s.settings.durability);
    s.rules.push(ActiveRule { term, leader: leader.clone(), rule_number, rule, mode });
}

pub(super) fn opened(s: &mut ClusterState, c: &Command) -> Result<()> {
    let Change::Opened { term, sysid, timeline, switch_lsn, next_xid, rule_number } = &c.change else {
        return Err(CommandRefusal::NothingToDo("the command does not open a term".into()));
    };
    check_term(s, *term)?;
    if s.leadership.phase != Phase::Elected {
        return Err(CommandRefusal::WrongPhase { term: s.leadership.term, phase: s.leadership.phase });
    }
    // If the elected member has since rejoined with a new disk, it must not open the term.
    if !s.leadership.leader.as_ref().is_some_and(|l| l.node == c.by && s.member(l).is_some()) {
        return Err(CommandRefusal::NotLeader(*term));
    }
    if !s.current_term_rules().any(|r| r.rule_number == *rule_number) {
        return Err(CommandRefusal::WrongRule(*rule_number));
    }
    if s.sysid != 0 && s.sysid != *sysid {
        return Err(CommandRefusal::unfit(&c.by, "its database has a different system identifier"));
    }
    let Some(e) = s.elections.last_mut().filter(|e| e.term == *term) else {
        return Err(CommandRefusal::NotLeader(*term));
    };
    if e.tli != *timeline {
        return Err(CommandRefusal::WrongTimeline { asked: timeline.0, next: e.tli.0 });
    }
    if !e.admits_switch(*switch_lsn) {
        let why = "its timeline begins before the WAL position at which it was elected";
        return Err(CommandRefusal::unfit(&c.by, why));
    }
    e.opened = Some(Opening { switch_lsn: *switch_lsn, next_xid: *next_xid });
    s.sysid = *sysid;
    open(s, c);
    trim::elections(s);
    s.note(c, Reason::Opened { leader: c.by.clone(), timeline: *timeline, switch_lsn: *switch_lsn });
    Ok(())
}

/// Marks the term as open for writes, and drops the synchronous replication rules of older terms. Those of
/// this term stay, because PostgreSQL may still acknowledge commits under any of them.
fn open(s: &mut ClusterState, c: &Command) {
    let term = s.leadership.term;
    s.rules.retain(|r| r.term == term);
    s.leadership.phase = Phase::Open;
    s.leadership.target = None;
    s.leadership.preferred = None;
    s.leadership.asked = false;
    s.leadership.written_off.clear();
    s.leadership.gives_up_damaged_wal = false;
    s.leadership.since_ms = c.at_ms;
    let leader = s.leadership.leader.clone();
    if let Some(m) = leader.and_then(|l| s.members.get_mut(&l.node)) {
        m.state = MemberState::Voter;
        m.reinit = false;
    }
}
