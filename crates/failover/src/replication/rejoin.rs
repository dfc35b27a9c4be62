//! Makes a standby follow the primary: by streaming if possible, otherwise by a rewind, or else by a
//! re-clone.
//!
//! A rewind or re-clone discards WAL that an election may need. The member therefore leaves the synchronous
//! standbys first, unless it never followed the primary that lists it. Its WAL position counts in elections
//! again once it has caught up.

use alloc::string::String;
use core::time::Duration;

use cluster::command::{Change, Kind, Member, MemberState};
use cluster::election_state::RebuildMethod;
use cluster::manual_promotion::QUARANTINE_PREFIX;
use cluster::mutant::{Mutant, on};
use cluster::report::{ServerReport, ServerState};
use cluster::state::{Election, Phase};
use cluster::{Action, Lineage, MemberId, Term, Time, Timeline};

use crate::replication::reclone::{self, RecloneStep};
use crate::replication::{attach_order, pause, upstream};
use crate::state::retry::{ActionKind, REWIND_TRIES_MAX, backoff};
use crate::state::{KEEP_UP_MS, View, bytes_in};
use crate::verdict::{Decision, WaitReason};

/// A standby that lags by no more than this keeps up, however slowly it advances.
const CAUGHT_UP_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The interval at which `Follow` is repeated for a server that does not stream.
pub(crate) const FOLLOW_AGAIN: Duration = Duration::from_secs(3);
/// A standby whose stream has just ended is left to reconnect by itself, since a failover may be about to begin.
const RECONNECT_GRACE: Duration = Duration::from_secs(1);
/// A standby that does not stream from a running primary is restarted after this long.
pub(crate) const STUCK_LIMIT: Duration = Duration::from_secs(3);
/// Replaces `STUCK_LIMIT` for a standby that has already streamed in this term. It is longer because the
/// network is the likely cause, and a restart would end the standby's queries.
const INTERRUPTED_LIMIT: Duration = Duration::from_secs(30);
/// A running standby that reaches the primary but cannot stream for this long is re-cloned. If the WAL
/// that it needs is known to be missing, `STUCK_LIMIT` applies instead.
pub(crate) const FOLLOW_LIMIT: Duration = Duration::from_secs(45);
/// Replaces `FOLLOW_LIMIT` right after a clone, when another clone is unlikely to help.
const CLONED_FOLLOW_LIMIT: Duration = Duration::from_secs(600);
/// The prefix of the quarantine reason for a data directory of another cluster.
const FOREIGN: &str = "the data directory belongs to another cluster";

/// The next step of a member that is not the primary.
#[must_use]
pub fn rejoin(view: &View<'_>) -> Decision {
    let (Some(leader), Some(me), Some(record)) = (view.other_leader(), view.my_id(), view.my_member()) else {
        return Decision::wait(WaitReason::Membership);
    };
    let Some(server) = view.server() else { return Decision::wait(WaitReason::FirstProbe) };
    if let Some(decision) =
        needs_operator(view, &me, record, server).or_else(|| pause::decide(view, record, server, leader))
    {
        return decision;
    }
    match next_step(view, record, server, leader) {
        RejoinStep::Nothing => update_member_state(view, &me, record, server),
        RejoinStep::Follow if attach_order::must_wait(view, server) => {
            Decision::wait(WaitReason::Opening(leader.node.clone()))
        }
        RejoinStep::Follow => follow(view, &upstream::choose(view, leader), server),
        RejoinStep::Wait(why) => Decision::wait(why),
        RejoinStep::Quarantine(why) => quarantine(view, &me, server, why),
        RejoinStep::Rewind => rebuild(view, &me, record, leader, false),
        RejoinStep::Clone => rebuild(view, &me, record, leader, true),
        RejoinStep::Repair => repair(view, &me, record, server, leader),
    }
}

/// Takes the next step toward a re-clone. While that has to wait, retries following with the existing data
/// directory.
fn repair(
    view: &View<'_>,
    me: &MemberId,
    record: &Member,
    server: &ServerReport,
    leader: &MemberId,
) -> Decision {
    let decision = match reclone::next_step(view) {
        RecloneStep::Follow(waiting) => {
            Decision { wants_out: waiting == Some(WaitReason::LeavingRule), waiting, ..Decision::default() }
        }
        RecloneStep::Check => Decision::act(view, Action::CheckClone { leader: leader.clone() }),
        RecloneStep::Clone => rebuild(view, me, record, leader, true),
    };
    if decision.action.is_some() || decision.command.is_some() {
        return decision;
    }
    let retry = follow(view, &upstream::choose(view, leader), server);
    Decision { action: retry.action, waiting: decision.waiting.or(retry.waiting), ..decision }
}

/// Handles a data directory that needs an operator: one that is quarantined, foreign or cannot be started.
pub(crate) fn needs_operator(
    view: &View<'_>,
    me: &MemberId,
    record: &Member,
    server: &ServerReport,
) -> Option<Decision> {
    if let MemberState::Quarantined { why } = &record.state
        && !record.reinit
    {
        let is_ours_again = why.starts_with(FOREIGN) && server.sysid == view.state.sysid;
        if is_ours_again || server.state == ServerState::Empty {
            return Some(enter_clone_state(view, me, true));
        }
        return Some(stopped(server, WaitReason::Operator(why.clone())));
    }
    if view.state.is_former_sysid(server.sysid) {
        return None;
    }
    foreign(view, me, record, server)
        .or_else(|| Some(Decision::wait(WaitReason::Operator(unfit(record, server)?))))
}

/// Points the server at the upstream `leader`. PostgreSQL retries by itself, but the action is repeated
/// periodically in case it had no effect.
fn follow(view: &View<'_>, leader: &MemberId, server: &ServerReport) -> Decision {
    let term = view.term();
    // Failed recoveries need their own backoff, because a start counts as successful if the server accepts
    // connections before recovery fails.
    if server.recovery_failed && view.now < view.me.repair.failed_at + backoff(view.me.failed_recoveries) {
        let why = server.trouble.clone().unwrap_or_default();
        return Decision::wait(WaitReason::Retry { what: ActionKind::Follow, why });
    }
    let following = view.me.following.as_ref();
    let in_reconnect_grace = view.me.streamed == term
        && server.work.is_none()
        && view.me.not_streaming_since.is_some_and(|t| view.now.since(t) < RECONNECT_GRACE);
    let told = following.is_some_and(|(t, l, at)| {
        *t == term && l == leader && (in_reconnect_grace || view.now.since(*at) < FOLLOW_AGAIN)
    });
    // Let a restart in progress continue, even though the server is reported as down meanwhile.
    let restarting =
        matches!(view.running, Some(Action::Follow { term: t, restart: true, .. }) if *t == term);
    let restart = restarting || is_stuck(view, leader, server);
    if told && !restart && matches!(server.state, ServerState::Standby | ServerState::Starting) {
        return Decision::default();
    }
    Decision::act(view, Action::Follow { term, leader: leader.clone(), restart })
}

/// Whether to restart a standby that cannot stream from a running primary. A restart is tried only once.
///
/// If the old primary left a partial WAL record, the standby keeps requesting the segment with the rest of
/// that record, which lies beyond the switch point. After a restart, it resumes from the last complete
/// record.
fn is_stuck(view: &View<'_>, leader: &MemberId, server: &ServerReport) -> bool {
    let told = view.me.following.as_ref().is_some_and(|(t, from, _)| *t == view.term() && from == leader);
    let interrupted = INTERRUPTED_LIMIT + view.added_failure_timeout();
    // Until the new primary accepts writes, use the shorter timeout: the standby may have streamed only the
    // end of the old timeline, and all commits may be waiting for it.
    let has_followed = view.me.streamed == view.term() && view.phase() == Phase::Open;
    let limit = if has_followed { interrupted } else { STUCK_LIMIT };
    let limit = limit + view.lossy_link_timeout();
    !on(Mutant::TornForever) && told && lacks_wal_for(view, server, limit) && view.me.restarted < view.term()
}

#[derive(Debug, PartialEq, Eq)]
enum RejoinStep {
    Nothing,
    Follow,
    Rewind,
    Clone,
    Repair,
    Quarantine(String),
    Wait(WaitReason),
}

fn next_step(view: &View<'_>, record: &Member, server: &ServerReport, leader: &MemberId) -> RejoinStep {
    // Postpone a requested re-clone while the new primary may need this standby's acknowledgment to open its
    // term.
    let bound = |me| {
        view.phase() != Phase::Open && view.state.must_leave_rules_to_rebuild(&me, view.me.promises.attached)
    };
    let remake = record.reinit && view.me.rebuilt != view.term() && !view.my_id().is_some_and(bound);
    if remake
        || view.me.promises.rebuilding == Some(RebuildMethod::Clone)
        || server.state == ServerState::Empty
        || view.state.is_former_sysid(server.sysid)
    {
        return RejoinStep::Clone;
    }
    if view.me.promises.rebuilding == Some(RebuildMethod::Rewind) {
        // If a previous agent process died during the rewind, the directory cannot be trusted.
        let ours = view.me.failures.contains_key(&ActionKind::Rewind) || view.running.is_some();
        return if rewind_attempts_exhausted(view) || !ours { RejoinStep::Clone } else { RejoinStep::Rewind };
    }
    if upstream::streams_from(view, server, &upstream::choose(view, leader)) {
        return RejoinStep::Nothing;
    }
    if view.me.promises.promise > view.term() {
        return RejoinStep::Wait(WaitReason::Opening(view.me.node.clone()));
    }
    if server.streaming == Some(view.term()) {
        return RejoinStep::Follow;
    }
    if let Some(step) = after_manual_promotion(view, record, server, leader) {
        return step;
    }
    let clone_due = reclone::is_due(view);
    if view.me.rebuilt == view.term() && !reclone::keeps_failing(view) {
        if has_rewind_failed(view, server) {
            return RejoinStep::Clone;
        }
        return if clone_due && view.leader_is_up() { RejoinStep::Repair } else { RejoinStep::Follow };
    }
    let Some(lineage) = view.leader_lineage() else {
        return RejoinStep::Wait(WaitReason::LeaderLineage(view.term()));
    };
    match (diverged(server, &lineage), clone_due) {
        // While the primary is down, do not rebuild, because the next election might need this member's WAL.
        // Do not follow the primary either. This member could then no longer leave the term's `SyncRule`, and
        // the term could not open without this member.
        (true, _) | (_, true) if !view.leader_is_up() => {
            RejoinStep::Wait(WaitReason::Opening(leader.node.clone()))
        }
        // `pg_rewind` finds the pages to replace by reading the local WAL.
        (true, _) if rewind_attempts_exhausted(view) || server.wal_damage.is_some() => RejoinStep::Clone,
        // A rewind would keep the hint bits of commits that a restore has discarded. A delayed standby may not have
        // replayed them, and then only removes WAL.
        (true, _) if view.state.is_superseded(server) && record.tags.delay_s == 0 => RejoinStep::Clone,
        (true, _) => RejoinStep::Rewind,
        (false, true) => RejoinStep::Repair,
        (false, false) => RejoinStep::Follow,
    }
}

/// The next step of a member whose server was promoted without an election; `None` for any other member.
fn after_manual_promotion(
    view: &View<'_>,
    record: &Member,
    server: &ServerReport,
    leader: &MemberId,
) -> Option<RejoinStep> {
    let manual = view.manual_promotion();
    // An election may have adopted the promotion, and a later one may have passed this member over after all.
    let adoption = view.state.own_elections().iter().rfind(|election| {
        election.adopts_parent
            && election.leader.node == view.me.node
            && server.lineage.contains(election.tli)
    });
    let at = manual.as_ref().map(|manual| manual.position).or(adoption.map(|election| election.base))?.lsn;
    // After a rebuild, the WAL can end on an adopted timeline until the rest is streamed.
    if view.me.rebuilt == view.term() {
        return None;
    }
    let is_kept = |lineage: &Lineage| adoption.is_some_and(|election| lineage.contains(election.tli));
    if manual.is_none() && view.leader_lineage().is_none_or(|lineage| is_kept(&lineage)) {
        return None;
    }
    let Some(lineage) = view.leader_lineage().filter(|_| view.leader_is_up()) else {
        return Some(RejoinStep::Wait(WaitReason::Opening(leader.node.clone())));
    };
    let has_commits = manual.is_none_or(|manual| manual.may_have_commits(server))
        || (adoption.is_some() && !is_kept(&lineage));
    // The commits of a member that was declared dead have been given up. Its history may come from another store.
    let is_given_up = record.state == MemberState::Clone
        && view.state.last_lossy_term().is_some_and(|term| term > view.me.promises.attached);
    if has_commits && !record.reinit && !is_given_up && !on(Mutant::ManualDiscarded) {
        let before = if record.state == MemberState::Voter { "" } else { "before it had caught up, " };
        let why =
            alloc::format!("{before}{QUARANTINE_PREFIX} at {at}, and has commits that the primary lacks");
        return Some(RejoinStep::Quarantine(why));
    }
    // `pg_rewind` cannot tell two timelines apart that have the same ID and switch point.
    let is_ambiguous = lineage.contains(server.lineage.timeline);
    Some(if is_ambiguous || rewind_attempts_exhausted(view) { RejoinStep::Clone } else { RejoinStep::Rewind })
}

/// Quarantines a standby that was started without its standby file, unless it is the only copy within reach.
/// Such a start begins no new timeline, so its WAL would pass for that of the member which was elected.
pub(crate) fn started_as_primary(view: &View<'_>) -> Option<Decision> {
    let server = view.server().filter(|server| server.ran_as_primary && server.sysid == view.state.sysid)?;
    let (me, record) = (view.my_id()?, view.my_member()?);
    let election =
        view.state.own_elections().iter().rfind(|election| election.tli == server.lineage.timeline)?;
    let has_followed = election.leader.node != me.node && view.me.promises.attached >= election.term;
    let is_candidate = record.state == MemberState::Voter && !record.reinit && !view.i_lead();
    let is_reachable =
        |other: &MemberId| *other != me && view.fresh(other, view.timing().suspicion_ms).is_some();
    if !has_followed || !is_candidate || !view.data_voters().any(|(other, _)| is_reachable(&other)) {
        return None;
    }
    Some(quarantine(view, &me, server, "its server was started as a primary without an election".into()))
}

/// Whether a rewound server has started, and still cannot follow the primary.
fn has_rewind_failed(view: &View<'_>, server: &ServerReport) -> bool {
    view.me.rewound
        && server.state == ServerState::Standby
        && view.leader_is_up()
        && view.leader_lineage().is_some_and(|lineage| diverged(server, &lineage))
        && !on(Mutant::RewindTrusted)
}

fn rewind_attempts_exhausted(view: &View<'_>) -> bool {
    view.me.failures.get(&ActionKind::Rewind).is_some_and(|f| f.may_be_data_fault >= REWIND_TRIES_MAX)
}

/// Whether the server's timeline history has diverged from the primary's. `pg_rewind` is not asked, because
/// up to PostgreSQL 15 it can wrongly report that no rewind is needed.
fn diverged(server: &ServerReport, leader: &Lineage) -> bool {
    let unknown = server.lineage.timeline == Timeline(0);
    let history_file_missing = leader.ancestors.is_empty() && leader.timeline == server.lineage.timeline;
    // The data files can hold changes from WAL that is no longer readable.
    let damage_diverges = server.wal_damage.is_some_and(|damage| match leader.end_of(damage.timeline) {
        Some(switch) => damage.reached > switch,
        None => damage.timeline != leader.timeline,
    });
    let can_follow =
        server.lineage.can_follow(server.end, leader) && (!damage_diverges || on(Mutant::DamagedFollows));
    !unknown && !history_file_missing && !can_follow
}

/// Returns the primary if it is reachable, yet the running local server has received no WAL from it for too
/// long. An unreachable primary does not count, because a re-clone cannot fix a network fault.
#[must_use]
pub fn stranded_by<'a>(view: &View<'a>) -> Option<&'a MemberId> {
    let reached = view.me.leader_alive.is_some_and(|t| view.now.since(t) < view.failure_timeout());
    let observed = view.leader_leading().is_some();
    let cloned = view.me.rebuilt == view.term() && !view.me.rewound;
    let limit = if cloned {
        CLONED_FOLLOW_LIMIT + view.added_failure_timeout()
    } else if waits_in_vain(view) {
        STUCK_LIMIT
    } else {
        FOLLOW_LIMIT + view.added_failure_timeout()
    };
    let stranded = reached && observed && view.server().is_some_and(|s| lacks_wal_for(view, s, limit));
    view.other_leader().filter(|_| stranded && !view.timers.link.is_lossy(view.now))
}

/// Whether only a clone can help. A cascading standby may still get the WAL from its upstream, and a delayed
/// one is useful for its old data.
fn waits_in_vain(view: &View<'_>) -> bool {
    let is_ordinary = view.my_member().is_some_and(|m| m.tags.upstream.is_none() && m.tags.delay_s == 0);
    let is_missing = view.me.wal_missing_on.as_ref().is_some_and(|on| view.other_leader() == Some(on));
    // Streaming replaces damaged WAL at once, unless the primary's copy is damaged too.
    let is_damaged = view.server().is_some_and(|server| server.wal_damage.is_some());
    is_ordinary && (is_missing || is_damaged)
}

/// Whether the standby has nothing to replay and has received no WAL for `limit` while the primary was up.
fn lacks_wal_for(view: &View<'_>, server: &ServerReport, limit: Duration) -> bool {
    let long = |since: Option<Time>| since.is_some_and(|t| view.now.since(t) >= limit);
    let waits = long(view.me.not_streaming_since) && long(view.timers.leader_up_since);
    // Ignore a starting server while an action is running, because the start has its own timeout.
    let started = server.state == ServerState::Starting && view.running.is_none();
    (server.state == ServerState::Standby || started) && waits && !upstream::is_replaying(view)
}

/// Quarantines the member if its database has another system identifier.
fn foreign(view: &View<'_>, me: &MemberId, record: &Member, server: &ServerReport) -> Option<Decision> {
    let known = view.state.sysid;
    if known == 0 || server.sysid == 0 || server.sysid == known || server.state == ServerState::Empty {
        return None;
    }
    if view.me.promises.promise > view.term() {
        // The directory may belong to a major upgrade that this member's cluster state does not show yet.
        return Some(Decision::wait(WaitReason::NewerState));
    }
    let why = alloc::format!(
        "{FOREIGN} (system identifier {}, expected {known}); move it \
         aside, or run 'tanist reinit {}' to replace it",
        server.sysid,
        me.node
    );
    if record.reinit {
        return None;
    }
    Some(quarantine(view, me, server, why))
}

fn quarantine(view: &View<'_>, me: &MemberId, server: &ServerReport, why: String) -> Decision {
    let state = MemberState::Quarantined { why: why.clone() };
    let change = Change::SetMemberState {
        member: me.clone(),
        state,
        attached: view.me.promises.attached,
        rebuilt: None,
    };
    Decision { command: Some(change), ..stopped(server, WaitReason::Operator(why)) }
}

/// Why the stopped server must be neither started nor re-cloned, unless an operator requests a re-clone.
fn unfit(record: &Member, server: &ServerReport) -> Option<String> {
    let unfit = server.unfit && server.state == ServerState::Down && !record.reinit;
    unfit.then(|| server.trouble.clone().unwrap_or_default())
}

fn stopped(server: &ServerReport, why: WaitReason) -> Decision {
    let runs = !matches!(server.state, ServerState::Down | ServerState::Empty);
    Decision { action: runs.then_some(Action::Stop), waiting: Some(why), ..Decision::default() }
}

fn rebuild(view: &View<'_>, me: &MemberId, record: &Member, leader: &MemberId, clone: bool) -> Decision {
    if record.state != MemberState::Clone {
        return enter_clone_state(
            view,
            me,
            reclone::is_due(view) || view.server_state() == ServerState::Empty,
        );
    }
    // Before the term opens, clone only from a running primary, which may be waiting for this standby.
    if view.phase() != Phase::Open && !view.leader_is_up() {
        return Decision::wait(WaitReason::Opening(leader.node.clone()));
    }
    // Clone instead of rewinding if an election might still need the local WAL, because a clone keeps the old
    // directory until it completes. A WAL witness is always cloned, since it has no database to rewind.
    let clone = clone || record.kind != Kind::Data || view.phase() != Phase::Open || view.state.is_needed(me);
    let (term, leader) = (view.term(), leader.clone());
    // Wait for the primary's first checkpoint action. It creates the roles that a clone needs, and updates
    // the control file that `pg_rewind` reads.
    let checkpointed = view.leader_leading().is_some_and(|l| l.checkpointed);
    if !checkpointed && !on(Mutant::Uncheckpointed) && (view.phase() == Phase::Open || view.term() == Term(1))
    {
        return Decision::wait(WaitReason::LeaderCheckpoint);
    }
    if clone {
        if let Some(f) =
            view.me.failures.get(&ActionKind::Clone).filter(|_| view.now < view.me.repair.next_clone)
        {
            return Decision::wait(WaitReason::Retry { what: ActionKind::Clone, why: f.why.clone() });
        }
        return Decision::act(view, Action::Clone { term, leader });
    }
    Decision::act(view, Action::Rewind { term, leader })
}

/// Requests member state `Clone`, which must precede any change to the data directory. The member first
/// leaves every synchronous replication rule under which it might have acknowledged commits.
///
/// If its data is unusable and no other standby can replace it, the member stays synchronous, as a sole
/// standby does. Commits are already blocked then, but the store cannot know that. The request therefore sets
/// `attached` to term 0, so that the store accepts it.
fn enter_clone_state(view: &View<'_>, me: &MemberId, unusable: bool) -> Decision {
    let attached =
        if unusable && reclone::cannot_be_replaced(view) { Term(0) } else { view.me.promises.attached };
    if view.state.must_leave_rules_to_rebuild(me, attached) {
        return Decision { wants_out: true, ..Decision::wait(WaitReason::LeavingRule) };
    }
    let state = MemberState::Clone;
    Decision::ask(Change::SetMemberState { member: me.clone(), state, attached, rebuilt: None })
}

/// Advances a streaming member from `Clone` through `Catchup` to `Voter`.
fn update_member_state(view: &View<'_>, me: &MemberId, record: &Member, server: &ServerReport) -> Decision {
    let attached = view.me.promises.attached;
    let rebuilt = view.me.rebuilt_by;
    let ask = |state| Decision::ask(Change::SetMemberState { member: me.clone(), state, attached, rebuilt });
    // A WAL witness at its size limit must stop being synchronous before it may discard WAL.
    if record.kind == Kind::WalWitness && record.state == MemberState::Voter && server.trouble.is_some() {
        return Decision { wants_out: true, ..Decision::wait(WaitReason::LeavingRule) };
    }
    match record.state {
        MemberState::Clone => ask(MemberState::Catchup),
        MemberState::Catchup if caught_up(view, server) => ask(MemberState::Voter),
        MemberState::Catchup
        | MemberState::Voter
        | MemberState::Registered
        | MemberState::Removed
        | MemberState::Quarantined { .. }
        | MemberState::WrittenOff => Decision::default(),
    }
}

fn caught_up(view: &View<'_>, server: &ServerReport) -> bool {
    // The term may be unable to open until this standby catches up. In that case, use the primary's WAL
    // position at its election as the timeline switch point.
    let election = view.state.election().filter(|e| server.lineage.timeline == e.tli);
    let switch = election.map(Election::earliest_switch);
    let end = view.leader_leading().map(|l| l.end);
    // A member that was re-cloned while synchronous must regain everything that it ever acknowledged. It
    // therefore has to reach a position that the primary reported after the clone.
    let named = view.my_id().is_some_and(|me| view.state.is_in_rules(&me));
    // A delayed standby replays late by design, so use its received position.
    let delayed = view.my_member().is_some_and(|m| m.tags.delay_s > 0);
    let rates = &view.me.rates;
    let (has, rate) =
        if delayed { (server.end, rates.received.rate) } else { (server.replay, rates.replayed.rate) };
    if named && view.timers.catch_up_target.is_none_or(|target| has < target) {
        return false;
    }
    switch.zip(end).is_some_and(|(switch, end)| has > switch && keeps_up(end.bytes_past(has), rate))
}

/// Whether a standby that advances at `rate`, in bytes per second, is close to the primary.
pub(crate) fn keeps_up(lag_bytes: u64, rate: u64) -> bool {
    lag_bytes <= CAUGHT_UP_BYTES_MAX.max(bytes_in(KEEP_UP_MS, rate))
}
