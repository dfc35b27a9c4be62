//! Decides on the primary which standbys are synchronous, and changes that set safely.
//!
//! Every change has three steps: add the new rule to the cluster state, apply it to PostgreSQL and verify it,
//! then drop the old rule. A standby is added only while it streams with little lag. Removing an unresponsive
//! one needs another agent's confirmation.

use alloc::collections::BTreeSet;

use cluster::command::{Change, Member, MemberState};
use cluster::mutant::{Mutant, on};
use cluster::report::{Report, ServerState, StandbyProgress};
use cluster::state::Phase;
use cluster::{Action, ActiveRule, Durability, Lsn, MemberId, NodeId, SyncRule};

use crate::lease;
use crate::replication::isolation;
use crate::state::{KEEP_UP_MS, SyncProof, View, bytes_in};

/// A standby with less lag can become synchronous, however slowly it advances.
const GROW_LAG_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A standby that has not replied for this long does not become synchronous.
const GROW_REPLY_AGE_MS_MAX: u64 = 2_000;

/// The primary's next step in changing the synchronous standbys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncRuleStep {
    /// Apply a `SyncRule`, and verify that every walsender uses it.
    Prove(Action),
    /// Propose a command to the store.
    Ask(Change),
    /// Wait for read leases under the old rule to expire.
    Wait,
}

/// The next step, if any. Call this only on a promoted primary.
#[must_use]
pub fn step(view: &View<'_>) -> Option<SyncRuleStep> {
    let newest = view.state.newest_rule()?;
    let older = view.state.current_term_rules().find(|r| r.rule_number != newest.rule_number);
    let proven = is_proven(view, newest) || (on(Mutant::NotReasserted) && view.phase() == Phase::Open);
    match older {
        Some(older) => Some(finish(view, older, newest)),
        None if !proven => {
            // If too few synchronous standbys reply, change the `SyncRule` instead of waiting for them.
            let out = if view.can_be_satisfied(&newest.rule) { None } else { begin(view, newest) };
            Some(out.unwrap_or_else(|| SyncRuleStep::Prove(reassert(view, newest))))
        }
        None => begin(view, newest),
    }
}

fn is_proven(view: &View<'_>, rule: &ActiveRule) -> bool {
    view.me.proof.is_some_and(|p| p.term == rule.term && p.rule_number == rule.rule_number)
}

/// Applies the current `SyncRule` again, because a restarted agent does not know which rule the walsenders
/// use.
fn reassert(view: &View<'_>, rule: &ActiveRule) -> Action {
    Action::ChangeRule {
        term: view.term(),
        from: rule.rule.clone(),
        to: rule.rule.clone(),
        rule_number: rule.rule_number,
    }
}

/// Applies the new `SyncRule`, then drops the old one once its read leases have expired. A change is never
/// rolled back: a `RuleEnd` in transit could drop the old rule after it was reapplied, and elections would
/// then ignore a rule that is in effect.
fn finish(view: &View<'_>, older: &ActiveRule, newest: &ActiveRule) -> SyncRuleStep {
    let unproven = on(Mutant::EndUnproven).then_some(SyncProof {
        term: newest.term,
        rule_number: newest.rule_number,
        lsn: Lsn::ZERO,
    });
    let proof = view.me.proof.filter(|p| p.term == newest.term && p.rule_number == newest.rule_number);
    if let Some(proof) = proof.or(unproven) {
        if !lease::may_drop_before(view, newest.rule_number) {
            return SyncRuleStep::Wait;
        }
        let (keep, drop, lsn) = (newest.rule_number, older.rule_number, proof.lsn);
        return SyncRuleStep::Ask(Change::RuleEnd { term: view.term(), keep, drop, lsn });
    }
    let (from, to) = (older.rule.clone(), newest.rule.clone());
    SyncRuleStep::Prove(Action::ChangeRule { term: view.term(), from, to, rule_number: newest.rule_number })
}

/// Whether a change is stuck because the new rule cannot be satisfied, as when n3 fails while n2 is being removed,
/// and a new term would let commits resume.
///
/// It would if the old rule or the desired one can be satisfied, or if a standby waits for the change before it is
/// rebuilt.
pub(crate) fn change_is_stuck(view: &View<'_>) -> bool {
    if on(Mutant::NowhereForever) || !view.i_lead() || view.me.leading.is_none() {
        return false;
    }
    let Some(newest) = view.state.newest_rule().filter(|r| !is_proven(view, r)) else { return false };
    let Some(older) = view.state.current_term_rules().find(|r| r.rule_number != newest.rule_number) else {
        return false;
    };
    if view.can_be_satisfied(&newest.rule) || !election_can_succeed(view) {
        return false;
    }
    let wants_out = |id: &MemberId| view.fresh(id, view.timing().suspicion_ms).is_some_and(|r| r.wants_out);
    view.can_be_satisfied(&older.rule)
        || view.can_be_satisfied(&wanted(view, &newest.rule).0)
        || older.rule.standbys().iter().any(wants_out)
}

/// Whether a member could be elected without the failed standbys if this primary resigned. Its own report accounts
/// only for the rules of its own terms, and a paused cluster elects no other member.
fn election_can_succeed(view: &View<'_>) -> bool {
    if view.state.rules.iter().any(|r| r.leader.node != view.me.node) {
        return false;
    }
    let is_available =
        |id: &MemberId| id.node == view.me.node || (!view.state.leadership.paused && view.replies(id));
    view.data_voters().any(|(id, member)| member.leads() && !member.leaving && is_available(&id))
}

/// Whether the new primary cannot become writable with its synchronous standbys, but a new term could use
/// another member.
///
/// A member qualifies if it is waiting to leave a `SyncRule`. A streaming member also qualifies if it was
/// just rebuilt, or if no synchronous standby has caught up.
pub(crate) fn opening_is_stuck(view: &View<'_>) -> bool {
    let Some(newest) = view.state.newest_rule().filter(|r| !is_proven(view, r)) else { return false };
    let primary = view.server().is_some_and(|s| s.state == ServerState::Primary);
    let elected = view.phase() == Phase::Elected && view.i_lead() && primary && view.me.leading.is_some();
    let counts = |m: &MemberId| view.state.member(m).is_some_and(Member::is_data_voter);
    let hopeless = !newest.rule.standbys().iter().any(counts);
    let there = |(node, member): (&NodeId, &Member)| {
        let id = MemberId::new(node.clone(), member.incarnation);
        let report = view.fresh(&id, view.timing().suspicion_ms);
        let streams = |r: &Report| r.server.as_ref().is_some_and(|s| s.streaming == Some(view.term()));
        let rebuilt = is_rebuilt_spare(member);
        let spare = |r: &Report| (hopeless || rebuilt) && streams(r) && !newest.rule.names(&id);
        *node != view.me.node && member.kind.keeps_wal() && report.is_some_and(|r| r.wants_out || spare(r))
    };
    elected && !view.can_be_satisfied(&newest.rule) && view.state.members.iter().any(there)
}

/// Whether `member` is catching up after a rebuild and may be one of a new primary's first synchronous
/// standbys. It cannot become a voter again until that primary accepts writes.
pub(crate) fn is_rebuilt_spare(member: &Member) -> bool {
    member.state == MemberState::Catchup
        && member.kind.keeps_wal()
        && member.acknowledges()
        && !member.leaving
}

/// Proposes the next step from the current synchronous standbys toward the desired ones.
fn begin(view: &View<'_>, current: &ActiveRule) -> Option<SyncRuleStep> {
    // If the server cannot be queried, nothing is known about its standbys.
    view.me.leading.as_ref()?;
    let (wanted, agreed_by) = wanted(view, &current.rule);
    let rule = next_towards(&current.rule, &wanted).or_else(|| with_new_durability(view, current))?;
    let (term, from_rule_number) = (view.term(), current.rule_number);
    Some(SyncRuleStep::Ask(Change::RuleBegin { term, from_rule_number, rule, agreed_by }))
}

/// Proposes a primary-only `SyncRule` again after the durability setting has changed, because elections use
/// the mode recorded with the rule. With an outdated mode, an election would wait for a dead primary in
/// `async` mode, or discard commits in `quorum` mode.
fn with_new_durability(view: &View<'_>, current: &ActiveRule) -> Option<SyncRule> {
    let differs = current.mode != view.state.settings.durability;
    (differs && current.rule.is_leader_only()).then(SyncRule::leader_only)
}

/// The desired `SyncRule`, and the members that confirm the failure of the standbys that it drops.
fn wanted(view: &View<'_>, current: &SyncRule) -> (SyncRule, BTreeSet<NodeId>) {
    if view.state.settings.durability == Durability::Async {
        return (SyncRule::leader_only(), BTreeSet::new());
    }
    if view.state.leadership.paused && on(Mutant::PausedRule) {
        return (current.clone(), BTreeSet::new());
    }
    let mut agreed_by = BTreeSet::new();
    let mut standbys: BTreeSet<MemberId> = BTreeSet::new();
    let stalls = !view.can_be_satisfied(current);
    for member in current.standbys() {
        match health(view, member, stalls) {
            StandbyHealth::Fit => {
                standbys.insert(member.clone());
            }
            StandbyHealth::Leaving => {}
            StandbyHealth::Gone(by) if by.is_empty() && !on(Mutant::AloneShrinks) => {
                standbys.insert(member.clone());
            }
            StandbyHealth::Gone(by) => agreed_by.extend(by),
        }
    }
    standbys.extend(view.wal_voters().map(|(id, _)| id).filter(|id| may_become_synchronous(view, id)));
    let strict = view.state.settings.durability == Durability::Quorum;
    let kept = strict && !view.state.is_alone(&view.me.node);
    // Prefer standbys in other zones. `quorum` waits for them even if none is available.
    let across = |m: &MemberId| view.state.zone_allows(&view.me.node, &m.node);
    if standbys.iter().any(across) || strict {
        standbys.retain(across);
    }
    if standbys.is_empty() && kept {
        // A standby that is being removed stays synchronous while no other can replace it.
        let stays =
            |m: &&MemberId| view.state.member(m).is_some_and(|r| r.leaving && !r.reinit) && view.replies(m);
        standbys.extend(current.standbys().iter().filter(stays).cloned());
    }
    if standbys.is_empty() && kept {
        standbys.extend(stand_ins(view, current).filter(across));
    }
    // Keep the current synchronous standbys if `quorum` mode needs one, or if this primary is isolated and
    // should step down instead.
    if standbys.is_empty() && (kept || isolation::should_hand_over(view, view.shrink())) {
        return (current.clone(), BTreeSet::new());
    }
    let acks = view.state.settings.acks.min(u32::try_from(standbys.len()).unwrap_or(u32::MAX));
    let wanted = SyncRule::new(standbys, acks).unwrap_or_else(|_| current.clone());
    if view.can_be_satisfied(&wanted) { (wanted, agreed_by) } else { (current.clone(), BTreeSet::new()) }
}

/// The last-resort standbys that are already synchronous and replying, or are ready to be added.
fn stand_ins<'a>(view: &'a View<'_>, current: &'a SyncRule) -> impl Iterator<Item = MemberId> + 'a {
    let all = view.state.member_ids().filter(|(_, m)| m.may_stand_in()).map(|(id, _)| id);
    all.filter(|id| if current.names(id) { view.replies(id) } else { may_become_synchronous(view, id) })
}

enum StandbyHealth {
    Fit,
    /// The cluster state requires the standby to stop being synchronous, so no confirmation is needed.
    Leaving,
    /// The standby is unresponsive or asks to leave, as these members confirm.
    Gone(BTreeSet<NodeId>),
}

/// Classifies a synchronous standby. `stalls` means that commits are waiting because too few standbys reply.
fn health(view: &View<'_>, member: &MemberId, stalls: bool) -> StandbyHealth {
    let Some(record) = view.state.member(member) else { return StandbyHealth::Leaving };
    if record.reinit || !record.is_wal_voter() {
        return StandbyHealth::Leaving;
    }
    let report = view.fresh(member, view.timing().shrink_ms);
    if report.is_some_and(|r| r.wants_out) {
        return StandbyHealth::Gone(BTreeSet::from([member.node.clone()]));
    }
    // On a lossy network, keep a silent standby unless commits stall. Every standby is silent at times, and
    // another one acknowledges commits meanwhile.
    let lossy = !stalls && view.timers.link.is_lossy(view.now);
    if view.now.since(view.timers.phase_since) < view.shrink() || view.replies(member) || lossy {
        return StandbyHealth::Fit;
    }
    StandbyHealth::Gone(agreeing(view, member, report, stalls))
}

fn progress<'a>(view: &View<'a>, member: &MemberId) -> Option<&'a StandbyProgress> {
    view.me.leading.as_ref()?.standbys.iter().find(|p| p.member == *member)
}

/// The agents that agree to remove `member` from the synchronous standbys.
///
/// The member's own agent agrees if it reports that it is not streaming. Another agent agrees if it has also
/// lost contact with the member. While commits are blocked, any agent in contact with the primary counts too,
/// even its own, since that shows that the primary is not isolated.
fn agreeing(view: &View<'_>, member: &MemberId, own: Option<&Report>, stalls: bool) -> BTreeSet<NodeId> {
    let mut by = BTreeSet::new();
    let says_so = |r: &Report| {
        r.server.as_ref().is_none_or(|s| s.state != ServerState::Standby || s.streaming != Some(view.term()))
    };
    if own.is_some_and(says_so) {
        by.insert(member.node.clone());
    }
    for (node, heard) in view.peers {
        let votes = view.state.members.get(node).is_some_and(Member::votes);
        let other = votes && *node != view.me.node;
        let recent = view.now.since(heard.at) < view.shrink();
        // If the peer has never heard from the member, use the peer's uptime as the duration of the silence.
        let silent_ms = heard.report.hears.get(&member.node).unwrap_or(&heard.report.up_ms);
        let lost_contact = *node != member.node && *silent_ms >= view.timing().shrink_ms;
        let hears_us = heard.report.hears.get(&view.me.node);
        let linked = stalls && hears_us.is_some_and(|ms| *ms < view.timing().suspicion_ms);
        if other && recent && (lost_contact || (linked && !on(Mutant::LinkedIsNoWord))) {
            by.insert(node.clone());
        }
    }
    by
}

/// Whether the standby can become synchronous: it streams, replies and has little lag.
fn may_become_synchronous(view: &View<'_>, member: &MemberId) -> bool {
    let Some(record) = view.state.member(member) else { return false };
    let end = view.me.leading.as_ref().map_or(Lsn::ZERO, |l| l.end);
    let report = view.fresh(member, view.timing().shrink_ms);
    let close = progress(view, member).is_some_and(|p| {
        let lag_max = GROW_LAG_BYTES_MAX.max(bytes_in(KEEP_UP_MS, p.replay_rate));
        p.streaming && p.reply_age_ms < GROW_REPLY_AGE_MS_MAX && end.bytes_past(p.flush) < lag_max
    });
    // The standby must have recorded on disk that it follows this term's primary. Otherwise it could be
    // rebuilt while it holds acknowledged commits.
    let has_attached = |r: &Report| r.promises.promise <= view.term() && r.promises.attached >= view.term();
    let willing = report.is_some_and(|r| !r.wants_out && has_attached(r));
    member.node != view.me.node && close && willing && !record.reinit
}

/// The next rule toward `wanted` that is safe in one reload. If `wanted` itself is not, this is the union of both,
/// which the standbys of `wanted` can confirm.
#[must_use]
pub fn next_towards(current: &SyncRule, wanted: &SyncRule) -> Option<SyncRule> {
    if current == wanted {
        return None;
    }
    if current.is_elementary_to(wanted) {
        return Some(wanted.clone());
    }
    Some(current.union(wanted))
}

/// Completes the removal of a leaving member once no active `SyncRule` needs it.
#[must_use]
pub fn finish_removal(view: &View<'_>) -> Option<Change> {
    let gone = view.state.member_ids().find(|(id, m)| m.leaving && !view.state.is_needed(id));
    let (id, _) = gone.filter(|_| view.phase() == Phase::Open)?;
    Some(Change::RemoveMember { node: id.node })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn rule(names: &[&str], acks: u32) -> SyncRule {
        SyncRule::new(names.iter().map(|n| format!("{n}_1").parse().unwrap()).collect(), acks).unwrap()
    }

    #[test]
    fn any_rule_is_reached_by_steps_that_are_safe_in_one_reload_and_need_only_its_standbys() {
        let sets: [&[&str]; 6] = [&[], &["b"], &["c"], &["b", "c"], &["c", "d"], &["b", "c", "d"]];
        let all = || sets.iter().flat_map(|s| (0..=s.len() as u32).map(|k| rule(s, k)));
        for from in all() {
            for to in all() {
                let mut at = from.clone();
                for _ in 0..2 {
                    let Some(next) = next_towards(&at, &to) else { break };
                    assert!(at.is_elementary_to(&next), "{at} to {next}");
                    assert!(next.is_acked_by(to.standbys()), "{next} on the way to {to}");
                    at = next;
                }
                assert_eq!(at, to, "from {from}");
            }
        }
    }
}
