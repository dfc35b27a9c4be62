//! Applies the steps of a major upgrade or a restore in place, and begins the epoch.
//!
//! The old term stays open, with a resigned primary, until the epoch begins. The rules of that term stay active too,
//! so rolling back needs nothing but an ordinary election.

mod revert;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};

use super::election::{check_opening_rule, check_term, record_election};
use super::eligibility::check_eligible;
use super::operation_record::check_conflicts;
use super::operations::withdraw_restart_for_slots;
use crate::command::{Change, Command};
use crate::epoch::{Cutover, CutoverChange, CutoverPlan, CutoverUpdate, Epoch, Purpose, ShutdownPoint};
use crate::history::reason::Reason;
use crate::member::{Member, MemberState};
use crate::mutant::{Mutant, on};
use crate::operation::{CutoverStep, Operation, OperationChange, OperationKind, Outcome, Step};
use crate::policy::Durability;
use crate::protocol::election::{Election, Phase, Trigger};
use crate::protocol::lineage::TIMELINE_STRIDE;
use crate::protocol::sync_rule::SyncRule;
use crate::refused::{CommandRefusal, Result};
use crate::state::{ClusterState, Leadership};
use crate::types::{MemberId, NodeId, Position, Term, Timeline};

/// Refuses changes that would interfere with a cutover, or that a member of an earlier epoch has sent.
pub(super) fn admit(s: &ClusterState, change: &Change) -> Result<()> {
    if let Change::SetMemberState { state: MemberState::Catchup | MemberState::Voter, attached, .. } = change
        && s.epoch().is_some_and(|epoch| *attached < epoch.term)
    {
        return Err(CommandRefusal::WrongTerm { asked: *attached, current: s.leadership.term });
    }
    let Some(cutover) = &s.cutover else { return Ok(()) };
    let interferes = match change {
        // The new version was checked against the current settings only.
        Change::SetSettings { .. } => cutover.plan.purpose.is_upgrade(),
        Change::Switchover { .. } => s.is_cutting_over(),
        _ => false,
    };
    if interferes { Err(CommandRefusal::OperationRunning(cutover.plan.purpose.kind())) } else { Ok(()) }
}

/// Follows a change of the term or phase, whichever command caused it.
pub(super) fn follow_leadership(s: &mut ClusterState, c: &Command, before: Term) {
    if s.leadership.term != before && s.is_cutting_over() && !on(Mutant::CutoverOutlivesTerm) {
        s.roll_back_cutover(c.at_ms, &c.by, "the primary failed, or a failover was requested");
    }
    if s.leadership.phase == Phase::Open && s.is_starting_epoch() {
        advance(s, CutoverStep::Finish);
        super::backup::follow_epoch(s, s.epoch().is_some_and(|epoch| epoch.plan.purpose.is_upgrade()));
    }
}

pub(super) fn change(s: &mut ClusterState, c: &Command, change: &CutoverChange) -> Result<()> {
    let (id, update) = match change {
        CutoverChange::Start { term, plan } => return start(s, c, *term, plan),
        CutoverChange::Update { id, update } => (*id, update),
    };
    let operation = s.cutover_operation().filter(|operation| operation.id == id).ok_or_else(step_ended)?;
    let step = operation.cutover_step().ok_or_else(step_ended)?;
    let began = operation.step_revision;
    match (update, step) {
        (CutoverUpdate::Restored(copy), CutoverStep::Prepare) => {
            s.cutover_operation_mut().ok_or_else(step_ended)?.restored = Some(copy.clone());
        }
        (CutoverUpdate::Confirmed, CutoverStep::Prepare) => {
            s.cutover_operation_mut().ok_or_else(step_ended)?.needs_confirmation = false;
        }
        (CutoverUpdate::Prepared { member, base }, CutoverStep::Prepare) if !operation.needs_confirmation => {
            if mark_ready(s, member, base.as_ref())? {
                advance(s, CutoverStep::Stop);
            }
        }
        (CutoverUpdate::Stopped { term, at }, CutoverStep::Stop) => stopped(s, c, *term, at)?,
        (CutoverUpdate::Staged { member, base }, CutoverStep::Stage) => {
            if mark_ready(s, member, base.as_ref())? || (on(Mutant::EpochUnstaged) && base.is_some()) {
                match next_epoch(s, c) {
                    Ok((epoch, rule)) => begin_epoch(s, c, epoch, rule),
                    Err(why) => s.roll_back_cutover(c.at_ms, &c.by, &why.to_string()),
                }
            }
        }
        (CutoverUpdate::RollBack { why }, CutoverStep::Prepare | CutoverStep::Stop | CutoverStep::Stage) => {
            s.roll_back_cutover(c.at_ms, &c.by, why);
        }
        (CutoverUpdate::Finished { problem }, CutoverStep::Finish) => {
            s.end_cutover(c.at_ms, &c.by, Outcome::Completed, problem.clone());
        }
        (CutoverUpdate::Revert { step_revision, update }, _) if *step_revision == began => {
            revert::update(s, c, step, update)?;
        }
        _ => return Err(step_ended()),
    }
    Ok(())
}

/// Handles the commands that all operations share, of which a cutover accepts only `Cancel`.
pub(super) fn cancel(
    s: &mut ClusterState,
    c: &Command,
    kind: OperationKind,
    change: &OperationChange,
) -> Result<()> {
    let running = s.running_operation(kind).filter(|_| *change == OperationChange::Cancel);
    let (outcome, problem) = match running.and_then(Operation::cutover_step).ok_or_else(step_ended)? {
        CutoverStep::Start | CutoverStep::Revert => return Err(CommandRefusal::CannotCancel(kind)),
        CutoverStep::Finish => (Outcome::Completed, Some("the final maintenance tasks were canceled".into())),
        _ => (Outcome::Canceled, None),
    };
    s.end_cutover(c.at_ms, &c.by, outcome, problem);
    Ok(())
}

fn step_ended() -> CommandRefusal {
    CommandRefusal::NothingToDo("that step of the operation has ended".into())
}

fn check_open(s: &ClusterState, term: Term) -> Result<()> {
    check_term(s, term)?;
    if s.leadership.phase != Phase::Open {
        return Err(CommandRefusal::WrongPhase { term, phase: s.leadership.phase });
    }
    if s.leadership.target.is_some() { Err(CommandRefusal::SwitchoverPlanned) } else { Ok(()) }
}

fn check_participants(s: &ClusterState, plan: &CutoverPlan) -> Result<()> {
    plan.participants().try_for_each(|member| {
        s.member(member).ok_or_else(|| CommandRefusal::StaleIncarnation(member.clone()))?;
        check_eligible(s, &member.node, true)
    })?;
    // The other members' data stops counting, and only a restored database is also in the backup repository.
    let copies = s.members.values().filter(|m| m.is_data_voter() && m.tags.delay_s == 0).count();
    let required = (acks_in_force(s) as usize).min(copies.saturating_sub(1));
    if plan.purpose.is_upgrade() && plan.partners.len() < required {
        let why = "too few standbys are streaming to keep the required copies of the upgraded database";
        return Err(CommandRefusal::NoCandidate(why.into()));
    }
    Ok(())
}

/// The most acknowledgments that an active rule requires. The newest rule can be weaker, because a primary that is
/// shutting down sees its standbys disconnect.
fn acks_in_force(s: &ClusterState) -> u32 {
    s.rules.iter().map(|active| active.rule.acks()).max().unwrap_or(0)
}

fn start(s: &mut ClusterState, c: &Command, term: Term, plan: &CutoverPlan) -> Result<()> {
    if let Some(follows) = &s.follows {
        return Err(CommandRefusal::Follows(follows.source.cluster.clone()));
    }
    let (kind, id) = (plan.purpose.kind(), s.revision);
    withdraw_restart_for_slots(s);
    check_conflicts(s, kind)?;
    check_open(s, term)?;
    if s.leadership.leader.as_ref() != Some(&plan.source) || plan.partners.contains(&plan.source) {
        return Err(CommandRefusal::NotLeader(term));
    }
    check_participants(s, plan)?;
    // A cancellation leaves the term open, so the term alone does not identify a delayed duplicate.
    let started = Reason::Operation(kind, None);
    if s.history.iter().any(|e| (e.term, e.at_ms, &e.by) == (term, c.at_ms, &c.by) && e.reason == started) {
        return Err(CommandRefusal::NothingToDo("the request was already applied".into()));
    }
    let (timeline, ready) = (Timeline(s.tli_next), BTreeSet::new());
    if !plan.purpose.is_upgrade() {
        s.tli_next = s.tli_next.saturating_add(TIMELINE_STRIDE);
    }
    s.cutover =
        Some(Box::new(Cutover { id, plan: plan.clone(), timeline, ready, base: None, previous: None }));
    let needs_confirmation = matches!(&plan.purpose, Purpose::Restore(restore) if restore.pause);
    s.operations.insert(kind, Operation { needs_confirmation, ..Operation::new(kind, id, c.by.clone()) });
    s.note(c, started);
    Ok(())
}

/// Records that `member` has completed the current step, and returns whether all participants have.
fn mark_ready(s: &mut ClusterState, member: &MemberId, base: Option<&ShutdownPoint>) -> Result<bool> {
    let cutover =
        s.cutover.as_mut().filter(|cutover| cutover.plan.includes(member)).ok_or_else(step_ended)?;
    if !cutover.ready.insert(member.clone()) {
        return Err(step_ended());
    }
    if *member == cutover.plan.source && cutover.base.is_none() {
        cutover.base = base.cloned();
    }
    Ok(cutover.plan.participants().all(|member| cutover.ready.contains(member)))
}

fn stopped(s: &mut ClusterState, c: &Command, term: Term, at: &ShutdownPoint) -> Result<()> {
    check_open(s, term)?;
    let primary = s.election().filter(|e| e.leader.node == c.by && e.tli == at.lineage.timeline);
    let primary = primary.ok_or(CommandRefusal::NotLeader(term))?.leader.clone();
    let cutover = s.cutover.as_mut().ok_or_else(step_ended)?;
    // Only the primary is known to have every commit, and `pg_upgrade` refuses the directory of a standby.
    if cutover.plan.purpose.is_upgrade() && cutover.plan.source != primary {
        return Err(CommandRefusal::NotLeader(term));
    }
    cutover.previous = Some(at.clone());
    advance(s, CutoverStep::Stage);
    Ok(())
}

fn advance(s: &mut ClusterState, step: CutoverStep) {
    let revision = s.revision;
    if let Some(operation) = s.cutover_operation_mut() {
        operation.advance(Step::Cutover(step), revision);
    }
    if let Some(cutover) = &mut s.cutover {
        cutover.ready.clear();
    }
}

/// The epoch that the cutover would begin now, with its first synchronous standbys.
fn next_epoch(s: &ClusterState, c: &Command) -> Result<(Epoch, SyncRule)> {
    let Some(Cutover { id, plan, timeline, base: Some(base), previous: Some(previous), .. }) =
        s.cutover.as_deref().cloned()
    else {
        return Err(step_ended());
    };
    check_participants(s, &plan)?;
    // Directories of earlier epochs are recognized by their system identifier or by their timeline history.
    let is_distinct = if plan.purpose.is_upgrade() {
        base.sysid != s.sysid
    } else {
        base.sysid == s.sysid && base.lineage.timeline == timeline
    };
    if !is_distinct {
        let why = "its new data directory has the wrong system identifier or timeline";
        return Err(CommandRefusal::unfit(&plan.source.node, why));
    }
    let rule = first_rule(s, &plan)?;
    check_opening_rule(s, &plan.source, &rule)?;
    let (term, at_ms) = (s.leadership.term.next(), c.at_ms);
    Ok((Epoch { id, term, at_ms, plan, base, previous, retracted: None }, rule))
}

/// A rule that requires no fewer acknowledgments than before. If the partners are too few, it also names the
/// members of the last rule, and the term opens only when enough of them have been rebuilt.
fn first_rule(s: &ClusterState, plan: &CutoverPlan) -> Result<SyncRule> {
    let last = s.newest_rule().ok_or_else(step_ended)?;
    let counts = |member: &&MemberId| {
        let is_able = |m: &Member| m.is_wal_voter() || m.may_stand_in();
        **member != plan.source
            && s.member(member).is_some_and(is_able)
            && s.zone_allows(&plan.source.node, &member.node)
    };
    let mut standbys: BTreeSet<MemberId> = plan.partners.iter().filter(counts).cloned().collect();
    let available = u32::try_from(standbys.len()).unwrap_or(u32::MAX);
    let acks = acks_in_force(s).max(s.settings.acks.min(available));
    let acks = if on(Mutant::EpochWeakensRule) { acks.min(1) } else { acks };
    if acks == 0 || s.settings.durability == Durability::Async {
        return Ok(SyncRule::leader_only());
    }
    if available < acks {
        standbys.extend(s.needed().filter(counts).cloned());
    }
    SyncRule::new(standbys, acks)
        .map_err(|why| CommandRefusal::BadRule { rule: last.rule.clone(), why: why.to_string().into() })
}

/// Elects the source in a new term. The old rules are dropped: their primary has resigned, and the new database has
/// either all of their commits or those that the operator chose to keep.
fn begin_epoch(s: &mut ClusterState, c: &Command, epoch: Epoch, rule: SyncRule) {
    let (term, leader) = (epoch.term, epoch.plan.source.clone());
    for (node, member) in &mut s.members {
        let has_staged = epoch.plan.participants().any(|participant| participant.node == *node);
        if member.kind.keeps_wal()
            && member.state.may_acknowledge()
            && !has_staged
            && !on(Mutant::EpochKeepsVoters)
        {
            member.state = MemberState::Clone;
        }
    }
    let next = Leadership {
        term,
        coordinator: Some(c.by.clone()),
        paused: s.leadership.paused,
        ..Leadership::default()
    };
    if let Leadership { term, leader: Some(leader), .. } = core::mem::replace(&mut s.leadership, next) {
        let old_leader = Some(leader.node.clone());
        s.note(c, Reason::TermBegan { trigger: Trigger::HandedOver { leader, term }, old_leader });
    }
    let (tli, parent_tli) = (Timeline(s.tli_next), epoch.base.lineage.timeline);
    let base = Position::new(Term(0), epoch.base.end);
    s.rules.clear();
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
    s.sysid = epoch.base.sysid;
    s.note(c, Reason::EpochBegan(Box::new(epoch.plan.purpose.clone())));
    let evidence = epoch.plan.participants().map(|member| member.node.clone()).collect();
    s.note(c, Reason::Elected { leader: leader.node, position: base, evidence, rule, planned: true });
    s.epochs.push(epoch);
    super::trim::restores(s);
    s.cutover = None;
    advance(s, CutoverStep::Start);
}

impl ClusterState {
    /// Does nothing once the epoch has begun.
    pub(super) fn roll_back_cutover(&mut self, at_ms: u64, by: &NodeId, why: &str) {
        if self.cutover.is_some() {
            self.end_cutover(at_ms, by, Outcome::RolledBack, Some(why.into()));
        }
    }

    fn end_cutover(&mut self, at_ms: u64, by: &NodeId, outcome: Outcome, problem: Option<String>) {
        self.cutover = None;
        let Some(operation) = self.cutover_operation_mut() else { return };
        operation.outcome = Some(outcome);
        if let Some(problem) = problem {
            operation.set_error(&problem);
        }
        let reason = Reason::Operation(operation.kind, Some(outcome));
        self.record(at_ms, by, reason);
    }

    fn cutover_operation_mut(&mut self) -> Option<&mut Operation> {
        let kind = self.cutover_operation()?.kind;
        self.operations.get_mut(&kind)
    }
}
