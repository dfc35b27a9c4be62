//! Coming (back) to a leader: follow, rewind, re-clone, in that order.
//!
//! A member whose WAL has left the leader's history must be rebuilt, and a
//! member that is rebuilt throws a vote away: so it leaves the commit rule
//! first (C-10), unless it never attached under it (O-8). Its promise goes on
//! counting; its position says nothing until it has caught up.

use alloc::string::String;
use core::time::Duration;

use cluster::command::{Change, Kind, Member, MemberState};
use cluster::election_state::RebuildMethod;
use cluster::mutant::{Mutant, on};
use cluster::report::{ServerReport, ServerState};
use cluster::state::{Election, Phase};
use cluster::{Action, Lineage, MemberId, Term, Time, Timeline};

use crate::replication::reclone::{self, RecloneStep};
use crate::replication::{pause, upstream};
use crate::state::View;
use crate::state::retry::{REWIND_TRIES_MAX, backoff};
use crate::verdict::{Decision, WaitReason};

/// Closer than this to the leader's end, and past its switch, is caught up.
pub(crate) const CAUGHT_UP_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// A server that was told whom to follow and does not stream is told again.
pub(crate) const FOLLOW_AGAIN: Duration = Duration::from_secs(3);
/// A standby whose stream has just ended is left to reconnect by itself, since a failover may be about to begin.
const RECONNECT_GRACE: Duration = Duration::from_secs(1);
/// A standby that does not stream from a leader whose server is up is restarted
/// after so long.
pub(crate) const STUCK_LIMIT: Duration = Duration::from_secs(3);
/// The same for one that has streamed in this term: a restart ends its queries, and the likely cause
/// is the network.
const INTERRUPTED_LIMIT: Duration = Duration::from_secs(30);
/// Longest that a stopped server waits for a term to open without it.
const START_DEFERRAL: Duration = Duration::from_millis(400);
/// A standby that runs and does not stream from a primary that it reaches for so long
/// (its WAL is gone there, say) is rebuilt.
pub(crate) const FOLLOW_LIMIT: Duration = Duration::from_secs(45);
/// The same directly after a clone, when another is unlikely to help.
const CLONED_FOLLOW_LIMIT: Duration = Duration::from_secs(600);
/// How the reason for the quarantine of another cluster's data directory begins.
const FOREIGN: &str = "the data directory belongs to another cluster";

/// What a member that does not lead has to do about its server.
#[must_use]
pub fn rejoin(view: &View<'_>) -> Decision {
    let (Some(leader), Some(me), Some(record)) = (view.other_leader(), view.my_id(), view.my_member()) else {
        return Decision::wait(WaitReason::Membership);
    };
    let Some(server) = view.server() else { return Decision::wait(WaitReason::FirstProbe) };
    if let Some(decision) =
        barred(view, &me, record, server).or_else(|| pause::decide(view, record, server, leader))
    {
        return decision;
    }
    match next_step(view, record, server, leader) {
        RejoinStep::Nothing => update_member_state(view, &me, record, server),
        RejoinStep::Follow if defers_start(view, server) => {
            Decision::wait(WaitReason::Opening(leader.node.clone()))
        }
        RejoinStep::Follow => follow(view, &upstream::choose(view, leader), server),
        RejoinStep::Wait(why) => Decision::wait(why),
        RejoinStep::Rewind => rebuild(view, &me, record, leader, false),
        RejoinStep::Clone => rebuild(view, &me, record, leader, true),
        RejoinStep::Repair => repair(view, &me, record, server, leader),
    }
}

/// Works toward a clone, and tries the old data whenever that has to wait.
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

/// Whether our server is down and running standbys can open the term. Streaming to a server that has to catch up
/// would compete with them while clients wait.
fn defers_start(view: &View<'_>, server: &ServerReport) -> bool {
    let runs = |member: &&MemberId| {
        let report = view.fresh(member, view.timing().suspicion_ms);
        report.and_then(|r| r.server.as_ref()).is_some_and(|s| s.state == ServerState::Standby)
    };
    server.state == ServerState::Down
        && view.phase() == Phase::Elected
        && view.now.since(view.timers.phase_since) < START_DEFERRAL
        && view.state.newest_rule().is_some_and(|r| r.rule.is_acked_by(r.rule.standbys().iter().filter(runs)))
}

/// Its directory is for an operator to look at.
pub(crate) fn barred(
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
            return Some(leave_first(view, me, true));
        }
        return Some(stopped(server, WaitReason::Operator(why.clone())));
    }
    foreign(view, me, record, server)
        .or_else(|| Some(Decision::wait(WaitReason::Operator(unfit(record, server)?))))
}

/// `leader`: from whose server ours is to stream. Told once, a running server keeps trying by itself; it is told again now and
/// then in case something was lost.
fn follow(view: &View<'_>, leader: &MemberId, server: &ServerReport) -> Decision {
    let term = view.term();
    // A start succeeds if the server accepts connections before its recovery fails.
    if server.recovery_failed && view.now < view.me.repair.failed_at + backoff(view.me.failed_recoveries) {
        let why = server.trouble.clone().unwrap_or_default();
        return Decision::wait(WaitReason::Retry { what: "follow", why });
    }
    let following = view.me.following.as_ref();
    let in_reconnect_grace = view.me.streamed == term
        && server.work.is_none()
        && view.me.not_streaming_since.is_some_and(|t| view.now.since(t) < RECONNECT_GRACE);
    let told = following.is_some_and(|(t, l, at)| {
        *t == term && l == leader && (in_reconnect_grace || view.now.since(*at) < FOLLOW_AGAIN)
    });
    // A restart that is under way has the server down; it is not broken off.
    let restarting =
        matches!(view.running, Some(Action::Follow { term: t, restart: true, .. }) if *t == term);
    let restart = restarting || is_stuck(view, leader, server);
    if told && !restart && matches!(server.state, ServerState::Standby | ServerState::Starting) {
        return Decision::default();
    }
    Decision::act(view, Action::Follow { term, leader: leader.clone(), restart })
}

/// Told whom to follow, with that leader's server up, and it gets nowhere. One
/// that was reading a record which its old leader never finished asks for the
/// segment in which that would go on, beyond the place where the new timeline
/// begins, for ever; a start reads again from what is whole. Tried once until it streams.
fn is_stuck(view: &View<'_>, leader: &MemberId, server: &ServerReport) -> bool {
    let told = view.me.following.as_ref().is_some_and(|(t, from, _)| *t == view.term() && from == leader);
    let interrupted = INTERRUPTED_LIMIT + view.added_failure_timeout();
    // Before the term opens, it may only have streamed the end of the old timeline, and all commits may wait for it.
    let has_followed = view.me.streamed == view.term() && view.phase() == Phase::Open;
    let limit = if has_followed { interrupted } else { STUCK_LIMIT };
    let limit = limit + view.lossy_link_timeout();
    !on(Mutant::TornForever) && told && starves(view, server, limit) && view.me.restarted < view.term()
}

#[derive(Debug, PartialEq, Eq)]
enum RejoinStep {
    Nothing,
    Follow,
    Rewind,
    Clone,
    Repair,
    Wait(WaitReason),
}

fn next_step(view: &View<'_>, record: &Member, server: &ServerReport, leader: &MemberId) -> RejoinStep {
    // Before the term is open nobody is let out of its rule, and it may open by us.
    let bound = |me| view.phase() != Phase::Open && view.state.is_bound(&me, view.me.vows.attached);
    let remake = record.reinit && view.me.rebuilt != view.term() && !view.my_id().is_some_and(bound);
    if remake || view.me.vows.rebuilding == Some(RebuildMethod::Clone) || server.state == ServerState::Empty {
        return RejoinStep::Clone;
    }
    if view.me.vows.rebuilding == Some(RebuildMethod::Rewind) {
        // Begun by an agent that died meanwhile: what it left can't be trusted.
        let ours = view.me.failures.contains_key("rewind") || view.running.is_some();
        return if rewound_enough(view) || !ours { RejoinStep::Clone } else { RejoinStep::Rewind };
    }
    if upstream::streams_from(view, server, &upstream::choose(view, leader)) {
        return RejoinStep::Nothing;
    }
    if view.me.vows.promise > view.term() {
        return RejoinStep::Wait(WaitReason::Opening(view.me.node.clone()));
    }
    if server.streaming == Some(view.term()) {
        return RejoinStep::Follow;
    }
    let clone_due = reclone::is_due(view);
    if view.me.rebuilt == view.term() && !reclone::keeps_failing(view) {
        return if clone_due && view.leader_is_up() { RejoinStep::Repair } else { RejoinStep::Follow };
    }
    let Some(lineage) = view.leader_lineage() else {
        return RejoinStep::Wait(WaitReason::LeaderLineage(view.term()));
    };
    match (diverged(server, &lineage), clone_due) {
        // Without a running primary, we keep our vote for the next election. We do not attach either: that would bind
        // us to the rule of this term, which then could not open without us.
        (true, _) | (_, true) if !view.leader_is_up() => {
            RejoinStep::Wait(WaitReason::Opening(leader.node.clone()))
        }
        (true, _) if rewound_enough(view) => RejoinStep::Clone,
        (true, _) => RejoinStep::Rewind,
        (false, true) => RejoinStep::Repair,
        (false, false) => RejoinStep::Follow,
    }
}

fn rewound_enough(view: &View<'_>) -> bool {
    view.me.failures.get("rewind").is_some_and(|f| f.of_the_data >= REWIND_TRIES_MAX)
}

/// Our own comparison of histories; `pg_rewind`'s word that none is needed is
/// false on 15 and older (C-11).
fn diverged(server: &ServerReport, leader: &Lineage) -> bool {
    let unknown = server.lineage.timeline == Timeline(0);
    let history_file_missing = leader.ancestors.is_empty() && leader.timeline == server.lineage.timeline;
    !unknown && !history_file_missing && !server.lineage.can_follow(server.end, leader)
}

/// The leader, if our server runs and has long got no WAL from it although it answers us. A new copy
/// is no cure for a network that is down.
#[must_use]
pub fn stranded_by<'a>(view: &View<'a>) -> Option<&'a MemberId> {
    let reached = view.me.leader_alive.is_some_and(|t| view.now.since(t) < view.failure_timeout());
    let observed = view.leader_leading().is_some();
    let cloned = view.me.rebuilt == view.term() && !view.me.rewound;
    let limit = if cloned { CLONED_FOLLOW_LIMIT } else { FOLLOW_LIMIT } + view.added_failure_timeout();
    let stranded = reached && observed && view.server().is_some_and(|s| starves(view, s, limit));
    view.other_leader().filter(|_| stranded && !view.timers.link.is_lossy(view.now))
}

/// A standby with nothing to replay that has got no WAL for `limit`. The time in which we heard of no leader
/// that is up says nothing of it.
fn starves(view: &View<'_>, server: &ServerReport, limit: Duration) -> bool {
    let long = |since: Option<Time>| since.is_some_and(|t| view.now.since(t) >= limit);
    let waits = long(view.me.not_streaming_since) && long(view.timers.leader_up_since);
    // A start that is under way has a limit of its own.
    let started = server.state == ServerState::Starting && view.running.is_none();
    (server.state == ServerState::Standby || started) && waits && !upstream::is_replaying(view)
}

/// A database with another system identifier is somebody else's.
fn foreign(view: &View<'_>, me: &MemberId, record: &Member, server: &ServerReport) -> Option<Decision> {
    let known = view.state.sysid;
    if known == 0 || server.sysid == 0 || server.sysid == known || server.state == ServerState::Empty {
        return None;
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
    let state = MemberState::Quarantined { why: why.clone() };
    let change =
        Change::SetMemberState { member: me.clone(), state, attached: view.me.vows.attached, rebuilt: None };
    Some(Decision { command: Some(change), ..stopped(server, WaitReason::Operator(why)) })
}

/// It is down and says why it can't be started: nothing is tried and nothing is
/// made anew over it, unless an operator asked for that.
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
        return leave_first(view, me, reclone::is_due(view) || view.server_state() == ServerState::Empty);
    }
    // A leader whose opening waits for us can only be helped by a copy of it.
    if view.phase() != Phase::Open && !view.leader_is_up() {
        return Decision::wait(WaitReason::Opening(leader.node.clone()));
    }
    // Where our old copy may still be needed it stays until the new one is whole.
    // A witness has no database that could be rewound.
    let clone = clone || record.kind != Kind::Data || view.phase() != Phase::Open || view.state.is_needed(me);
    let (term, leader) = (view.term(), leader.clone());
    // With it come the roles that a copy is made through, and what a rewind reads.
    let checkpointed = view.leader_leading().is_some_and(|l| l.checkpointed);
    if !checkpointed && !on(Mutant::Uncheckpointed) && (view.phase() == Phase::Open || view.term() == Term(1))
    {
        return Decision::wait(WaitReason::LeaderCheckpoint);
    }
    if clone {
        if let Some(f) = view.me.failures.get("clone").filter(|_| view.now < view.me.repair.next_clone) {
            return Decision::wait(WaitReason::Retry { what: "clone", why: f.why.clone() });
        }
        return Decision::act(view, Action::Clone { term, leader });
    }
    Decision::act(view, Action::Rewind { term, leader })
}

/// C-10: out of every rule that we may have acknowledged under, then our
/// position counts no longer, and only then the directory may be touched.
///
/// An `unusable` standby that nothing can replace stays in the rule, like a sole standby. The store cannot
/// see that commits are already blocked, so the request names no term that would bind the member.
fn leave_first(view: &View<'_>, me: &MemberId, unusable: bool) -> Decision {
    let attached =
        if unusable && reclone::cannot_be_replaced(view) { Term(0) } else { view.me.vows.attached };
    if view.state.is_bound(me, attached) {
        return Decision { wants_out: true, ..Decision::wait(WaitReason::LeavingRule) };
    }
    let state = MemberState::Clone;
    Decision::ask(Change::SetMemberState { member: me.clone(), state, attached, rebuilt: None })
}

/// It streams: let its standing follow.
fn update_member_state(view: &View<'_>, me: &MemberId, record: &Member, server: &ServerReport) -> Decision {
    let attached = view.me.vows.attached;
    let rebuilt = view.me.rebuilt_by;
    let ask = |state| Decision::ask(Change::SetMemberState { member: me.clone(), state, attached, rebuilt });
    // (g): before it must drop WAL that somebody may need it stands back. Once out of the
    // rule it may drop that, and is well again.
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
    // A leader may have to wait for us before it can open: then the position it
    // was elected on is what its timeline begins at.
    let election = view.state.election().filter(|e| server.lineage.timeline == e.tli);
    let switch = election.map(Election::earliest_switch);
    let end = view.leader_leading().map(|l| l.end);
    // Copied anew while a rule went on naming us, we count again only with all
    // that we ever acknowledged: what the leader had after the copy was made.
    let named = view.my_id().is_some_and(|me| view.state.is_in_rules(&me));
    let leader = view.other_leader().and_then(|l| view.peers.get(&l.node));
    let since = leader.is_some_and(|h| h.at > view.timers.standing_since);
    let lag_bytes_max = if named { 0 } else { CAUGHT_UP_BYTES_MAX };
    // A delayed one replays late because it is told to.
    let delayed = view.my_member().is_some_and(|m| m.tags.delay_s > 0);
    let has = if delayed { server.end } else { server.replay };
    switch.zip(end).is_some_and(|(switch, end)| {
        has > switch && end.bytes_past(has) <= lag_bytes_max && (since || !named)
    })
}
