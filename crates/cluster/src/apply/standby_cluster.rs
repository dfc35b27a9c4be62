//! Applies the demotion of a cluster to a standby cluster, and its promotion.
//!
//! A standby cluster stays in phase `Revoking`, with no primary and no rule. Only `TakeOver` elects a
//! primary, and only after an operator's `Promote`, so the cluster never becomes writable by itself.

use alloc::boxed::Box;
use alloc::vec;

use super::election::{check_opening_rule, check_term, record_election};
use super::eligibility::check_eligible;
use super::operation_record::check_conflicts;
use crate::apply::new_store::TIMELINE_GAP;
use crate::command::{Change, Command, StandbyChange};
use crate::history::reason::Reason;
use crate::member::MemberState;
use crate::operation::OperationKind;
use crate::protocol::ballot::Evidence;
use crate::protocol::election::{Election, Phase};
use crate::protocol::sync_rule::SyncRule;
use crate::refused::{CommandRefusal, Result};
use crate::standby_cluster::{
    Follows, FormerSource, OTHER_SITE_LEVEL, Promoted, PromotionOrder, Source, StandbyEvent, StandbyPhase,
    WalPoint,
};
use crate::state::{ClusterState, Leadership};
use crate::types::{Position, Term, Timeline};

/// In a standby cluster, refuses changes that would elect a primary or that need one.
pub(super) fn admit(s: &ClusterState, change: &Change) -> Result<()> {
    let Some(follows) = &s.follows else { return Ok(()) };
    let planned = matches!(change, Change::Switchover { .. } | Change::Plan { .. });
    let elects = matches!(change, Change::BeginTerm { .. } | Change::Elect(_) | Change::BeginAndElect(_));
    if planned || (elects && follows.stage != StandbyPhase::Demoting) {
        return Err(CommandRefusal::Follows(follows.source.cluster.clone()));
    }
    Ok(())
}

pub(super) fn step(s: &mut ClusterState, c: &Command, step: &StandbyChange) -> Result<()> {
    match step {
        StandbyChange::Begin { claim, source } => begin(s, c, claim, source),
        StandbyChange::Follow { term, source, rewinds_below, abandons_own } => {
            check_term(s, *term)?;
            follow(s, c, source, *rewinds_below, *abandons_own)
        }
        StandbyChange::Demoted(leader) => demoted(s, c, leader),
        StandbyChange::Promote { term, order } => {
            check_term(s, *term)?;
            check_conflicts(s, OperationKind::SitePromotion)?;
            promote(s, c, *order)
        }
        StandbyChange::TakeOver { leader, rule } => take_over(s, c, leader, rule),
        StandbyChange::Yield { term, to } => {
            check_term(s, *term)?;
            yield_to(s, c, to)
        }
        StandbyChange::Links(roles) => {
            if s.follows.is_some() || s.links == *roles {
                return Err(CommandRefusal::NothingToDo("there is no change of links to record".into()));
            }
            s.links.clone_from(roles);
            Ok(())
        }
    }
}

/// Begins a new term for the next stage, so that members' election replies from one stage do not count in
/// another.
fn next_term(s: &mut ClusterState, c: &Command) {
    let (term, paused, coordinator) = (s.leadership.term.next(), s.leadership.paused, Some(c.by.clone()));
    s.leadership = Leadership { term, paused, coordinator, since_ms: c.at_ms, ..Leadership::default() };
    s.rules.clear();
}

fn following(source: Source, last_write: Option<WalPoint>) -> Box<Follows> {
    let stage = StandbyPhase::Following;
    Box::new(Follows { source, stage, last_write, rewinds_below: Timeline(0), abandons_own: false })
}

fn begin(s: &mut ClusterState, c: &Command, claim: &Change, source: &Source) -> Result<()> {
    if !matches!(claim, Change::Claim { .. }) {
        return Err(CommandRefusal::NothingToDo("the command does not create a cluster".into()));
    }
    s.change(&Command { at_ms: c.at_ms, by: c.by.clone(), change: claim.clone() })?;
    s.elections.clear();
    s.sysid = source.sysid;
    if let Some(founder) = s.members.get_mut(&c.by) {
        founder.state = MemberState::Clone;
    }
    s.follows = Some(following(source.clone(), None));
    follow(s, c, source, Timeline(0), false)
}

fn follow(
    s: &mut ClusterState,
    c: &Command,
    source: &Source,
    rewinds_below: Timeline,
    abandons_own: bool,
) -> Result<()> {
    if source.sysid != s.sysid || source.sysid == 0 {
        return Err(CommandRefusal::OtherDatabase { ours: s.sysid, theirs: source.sysid });
    }
    check_conflicts(s, OperationKind::SiteDemotion)?;
    let (stage, last_write, rewinds_below) = match s.standby() {
        Some(before) => (StandbyPhase::Following, before.last_write, rewinds_below.max(before.rewinds_below)),
        None => (StandbyPhase::Demoting, None, rewinds_below),
    };
    let abandons_own = abandons_own || s.standby().is_some_and(|before| before.abandons_own);
    if stage == StandbyPhase::Following {
        next_term(s, c);
    }
    s.follows =
        Some(Box::new(Follows { source: source.clone(), stage, last_write, rewinds_below, abandons_own }));
    s.former_source = None;
    s.links.clear();
    s.note(c, Reason::Standby(StandbyEvent::Follows(source.cluster.clone())));
    Ok(())
}

/// Completes a demotion to a standby cluster. The synchronous replication rules can be dropped: the primary
/// of an open term has every acknowledged commit, and acknowledges no more after stepping down.
fn demoted(s: &mut ClusterState, c: &Command, leader: &Evidence) -> Result<()> {
    let term = s.leadership.term;
    if !s.is_demoting() || s.leadership.phase != Phase::Open {
        return Err(CommandRefusal::WrongPhase { term, phase: s.leadership.phase });
    }
    let resigned = s.leadership.leader.as_ref() == Some(&leader.member) && leader.resigned >= term;
    let end =
        leader.position.filter(|p| resigned && p.term == term).ok_or(CommandRefusal::NotLeader(term))?;
    if let Some(follows) = &mut s.follows {
        follows.stage = StandbyPhase::Following;
        follows.last_write = Some(WalPoint { timeline: leader.lineage.timeline, lsn: end.lsn });
    }
    s.members.values_mut().for_each(|m| m.restart = None);
    next_term(s, c);
    s.note(c, Reason::Standby(StandbyEvent::Demoted(end.lsn)));
    Ok(())
}

/// Demotes the cluster before its elected member is promoted. As in `demoted`, the rules can be dropped: the election
/// has shown that its base includes every acknowledged commit, and that no more can be acknowledged.
fn yield_to(s: &mut ClusterState, c: &Command, cluster: &str) -> Result<()> {
    let (term, phase) = (s.leadership.term, s.leadership.phase);
    let election = s.election().filter(|_| phase == Phase::Elected && s.follows.is_none());
    let election = election.ok_or(CommandRefusal::WrongPhase { term, phase })?;
    if election.leader.node != c.by {
        return Err(CommandRefusal::NotLeader(term));
    }
    let last_write = Some(WalPoint { timeline: election.parent_tli, lsn: election.base.lsn });
    let source = Source { cluster: cluster.into(), sysid: s.sysid, ..Source::default() };
    s.follows = Some(following(source, last_write));
    s.former_source = None;
    s.links.clear();
    s.members.values_mut().for_each(|m| m.restart = None);
    next_term(s, c);
    s.note(c, Reason::Standby(StandbyEvent::Yielded(cluster.into())));
    Ok(())
}

fn promote(s: &mut ClusterState, c: &Command, order: PromotionOrder) -> Result<()> {
    let follows = s.follows.as_mut().filter(|f| f.stage != StandbyPhase::Demoting);
    follows.ok_or(CommandRefusal::NothingToDo("this cluster is not a standby cluster".into()))?.stage =
        StandbyPhase::Promoting(order);
    next_term(s, c);
    s.note(c, Reason::Standby(StandbyEvent::Asked));
    Ok(())
}

fn take_over(s: &mut ClusterState, c: &Command, reported: &Evidence, rule: &SyncRule) -> Result<()> {
    let (term, leader, parent_tli) = (s.leadership.term, &reported.member, reported.lineage.timeline);
    let reopens = s.standby().is_some_and(|f| f.reopens(parent_tli));
    let Some(Follows { source, stage: StandbyPhase::Promoting(order), .. }) = s.follows.take().map(|f| *f)
    else {
        return Err(CommandRefusal::NoTrigger("no promotion was requested".into()));
    };
    check_term(s, reported.promise)?;
    s.member(leader).ok_or_else(|| CommandRefusal::StaleIncarnation(leader.clone()))?;
    check_eligible(s, &leader.node, false)?;
    check_opening_rule(s, leader, rule)?;
    let enough = |lsn: &_| order.least <= WalPoint { timeline: parent_tli, lsn: *lsn };
    let Some(lsn) = reported.position.map(|p| p.lsn).filter(enough) else {
        let why = "its WAL ends before the position that was confirmed for the promotion";
        return Err(CommandRefusal::unfit(&leader.node, why));
    };
    // A cluster that undoes its own demotion continues its own sequence of timeline IDs, in steps of two. The
    // IDs in between are reserved for the other cluster.
    let tli = if reopens { Timeline(s.tli_next) } else { timeline_after(parent_tli, s.tli_next) };
    let base = Position::new(Term(0), lsn);
    let (rule, node) = (rule.clone(), leader.node.clone());
    record_election(
        s,
        c,
        Election {
            term,
            leader: leader.clone(),
            tli,
            parent_tli,
            adopts_parent: false,
            base,
            rule: rule.clone(),
            opened: None,
        },
    );
    if s.level >= OTHER_SITE_LEVEL && source.has_address() {
        s.former_source = Some(Box::new(FormerSource { source: source.clone(), promoted_ms: c.at_ms }));
    }
    let how = Promoted { term, source: source.cluster, shared: order.fork.unwrap_or(lsn), end: order.end };
    s.promoted = Some(Box::new(how.clone()));
    s.note(c, Reason::Standby(StandbyEvent::Promoted(how)));
    let evidence = vec![node.clone()];
    s.note(c, Reason::Elected { evidence, leader: node, position: base, rule, planned: false });
    Ok(())
}

/// The timeline ID for a promoted standby cluster. Each election in the source cluster advances the source's
/// timeline ID by two, so an odd offset avoids collisions. `TIMELINE_GAP` keeps the new ID higher than the
/// source's in case the source returns.
fn timeline_after(parent: Timeline, tli_next: u32) -> Timeline {
    Timeline(parent.0.saturating_add(tli_next.saturating_sub(parent.0).max(TIMELINE_GAP) | 1))
}
