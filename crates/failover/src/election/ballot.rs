//! Collects the members' WAL positions, chooses the new primary and proposes its election.
//!
//! There is no vote request. Each agent *recruits* itself when it sees phase `Revoking`: it stops
//! acknowledging WAL and reports its position. The agent that began the term proposes `Elect`, and the others
//! do so after a delay in case it has failed.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Ballot, Change, Evidence, Kind, Member, MemberState};
use cluster::mutant::{Mutant, on};
use cluster::recruited::{fetcher_beyond, is_valid};
use cluster::report::{RecruitReply, ServerReport, ServerState};
use cluster::state::{Phase, SALVAGE_LEVEL};
use cluster::{ClusterState, Durability, ElectionState, Lsn, MemberId, NodeId, Position, SyncRule, Term};

use crate::election::ranking::Candidate;
use crate::election::{damage, handicap, volumes, wal_trust};
use crate::lease;
use crate::replication::{isolation, sync_standbys};
use crate::state::View;
use crate::verdict::WaitReason;

/// Once an election is safe, how long to wait for the other reachable members, so that they can be
/// synchronous standbys from the start.
pub(crate) const ELECT_GRACE: Duration = Duration::from_millis(40);
/// Replaces `ELECT_GRACE` if the failed primary would otherwise be elected or be a required standby. Waiting
/// longer for a running standby is faster than waiting for the failed server to start.
const FAILED_GRACE: Duration = Duration::from_millis(400);
/// How long to wait for a member that has announced fetched WAL, but does not report that it is installing it.
const ANNOUNCED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long other agents wait for the election's coordinator before proposing `Elect` themselves. Each adds
/// its own `View::turn_ms`.
const COORDINATOR_TIMEOUT: Duration = Duration::from_millis(600);
/// How long an election passes over a candidate that was isolated or has a failed volume. The other
/// candidates might need this time to fetch its WAL.
const PASS_OVER_PERIOD: Duration = Duration::from_secs(5);
/// How long to wait for the candidate that an operator named.
const PREFERRED_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait while the named candidate fetches missing WAL, or while any member installs it.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a primary that undoes its part of a cutover. Proxies reserve 15 s for a rollback.
const RETURN_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many consecutive terms that failed to open, even diverged members are made initial synchronous
/// standbys.
const UNOPENED_TERMS_MAX: usize = 3;

/// The members' promises and WAL positions for the election of `term`, from this member's state and the
/// others' reports.
#[must_use]
pub fn evidence(view: &View<'_>, term: Term) -> Vec<Evidence> {
    let answer = view.me.recruited.as_ref().filter(|_| lease::grants_have_expired(view));
    let own = view.my_id().map(|me| (me, &view.me.promises, answer));
    let reports = view.peers.values().map(|heard| &heard.report);
    let telling = reports.filter(|r| r.promises.promise == term || r.promises.resigned > Term(0));
    let others = telling.map(|r| (r.member.clone(), &r.promises, r.recruited.as_ref()));
    // After `timing.async_wait_ms`, the lease of an `async` primary has certainly expired.
    let waited = view.phase() == Phase::Revoking
        && view.now.since(view.timers.phase_since) >= Duration::from_millis(view.timing().async_wait_ms);
    let all = own.into_iter().chain(others).map(|(member, durable, reported)| {
        let mut e = evidence_of(&member, durable, reported, term);
        if view.state.member(&member).is_some_and(|m| m.kind == Kind::Witness) {
            e.promise = durable.promise; // A plain witness never acknowledges WAL.
        }
        e.time_fenced = (waited || on(Mutant::AsyncUnwaited)) && e.promise == view.term();
        e
    });
    all.collect()
}

/// Extracts what the election of `term` needs from one member's report.
pub(crate) fn evidence_of(
    member: &MemberId,
    durable: &ElectionState,
    reported: Option<&RecruitReply>,
    term: Term,
) -> Evidence {
    let reported = reported.filter(|r| r.term == term);
    let rebuilding = durable.rebuilding.is_some() || durable.quarantine.is_some();
    let position = reported.map_or(durable.resigned_at, |r| r.position).filter(|_| !rebuilding);
    let lineage =
        reported.map(|r| r.lineage.clone()).or_else(|| durable.resigned_lineage.clone()).unwrap_or_default();
    // A member's promise to ignore older primaries counts only after its `RecruitReply` confirms that it has
    // stopped acknowledging WAL.
    let promise = if reported.is_some() { durable.promise } else { Term(0) };
    let (member, resigned) = (member.clone(), durable.resigned);
    Evidence { member, promise, resigned, position, lineage, time_fenced: false }
}

/// The position that a candidate must reach, or what the election is waiting for.
pub(crate) fn required(view: &View<'_>, all: &[Evidence]) -> Result<Position, WaitReason> {
    let (state, term) = (view.state, view.term());
    let readable = wal_trust::needed_now(view, all)?;
    damage::await_repair(view, all)?;
    let stored = damage::including_unreadable(state, term, all, readable, |member| view.server_of(member));
    let needed = stored.max(damage::binding(state, view.me.acknowledged));
    if needed > readable {
        damage::check_readable(state, term, all, needed)?;
    }
    Ok(handicap::including_passed_over(view, all, needed))
}

/// The command that advances the election now, which is usually `Elect`, or what the election is waiting for.
pub fn ballot(view: &View<'_>) -> Result<Change, WaitReason> {
    let term = view.term();
    let all = evidence(view, term);
    let needed = required(view, &all)?;
    if !lease::dead_members_grants_have_expired(view) {
        return Err(WaitReason::Reads);
    }
    let best = candidate(view, &all, needed)?;

    let parent_tli = best.lineage.timeline;
    let (leader, base) = (best.member.clone(), best.position.unwrap_or_default());
    let rule = opening_rule(view.state, &leader, base, &all);
    let runs = |member: &&MemberId| view.state.leadership.leader.as_ref() != Some(*member);
    let opens_at_once = runs(&&leader) && rule.is_acked_by(rule.standbys().iter().filter(runs));
    if !is_settled(view, &all, if opens_at_once { ELECT_GRACE } else { FAILED_GRACE }) {
        return Err(WaitReason::Candidate);
    }
    if let Some(node) = fetcher_beyond(view.state, base.lsn, &all) {
        return await_fetcher(view, node);
    }
    let tli = view.state.timeline_after(&best.lineage);
    Ok(Change::Elect(Ballot { term, leader, evidence: all, rule, parent_tli, tli }))
}

/// Waits for a member to report the WAL that it has announced, and finally withdraws its announcement.
fn await_fetcher(view: &View<'_>, node: &NodeId) -> Result<Change, WaitReason> {
    let is_installing = view.state.member_id(node).is_some_and(|member| handicap::is_fetching(view, &member));
    let timeout = if is_installing { FETCH_TIMEOUT } else { ANNOUNCED_TIMEOUT };
    let (_, since) = view.timers.fetchers_since;
    if view.now.since(since) < timeout || on(Mutant::FetchAwaitedForever) {
        return Err(WaitReason::Candidate);
    }
    Ok(Change::Fetched { term: view.term(), node: node.clone(), to: None })
}

pub(crate) fn candidate<'a>(
    view: &View<'_>,
    all: &'a [Evidence],
    needed: Position,
) -> Result<&'a Evidence, WaitReason> {
    let fits = fit(view.state, view.term(), all, needed, |m| may_be_chosen(view, all, m));
    if let Some(former) = returning_primary(view, all) {
        if let Some(ready) = fits.iter().find(|e| e.member == *former) {
            return Ok(ready);
        }
        let has_answered = all.iter().any(|e| e.member == *former && e.promise == view.term());
        if !has_answered && view.now.since(view.timers.phase_since) < RETURN_TIMEOUT {
            return Err(WaitReason::Candidate);
        }
    }
    best(view.state, &fits, awaits_preferred(view), |member| readiness(view, member))
}

/// The primary that has stopped only for a cutover which was then abandoned. It keeps its role, because no standby
/// was checked for its logical slots and its unarchived WAL, as the target of a switchover is.
fn returning_primary<'a>(view: &View<'a>, all: &[Evidence]) -> Option<&'a MemberId> {
    let state = view.state;
    let last = state.elections.last()?;
    if last.opened.is_none() || state.leadership.asked || named(state).is_some() {
        return None;
    }
    let former = &last.leader;
    let promises = if former.node == view.me.node {
        &view.me.promises
    } else {
        &view.peers.get(&former.node)?.report.promises
    };
    if promises.resigned < last.term || !may_be_chosen(view, all, former) {
        return None;
    }
    // After a cutover that ended before the shutdown, a later crash in the same term is an ordinary failure.
    let was_rolled_back = promises.resigned_clean && state.was_cutover_abandoned_in(last.term);
    if was_rolled_back || state.was_cutover_abandoned_in(view.term()) { Some(former) } else { None }
}

fn readiness<'a>(view: &View<'a>, member: &MemberId) -> CandidateReadiness<'a> {
    let recruited = match view.peers.get(&member.node).filter(|_| member.node != view.me.node) {
        Some(heard) => &heard.report.recruited,
        None => &view.me.recruited,
    };
    let server = view.server_of(member);
    CandidateReadiness {
        server,
        replayed: recruited.as_ref().map_or(Lsn::ZERO, |r| r.replay),
        lacks_a_slot: server.is_some_and(|s| s.lacking_slot().is_some()),
        impaired: volumes::is_outranked(view, member),
        has_volume_fault: !volumes::faults_of(view, member).is_empty(),
    }
}

/// What decides between candidates, apart from their WAL positions.
#[derive(Clone, Copy, Default)]
pub(crate) struct CandidateReadiness<'a> {
    server: Option<&'a ServerReport>,
    replayed: Lsn,
    /// Its promotion would lose a logical slot.
    lacks_a_slot: bool,
    /// A failed volume would block writes on this candidate, and another member could be promoted instead.
    impaired: bool,
    /// Any volume has a fault, even if it is only nearly full.
    has_volume_fault: bool,
}

impl<'a> CandidateReadiness<'a> {
    /// Ignores replay backlog, logical slots and volumes.
    pub fn of(server: Option<&'a ServerReport>) -> Self {
        Self { server, ..Self::default() }
    }

    fn candidate(self, state: &ClusterState, e: &Evidence) -> Candidate<Option<Position>> {
        Candidate {
            is_impaired: self.impaired,
            is_failed_primary: state.leadership.leader.as_ref() == Some(&e.member)
                || state.manual_promotion(&e.lineage).is_some(),
            wal_end: e.position,
            has_volume_fault: self.has_volume_fault,
            backlog_bytes: e.position.map_or(0, |p| p.lsn.bytes_past(self.replayed)),
            lacks_slot: self.lacks_a_slot,
            ..Candidate::of(state, &e.member, self.server)
        }
    }
}

/// Whether the member that gave the answer `e` may have committed anything after a manual promotion.
pub(crate) fn has_manual_commits(state: &ClusterState, e: &Evidence, server: Option<&ServerReport>) -> bool {
    let Some(manual) = state.manual_promotion(&e.lineage) else { return false };
    server.is_none_or(|server| manual.may_have_commits(server)) && !on(Mutant::ManualPassedOver)
}

/// The member that an operator chose as the next primary: this term's preferred candidate, or the target of a
/// switchover in which the old primary did not shut down cleanly.
pub(crate) fn named(state: &ClusterState) -> Option<&NodeId> {
    let leadership = &state.leadership;
    let first_try = state.elections.last().is_some_and(|e| e.opened.is_some());
    let due = leadership.target.as_ref().filter(|t| t.at_ms.is_none_or(|at| at <= leadership.since_ms));
    leadership
        .preferred
        .as_ref()
        .or(due.filter(|_| first_try && !leadership.paused && !leadership.asked).and_then(|t| t.to.as_ref()))
}

/// Whether the election should keep waiting for the candidate that an operator named.
pub(crate) fn awaits_preferred(view: &View<'_>) -> bool {
    let preferred = view.state.leadership.preferred.as_ref().and_then(|node| view.state.member_id(node));
    let fetches = preferred.is_some_and(|member| handicap::is_fetching(view, &member));
    let timeout = if fetches { FETCH_TIMEOUT } else { PREFERRED_TIMEOUT };
    // For a preferred candidate, the timeout starts only when the members' reports make an election safe.
    // Before that, no member can be elected or fetch WAL. In `async` mode, reaching that point takes seconds.
    let since = view.timers.recruited_since.unwrap_or(view.now);
    view.now.since(if view.state.leadership.preferred.is_some() { since } else { view.timers.phase_since })
        < timeout
}

/// Whether `member` is reachable and is not being passed over for isolation, a failed volume or a handicap.
pub(crate) fn may_be_chosen(view: &View<'_>, all: &[Evidence], member: &MemberId) -> bool {
    let patient = view.now.since(view.timers.phase_since) < PASS_OVER_PERIOD;
    // While failover is paused, only the former primary may be elected.
    let is_required = view.state.leadership.paused || named(view.state) == Some(&member.node);
    if patient && !is_required && volumes::is_outranked(view, member) {
        return false;
    }
    // A pause does not restrict a failover that an operator has requested.
    let is_only_choice = named(view.state) == Some(&member.node)
        || (view.state.leadership.paused && !view.state.leadership.asked);
    if let Some(answer) = all.iter().find(|e| e.member == *member)
        && !is_only_choice
        && handicap::is_passed_over(view, all, answer)
        && !has_manual_commits(view.state, answer, view.server_of(member))
    {
        return false;
    }
    if member.node == view.me.node {
        return !(patient && isolation::yields(view));
    }
    let report = view.fresh(member, view.timing().suspicion_ms);
    report.is_some_and(|r| !(patient && r.yields))
}

/// The reachable, eligible candidates whose WAL ends at or after the position `needed`.
pub(crate) fn fit<'a>(
    state: &ClusterState,
    term: Term,
    all: &'a [Evidence],
    needed: Position,
    alive: impl Fn(&MemberId) -> bool,
) -> Vec<&'a Evidence> {
    let fit = |e: &&Evidence| {
        let Some(m) = state.member(&e.member) else { return false };
        let named = state.leadership.preferred.as_ref() == Some(&e.member.node);
        let may = m.is_data_voter() && (named || m.leads());
        may && alive(&e.member)
            && is_valid(state, term, e)
            && e.position.is_some_and(|p| p >= needed || on(Mutant::CandidateBehind))
    };
    all.iter().filter(fit).collect()
}

/// Chooses the named candidate, or else ranks `fits` (docs/internals/protocol.md, "Choosing the candidate").
/// With `patient`, waits instead of passing over a member that an operator named.
pub(crate) fn best<'a, 'b>(
    state: &ClusterState,
    fits: &[&'a Evidence],
    patient: bool,
    readiness: impl Fn(&MemberId) -> CandidateReadiness<'b>,
) -> Result<&'a Evidence, WaitReason> {
    let leadership = &state.leadership;
    let (old, preferred) = (leadership.leader.as_ref(), named(state));
    if let Some(named) = fits.iter().find(|e| preferred == Some(&e.member.node)) {
        return Ok(named);
    }
    // Wait for the preferred candidate, except in a switchover whose target is the old primary itself.
    let awaited = leadership.preferred.is_some() || preferred.is_some_and(|node| !state.is_led_by(node));
    if awaited && patient {
        return Err(WaitReason::Candidate);
    }
    let only_old = leadership.paused && !leadership.asked && old.is_some();
    let allowed = || fits.iter().copied().filter(|e| !only_old || old == Some(&e.member));
    let rank = |e: &&Evidence| readiness(&e.member).candidate(state, e).rank(state, &e.member);
    // Electing another member would strand commits that clients have seen succeed. They may also be a mistake, so an
    // operator decides.
    let has_commits = |e: &&Evidence| has_manual_commits(state, e, readiness(&e.member).server);
    let is_adopted =
        |e: &Evidence| state.elections.iter().any(|it| it.adopts_parent && Some(it.base) == e.position);
    let newest = allowed().filter_map(|e| e.position).max();
    match allowed().filter(|e| e.position == newest).filter(has_commits).max_by_key(rank) {
        Some(manual) if leadership.asked || is_adopted(manual) => Ok(manual),
        Some(manual) => Err(WaitReason::ManualCommits(manual.member.node.clone())),
        None => allowed().filter(|e| !has_commits(e)).max_by_key(rank).ok_or(WaitReason::Candidate),
    }
}

/// Whether every reachable standby has answered, or `grace` has passed since the election became safe.
pub(crate) fn is_settled(view: &View<'_>, all: &[Evidence], grace: Duration) -> bool {
    let waited = view.timers.recruited_since.is_some_and(|t| view.now.since(t) >= grace);
    let spoke = |id: &MemberId| all.iter().any(|e| e.member == *id && e.promise == view.term());
    let alive =
        |id: &MemberId| id.node == view.me.node || view.fresh(id, 3 * view.timing().heartbeat_ms).is_some();
    waited || view.wal_voters().all(|(id, _)| spoke(&id) || !alive(&id))
}

/// The new primary's first synchronous standbys: the voters that reported a WAL position no later than the
/// primary's.
///
/// If there are none, `quorum-relaxed` starts without synchronous standbys. `quorum` falls back to
/// last-resort standbys, then to standbys that have not reported, and accepts no writes until they
/// acknowledge.
pub(crate) fn opening_rule(
    state: &ClusterState,
    leader: &MemberId,
    base: Position,
    all: &[Evidence],
) -> SyncRule {
    if state.settings.durability == Durability::Async {
        return SyncRule::leader_only();
    }
    let reported = |usable: fn(&Member) -> bool| -> BTreeSet<MemberId> {
        let follows = |e: &&Evidence| {
            is_valid(state, state.leadership.term, e)
                && e.position.is_some_and(|p| p <= base)
                && state.manual_promotion(&e.lineage).is_none()
        };
        let others =
            all.iter().filter(|e| e.member != *leader && state.member(&e.member).is_some_and(usable));
        others.filter(follows).map(|e| e.member.clone()).collect()
    };
    let mut standbys = reported(Member::is_wal_voter);
    if standbys.is_empty() && state.settings.durability == Durability::Quorum && !state.is_alone(&leader.node)
    {
        standbys = reported(Member::may_stand_in);
    }
    let across = |m: &MemberId| state.zone_allows(&leader.node, &m.node);
    if standbys.iter().any(across) || state.settings.durability == Durability::Quorum {
        standbys.retain(across);
    }
    add_absent_standbys(state, leader, &mut standbys);
    let acks = state.settings.acks.min(u32::try_from(standbys.len()).unwrap_or(u32::MAX));
    // The last elected primary never accepted writes, possibly because these same standbys did not
    // acknowledge, so add spare standbys.
    if acks > 0 && state.elections.last().is_some_and(|e| e.opened.is_none()) {
        // After `UNOPENED_TERMS_MAX` such terms in a row, any WAL voter counts as a spare, even a diverged
        // one. Until the new primary is writable, a diverged member can be re-cloned only if it is listed as
        // a synchronous standby.
        let unopened = state.elections.iter().rev().take_while(|e| e.opened.is_none()).count();
        let is_spare = |m: &Member| {
            sync_standbys::is_rebuilt_spare(m) || (unopened >= UNOPENED_TERMS_MAX && m.is_wal_voter())
        };
        let spares = all.iter().filter(|e| e.promise == state.leadership.term && e.member != *leader);
        let spares = spares.map(|e| &e.member).filter(|m| state.member(m).is_some_and(is_spare));
        standbys.extend(spares.filter(|m| across(m)).cloned());
    }
    SyncRule::new(standbys, acks).unwrap_or_else(|_| SyncRule::leader_only())
}

fn add_absent_standbys(state: &ClusterState, leader: &MemberId, standbys: &mut BTreeSet<MemberId>) {
    if on(Mutant::QuorumAlone)
        || !standbys.is_empty()
        || state.settings.durability != Durability::Quorum
        || state.never_waited_for_standbys()
    {
        return;
    }
    for (id, m) in state.member_ids() {
        if m.is_wal_voter() && id != *leader && state.zone_allows(&leader.node, &id.node) {
            standbys.insert(id);
        }
    }
    if standbys.is_empty() {
        let rebuilding = state.members.iter().filter(|(n, m)| {
            let being_made = matches!(m.state, MemberState::Clone | MemberState::Catchup);
            m.kind == Kind::Data && being_made && **n != leader.node && m.acknowledges()
        });
        standbys.extend(rebuilding.map(|(n, m)| MemberId::new(n.clone(), m.incarnation)));
    }
    if standbys.is_empty() && state.level >= SALVAGE_LEVEL && !state.is_alone(&leader.node) {
        // Such a member can be re-cloned only from a primary.
        let quarantined =
            state.member_ids().filter(|(_, m)| matches!(m.state, MemberState::Quarantined { .. }));
        standbys.extend(quarantined.filter(|(_, m)| m.acknowledges()).map(|(id, _)| id));
    }
}

/// Whether this agent should propose `Elect`: immediately as the coordinator, otherwise after a delay.
pub(crate) fn is_our_turn(view: &View<'_>) -> bool {
    if view.state.leadership.coordinator.as_ref() == Some(&view.me.node) {
        return true;
    }
    if on(Mutant::NobodyStandsIn) {
        return false;
    }
    let turn = Duration::from_millis(view.turn_ms(100));
    view.now.since(view.timers.phase_since) >= COORDINATOR_TIMEOUT + turn
}

/// Whether the local server has yet to stop acknowledging WAL and report its position for the current term.
pub(crate) fn must_recruit(view: &View<'_>) -> bool {
    let done = view.me.recruited.as_ref().is_some_and(|r| r.term == view.term());
    let running = view.server_state();
    !done && running != ServerState::Promoting && running != ServerState::Primary
}
