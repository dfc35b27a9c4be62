//! The switchover: a planned change of the primary.
//!
//! ```text
//!   old primary:  choose a target ▶ checkpoint ▶ fast shutdown ▶ resign
//!   target:                                                      recruit itself ▶ BeginAndElect ▶ promote
//! ```
//! The old primary's resignation and WAL position make the election safe, so no other standby is consulted. If
//! anything fails between the shutdown and the election, the term changes as it does after a crash.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use cluster::backup::NO_ROOM_FOR_BACKLOG;
use cluster::command::{Ballot, Change, Evidence};
use cluster::report::{LeaderReport, Report, ServerReport, ServerState, StandbyProgress};
use cluster::state::{Phase, Switchover};
use cluster::{Action, ClusterState, Durability, MemberId, NodeId, SyncRule, Timeline};

use crate::election::ballot::evidence;
use crate::election::ranking::{Candidate, EXTENSIONS_LEVEL, handicap};
use crate::election::volumes;
use crate::state::retry::ActionKind;
use crate::state::{KEEP_UP_MS, SwitchoverProgress, View, bytes_in};
use crate::verdict::{Decision, WaitReason};

/// A switchover is canceled after this long without progress.
const READY_LIMIT: Duration = Duration::from_secs(10);
/// A switchover waits this long for readers, which their agents terminate sooner.
const READERS_LIMIT: Duration = Duration::from_secs(9);
/// A target with less replay lag is ready even if it has no rate of replay, as in an idle cluster.
const READY_LAG_BYTES_MAX: u64 = 1024 * 1024;
/// How long the switchover target has to take over after the old primary steps down. An ordinary election
/// begins after that.
pub(crate) const TAKE_OVER_LIMIT: Duration = Duration::from_millis(1500);

/// How long the target may need to catch up once writes have stopped, in milliseconds.
#[must_use]
pub fn catch_up_limit_ms(state: &ClusterState) -> u64 {
    // With the longest grace period, the pause must still fit the proxies' hold time.
    const LIMIT_MS_MAX: u64 = 10_000;
    let requested = state.leadership.target.as_ref().and_then(|target| target.grace_ms);
    requested.unwrap_or(state.settings.switchover_grace_ms).clamp(KEEP_UP_MS, LIMIT_MS_MAX)
}

/// The requested switchover, once its time has come.
#[must_use]
pub fn due<'a>(view: &View<'a>) -> Option<&'a Switchover> {
    let target = view.state.leadership.target.as_ref().filter(|_| view.phase() == Phase::Open)?;
    target.at_ms.is_none_or(|at| view.wall_ms >= at).then_some(target)
}

/// On the old primary: chooses a target, waits until it is ready, checkpoints and shuts down.
#[must_use]
pub fn hand_over(view: &View<'_>) -> Option<Decision> {
    let target = due(view)?;
    if target.to.is_none() && lost_backlog(view).is_some() {
        return None;
    }
    let Some(to) = &target.to else { return Some(choose_target(view)) };
    if *to != view.me.node && (!is_ready(view, to) || blocking_loss(view, target).is_some()) {
        return Some(Decision::wait(WaitReason::Successor(to.clone())));
    }
    let term = view.term();
    if view.me.prepared < term {
        return Some(Decision::act(view, Action::Prepare { term }));
    }
    let is_handing_over = matches!(view.running, Some(Action::HandOver { .. }));
    if !is_handing_over && awaits_readers(view, target) {
        return Some(Decision::wait(WaitReason::Successor(to.clone())));
    }
    Some(Decision::act(view, Action::HandOver { term }))
}

/// Whether readers block the replay of a standby that the next primary needs. Writes continue while they finish.
fn awaits_readers(view: &View<'_>, target: &Switchover) -> bool {
    let is_blocked = |id: &MemberId| {
        let report = view.fresh(id, view.timing().suspicion_ms);
        report
            .and_then(|report| report.server.as_ref())
            .is_some_and(|server| server.replay_conflict.is_some())
    };
    let mut needed =
        view.state.member_ids().filter(|(id, m)| m.is_wal_voter() || target.to.as_ref() == Some(&id.node));
    let progress = view.timers.switchover.filter(|progress| progress.asked_ms == target.asked_ms);
    let has_time = progress.is_none_or(|progress| view.now.since(progress.advanced_at) < READERS_LIMIT);
    has_time && needed.any(|(id, _)| is_blocked(&id))
}

/// Tracks the progress of a due switchover. It advances while the primary checkpoints or the target catches
/// up. A stalled checkpoint fails by its own timeout.
pub(crate) fn observe(view: &View<'_>) -> Option<SwitchoverProgress> {
    let target = due(view)?;
    let new = SwitchoverProgress { asked_ms: target.asked_ms, advanced_at: view.now, least_lag: u64::MAX };
    let old = view.timers.switchover.filter(|p| p.asked_ms == target.asked_ms).unwrap_or(new);
    let targets =
        view.data_voters().map(|(id, _)| id).filter(|id| target.to.as_ref().is_none_or(|to| id.node == *to));
    let lag = targets.filter_map(|id| successors(view).lag_bytes(&id)).min().unwrap_or(u64::MAX);
    let checkpoints = matches!(view.running, Some(Action::Prepare { .. } | Action::Checkpoint { .. }));
    Some(match (checkpoint_failure(view, &old), checkpoints) {
        (Some(_), _) => old,
        // The lag may grow while the checkpoint saturates the disk.
        (None, true) => new,
        (None, false) if lag < old.least_lag => SwitchoverProgress { least_lag: lag, ..new },
        (None, false) => old,
    })
}

fn checkpoint_failure<'a>(view: &View<'a>, progress: &SwitchoverProgress) -> Option<&'a String> {
    let failures =
        [ActionKind::Prepare, ActionKind::Checkpoint].iter().filter_map(|kind| view.me.failures.get(kind));
    failures.filter(|f| f.at >= progress.advanced_at).map(|f| &f.why).next()
}

/// Cancels a switchover that makes no progress, so that it cannot happen unexpectedly later. The timeout uses
/// the primary's clock, which makes it immune to clock skew.
#[must_use]
pub fn overdue(view: &View<'_>) -> Option<Change> {
    let target = due(view)?;
    let progress = view.timers.switchover.filter(|p| p.asked_ms == target.asked_ms)?;
    let handing_over = matches!(view.running, Some(Action::HandOver { .. }));
    if view.now.since(progress.advanced_at) < READY_LIMIT || handing_over {
        return None;
    }
    if let Some(why) = blocking_loss(view, target) {
        return Some(Change::CancelSwitchover { why });
    }
    let why = match (checkpoint_failure(view, &progress), &target.to) {
        (Some(why), _) => alloc::format!("the preliminary checkpoint failed: {why}"),
        _ if view.me.leading.is_none() => "the primary could not be queried".to_string(),
        (None, Some(to)) if *to == view.me.node || is_ready(view, to) => {
            "a change of the synchronous standbys did not finish".to_string()
        }
        (None, Some(to)) => obstacle(view, to),
        (None, None) => "no standby was streaming with low enough lag".to_string(),
    };
    Some(Change::CancelSwitchover { why })
}

/// Why the switchover target is not ready to take over.
pub(crate) fn obstacle(view: &View<'_>, to: &NodeId) -> String {
    let id = view.state.member_id(to).filter(|id| view.fresh(id, view.timing().suspicion_ms).is_some());
    if id.as_ref().is_some_and(|id| volumes::is_disqualified(view, id)) {
        return alloc::format!("a volume of {to} had failed");
    }
    if let Some(why) = id.as_ref().and_then(|id| inability(view, id)) {
        return alloc::format!("{to} could not serve as the primary: {why}");
    }
    let is_close = id.as_ref().is_some_and(|id| successors(view).can_catch_up(id));
    match id.map(|id| successors(view).lag_bytes(&id)) {
        None => alloc::format!("the agent of {to} was unreachable"),
        Some(Some(lag)) if !is_close => {
            alloc::format!("{to} did not catch up: its replay lag was {} MB", lag >> 20)
        }
        Some(Some(_)) => alloc::format!("{to} is being rebuilt or removed"),
        Some(None) => alloc::format!("{to} was not streaming"),
    }
}

/// Proposes the target of a switchover that was requested without one.
fn choose_target(view: &View<'_>) -> Decision {
    match best_successor(view) {
        Some(best) => Decision::ask(Change::ChooseSwitchoverTarget { to: best.node }),
        None => Decision::wait(WaitReason::Candidate),
    }
}

/// The best standby that is ready and has every logical slot.
fn best_successor(view: &View<'_>) -> Option<MemberId> {
    successors(view)
        .choose(ready_standbys(view).filter(|id| lacking_slot(view, id).is_none()), |id| view.server_of(id))
}

fn ready_standbys<'a>(view: &'a View<'_>) -> impl Iterator<Item = MemberId> + 'a {
    view.data_voters().map(|(id, _)| id).filter(|id| id.node != view.me.node && is_ready(view, &id.node))
}

fn lacking_slot<'a>(view: &View<'a>, member: &MemberId) -> Option<&'a str> {
    view.fresh(member, view.timing().suspicion_ms)?.server.as_ref()?.lacking_slot()
}

/// Describes a logical slot that a switchover would lose. `to` is the target; `None` means the best ready
/// standby.
pub(crate) fn lost_slot(view: &View<'_>, to: Option<&NodeId>) -> Option<String> {
    let successor = match to {
        Some(to) => view.state.member_id(to),
        None => best_successor(view)
            .or_else(|| successors(view).choose(ready_standbys(view), |id| view.server_of(id))),
    }?;
    let slot = lacking_slot(view, &successor)?;
    Some(alloc::format!("{} would lose logical slot {slot}", successor.node))
}

/// Describes the logical slot or unarchived WAL whose loss blocks this switchover. An immediate switchover to
/// a named member is never blocked: either it was checked when it was requested, or the primary is stopping
/// anyway.
fn blocking_loss(view: &View<'_>, target: &Switchover) -> Option<String> {
    lost_slot(view, target.to.as_ref())
        .or_else(|| lost_backlog(view))
        .filter(|_| target.to.is_none() || target.at_ms.is_some())
}

/// The server's warning, if any, that this primary would have no room for its unarchived WAL after stepping
/// down.
pub(crate) fn lost_backlog(view: &View<'_>) -> Option<String> {
    view.server()?
        .warnings
        .iter()
        .find(|warning| warning.code() == Some(NO_ROOM_FOR_BACKLOG))
        .map(ToString::to_string)
}

/// Whether the best target of a switchover lacks more extensions than this primary, or has a greater handicap.
pub(crate) fn would_serve_worse(view: &View<'_>) -> bool {
    let Some((best, me)) = best_successor(view).zip(view.my_id()) else { return false };
    let missing = |id| view.server_of(id).map_or(0, |server| server.missing_extensions.len());
    let handicap = |id| handicap(view.state, id, view.server_of(id));
    (view.state.level >= EXTENSIONS_LEVEL && missing(&best) > missing(&me)) || handicap(&best) > handicap(&me)
}

/// Whether any standby is ready to be the target of a switchover.
#[must_use]
pub fn has_ready(view: &View<'_>) -> bool {
    best_successor(view).is_some()
}

/// Chooses switchover targets from the primary's view of its standbys.
pub(crate) struct Successors<'a> {
    pub state: &'a ClusterState,
    pub leading: Option<&'a LeaderReport>,
}

impl<'a> Successors<'a> {
    pub fn row(&self, member: &MemberId) -> Option<&'a StandbyProgress> {
        self.leading?.standbys.iter().find(|p| p.member == *member)
    }

    /// Bytes that `member` has not replayed; `None` while it does not stream.
    pub fn lag_bytes(&self, member: &MemberId) -> Option<u64> {
        let end = self.leading?.end;
        self.row(member).filter(|p| p.streaming).map(|p| end.bytes_past(p.replay))
    }

    /// Whether `member` would replay the remaining WAL within the allowed pause, at its recent rate.
    pub fn can_catch_up(&self, member: &MemberId) -> bool {
        let Some((row, lag)) = self.row(member).zip(self.lag_bytes(member)) else { return false };
        lag < READY_LAG_BYTES_MAX.max(bytes_in(catch_up_limit_ms(self.state), row.replay_rate))
    }

    /// The best target among the eligible synchronous standbys in `ready`: least handicap, then fewest
    /// missing extensions, then highest priority, then least lag.
    pub fn choose<'b>(
        &self,
        ready: impl Iterator<Item = MemberId>,
        server: impl Fn(&MemberId) -> Option<&'b ServerReport>,
    ) -> Option<MemberId> {
        let may = |id: &MemberId| {
            let fit = self.state.member(id).is_some_and(|m| m.is_data_voter() && m.leads());
            fit && self.state.newest_rule().is_some_and(|r| r.rule.names(id) || r.rule.is_leader_only())
        };
        let key = |id: &MemberId| {
            Candidate::<()> {
                lag_bytes: self.lag_bytes(id).unwrap_or(u64::MAX),
                ..Candidate::of(self.state, id, server(id))
            }
            .rank(self.state, id)
        };
        ready.filter(may).max_by_key(key)
    }
}

fn successors<'a>(view: &View<'a>) -> Successors<'a> {
    Successors { state: view.state, leading: view.me.leading.as_ref() }
}

/// Whether `node` is a healthy, reachable data member that streams with little lag.
pub(crate) fn is_ready(view: &View<'_>, node: &NodeId) -> bool {
    let Some(id) = view.state.member_id(node) else { return false };
    let stays = view.state.member(&id).is_some_and(|m| m.is_data_voter() && !m.reinit);
    let heard = view.fresh(&id, view.timing().suspicion_ms).is_some();
    let is_able = !volumes::is_disqualified(view, &id) && inability(view, &id).is_none();
    stays && heard && is_able && successors(view).can_catch_up(&id)
}

fn inability<'a>(view: &View<'a>, member: &MemberId) -> Option<&'a str> {
    let server = view.server_of(member)?;
    if server.wal_damage.is_some() { Some("its WAL is damaged") } else { server.cannot_serve.as_deref() }
}

/// Re-elects the old primary after a switchover to itself, which restarts its server. It keeps its
/// synchronous standbys, since they only have to reconnect.
#[must_use]
pub fn reelect_self(view: &View<'_>) -> Option<Decision> {
    let me = view.my_id()?;
    due(view).filter(|t| t.to.as_ref() == Some(&me.node))?;
    let term = view.term().next();
    let Some(mine) = view.me.recruited.as_ref().filter(|r| r.term == term) else {
        return Some(Decision::act(view, Action::Recruit { term }));
    };
    let evidence: Vec<Evidence> = evidence(view, term).into_iter().filter(|e| e.member == me).collect();
    let rule = view.state.newest_rule().map_or_else(SyncRule::leader_only, |r| r.rule.clone());
    let (parent_tli, tli) = (mine.lineage.timeline, Timeline(view.state.tli_next));
    Some(Decision::ask(Change::BeginAndElect(Ballot { term, leader: me, evidence, rule, parent_tli, tli })))
}

/// After the old primary has shut down cleanly, detaches this standby from it and, on the target, proposes
/// the election.
#[must_use]
pub fn take_over(view: &View<'_>) -> Option<Decision> {
    let target = due(view)?;
    let leader = view.other_leader()?;
    let old = &view.peers.get(&leader.node)?.report;
    let resigned = old.member == *leader && old.promises.resigned >= view.term();
    if !resigned || !old.promises.resigned_clean {
        return None;
    }
    let next = view.term().next();
    let succeeds = target.to.as_ref() == Some(&view.me.node);
    let Some(mine) = view.me.recruited.as_ref().filter(|r| r.term == next) else {
        // Standbys other than the target must also disconnect from the old primary, and can do so during the
        // election.
        let idle = view.server_state() == ServerState::Standby && view.running.is_none();
        // A restarted agent's stale state may show a switchover that has already finished. Its standby must
        // keep streaming in that case.
        let current = view.me.promises.promise < next;
        return (succeeds || (idle && current)).then(|| Decision::act(view, Action::Recruit { term: next }));
    };
    if !succeeds {
        return None;
    }
    if mine.position < old.promises.resigned_at {
        // The target lacks some of the old primary's WAL, so an ordinary election must decide.
        return None;
    }
    Some(Decision::ask(Change::BeginAndElect(ballot(view, old)?)))
}

fn ballot(view: &View<'_>, old: &Report) -> Option<Ballot> {
    let term = view.term().next();
    let leader = view.my_id()?;
    let all = evidence(view, term);
    let evidence: Vec<Evidence> =
        all.into_iter().filter(|e| e.member == leader || e.member == old.member).collect();
    let parent_tli = evidence.iter().find(|e| e.member == leader).map(|e| e.lineage.timeline)?;
    let rule = rule_after(view, &leader, &old.member);
    Some(Ballot { term, leader, evidence, rule, parent_tli, tli: Timeline(view.state.tli_next) })
}

/// The synchronous standbys after a switchover: the current ones without the target. If none is left,
/// `quorum` uses the old primary, which returns as a standby.
fn rule_after(view: &View<'_>, leader: &MemberId, old: &MemberId) -> SyncRule {
    let settings = &view.state.settings;
    let current = view.state.newest_rule().map(|r| r.rule.standbys().clone()).unwrap_or_default();
    // Exclude standbys whose replay an operator has paused: they cannot follow the new timeline until it is
    // resumed.
    let replays = |report: &Report| report.server.as_ref().is_none_or(|server| !server.replay_paused);
    let follows = |m: &MemberId| view.fresh(m, view.timing().suspicion_ms).is_some_and(replays);
    let mut standbys: BTreeSet<MemberId> =
        current.into_iter().filter(|m| m != leader && follows(m)).collect();
    if settings.durability == Durability::Async {
        return SyncRule::leader_only();
    }
    let across = |m: &MemberId| view.state.zone_allows(&leader.node, &m.node);
    if standbys.iter().any(across) {
        standbys.retain(across);
    }
    if standbys.is_empty() && settings.durability == Durability::Quorum {
        standbys.insert(old.clone());
    }
    let acks = settings.acks.min(u32::try_from(standbys.len()).unwrap_or(u32::MAX));
    SyncRule::new(standbys, acks).unwrap_or_else(|_| SyncRule::leader_only())
}
