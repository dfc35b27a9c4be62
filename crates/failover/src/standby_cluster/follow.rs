//! Keeps a standby cluster's server on the source's history by streaming, rewinding or re-cloning.
//!
//! Each member connects to the source directly. Members are rebuilt one at a time, so that a complete copy
//! remains if the source is lost. WAL is never discarded because the source is merely behind, and the
//! cluster's own writes only with an operator's consent.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use cluster::command::{Change, Member, MemberState};
use cluster::report::{ServerReport, ServerState};
use cluster::standby_cluster::{FollowAction, Follows, SourceServer};
use cluster::{Action, ClusterState};

use crate::replication::rejoin::{self, FOLLOW_AGAIN, FOLLOW_LIMIT};
use crate::state::View;
use crate::state::retry::{ActionKind, FOLLOW_TRIES_MAX};
use crate::verdict::{Decision, WaitReason};

/// If replay stalls for this long before it reaches the source's newest timeline, it is assumed to be waiting
/// for an incomplete WAL record.
const STUCK_LIMIT: Duration = Duration::from_secs(10);
/// A rewind that would discard more WAL than this needs an operator's consent. Up to this size, a rewind
/// saves a copy of the discarded WAL.
const TAIL_BYTES_MAX: u64 = 256 << 20;

pub(super) fn track(view: &View<'_>, follows: &Follows) -> Decision {
    let (Some(me), Some(record), Some(server)) = (view.my_id(), view.my_member(), view.server()) else {
        return Decision::wait(WaitReason::Membership);
    };
    if let Some(decision) = rejoin::needs_operator(view, &me, record, server) {
        return decision;
    }
    if !follows.source.has_address() {
        return match server.state {
            ServerState::Down => Decision::act(view, Action::StartDisconnected),
            _ => Decision::wait(WaitReason::Source),
        };
    }
    if let Some(Action::Track {
        method: FollowAction::Restart | FollowAction::Rewind | FollowAction::Clone,
        ..
    }) = view.running
    {
        return Decision::default();
    }
    let (attached, rebuilt) = (view.me.promises.attached, view.me.rebuilt_by);
    let stand = |state| Change::SetMemberState { member: me.clone(), state, attached, rebuilt };
    let act = |method| {
        let address = address(view, follows, server);
        Decision::act(view, Action::Track { term: view.term(), address, method })
    };
    if server.is_paused_by_operator() && !record.reinit {
        let why = Some(format!("WAL replay is paused on {}", me.node));
        let command = (view.state.next_restart() == Some(&me.node)).then_some(Change::CancelRestart { why });
        return Decision { command, ..Decision::wait(WaitReason::ReplayPaused) };
    }
    let waiting = match rebuild(view, follows, record, server) {
        Ok(Some(_)) if record.state != MemberState::Clone => return Decision::ask(stand(MemberState::Clone)),
        Ok(Some(_)) if view.me.tracking.look.is_none() => return Decision::default(),
        Ok(Some(action)) => return act(action),
        Ok(None) => None,
        Err(waiting) => Some(waiting),
    };
    if view.state.next_restart() == Some(&me.node) && server.state == ServerState::Standby {
        let done = record.restart != Some(server.postmaster_pid);
        return if done {
            Decision::ask(Change::Restarted { member: me.clone() })
        } else {
            act(FollowAction::Restart)
        };
    }
    let mut decision = stream(view, follows, record, server).map(act).unwrap_or_default();
    // Entering state `Catchup` would clear the pending re-clone request.
    let queued = record.reinit && matches!(waiting, Some(WaitReason::Rebuilt(_)));
    decision.waiting = waiting.or(decision.waiting);
    // A standby that accepts connections is consistent, which is all that a promotion requires.
    if server.state == ServerState::Standby && !queued {
        let steps = [(MemberState::Clone, MemberState::Catchup), (MemberState::Catchup, MemberState::Voter)];
        decision.command = steps.into_iter().find(|(from, _)| *from == record.state).map(|(_, to)| stand(to));
    }
    decision
}

/// The address to stream from: the source's primary, a source server that is ahead, or else the previous
/// address.
fn address(view: &View<'_>, follows: &Follows, server: &ServerReport) -> String {
    let tracking = &view.me.tracking;
    let gives = |s: &&SourceServer| {
        s.primary || (server.end < s.end && server.lineage.can_follow(server.end, &s.lineage))
    };
    let before = tracking.told.as_ref().filter(|told| told.0 == view.term()).map(|told| &told.1);
    let mut known = follows.source.proxies.iter().chain(&follows.source.servers);
    let answered = tracking.source_server().filter(gives).map(|s| &s.address);
    answered.or(before).or(known.next()).cloned().unwrap_or_default()
}

fn stream(
    view: &View<'_>,
    follows: &Follows,
    record: &Member,
    server: &ServerReport,
) -> Option<FollowAction> {
    let tracking = &view.me.tracking;
    let runs = server.state == ServerState::Standby;
    let short =
        |s: &SourceServer| s.primary && s.lineage.ancestors.last().is_some_and(|b| server.replay <= b.end);
    let still = runs && record.tags.delay_s == 0 && view.now.since(tracking.moved) >= STUCK_LIMIT;
    if still && tracking.source_server().is_some_and(short) && tracking.restarted != tracking.leading() {
        return Some(FollowAction::Restart);
    }
    if server.limits_too_low {
        return Some(FollowAction::Restart);
    }
    let well = server.streaming == Some(view.term());
    let Some((term, to, at)) = &tracking.told else {
        return (!well || tracking.look.is_some()).then_some(FollowAction::Stream);
    };
    let same = *term == view.term() && *to == address(view, follows, server);
    (!same || !runs || (!well && view.now.since(*at) >= FOLLOW_AGAIN)).then_some(FollowAction::Stream)
}

/// The rebuild to start now, if one is needed. The error says why a needed rebuild has to wait.
fn rebuild(
    view: &View<'_>,
    follows: &Follows,
    record: &Member,
    server: &ServerReport,
) -> Result<Option<FollowAction>, WaitReason> {
    let fresh = view.me.rebuilt == view.term();
    let asked = record.reinit && !fresh;
    let unable = view
        .me
        .failures
        .get(&ActionKind::FollowSource)
        .is_some_and(|f| f.may_be_data_fault >= FOLLOW_TRIES_MAX);
    let foreign = ![0, view.state.sysid].contains(&server.sysid);
    let useless = !view.me.has_trusted_copy || unable || server.unfit || foreign;
    if server.state == ServerState::Empty || view.me.promises.rebuilding.is_some() || (asked && useless) {
        return Ok(Some(FollowAction::Clone));
    }
    let tracking = &view.me.tracking;
    let Some(remote) = tracking.source_server().filter(|s| s.primary && s.checkpointed) else {
        return if asked { Err(WaitReason::Source) } else { Ok(None) };
    };
    let must = unable || asked;
    let Some(action) = must.then_some(FollowAction::Clone).or(repair_action(view, remote, server)) else {
        return Ok(None);
    };
    // Delay the rebuild: the archive may still supply the missing WAL, and the timeline history of a
    // just-rebuilt server is known only after replay.
    if (action == FollowAction::Clone || fresh) && !must && view.now.since(tracking.moved) < FOLLOW_LIMIT {
        return Ok(None);
    }
    if rebuild_needs_consent(view.state, remote, server) {
        return Err(WaitReason::Operator(format!(
            "this member has writes that are missing from '{}'; run 'tanist site follow LINK --rewind' to \
             discard them",
            follows.source.cluster
        )));
    }
    let others = view.state.members.keys().filter_map(|n| view.state.member_id(n));
    for report in others.filter_map(|id| view.fresh(&id, view.timing().patience_ms)) {
        let standing = view.state.member(&report.member).map(|m| &m.state);
        // If two members start a rebuild simultaneously, the first by name proceeds.
        let first = record.state != MemberState::Clone || report.member.node < view.me.node;
        let at_it = matches!(report.source, Some(Ok(_))) && standing == Some(&MemberState::Clone);
        // Other members do not wait for a member whose clone failed but whose old data is intact.
        let has_failed = |s: &ServerReport| s.trouble.is_some() && s.state != ServerState::Empty;
        let first = first && !report.server.as_ref().is_some_and(has_failed);
        if at_it && (first || report.promises.rebuilding.is_some()) {
            return Err(WaitReason::Rebuilt(report.member.node.clone()));
        }
    }
    Ok(Some(action))
}

/// Whether a rebuild would discard this cluster's own writes or a long stretch of WAL without consent.
pub(super) fn rebuild_needs_consent(
    state: &ClusterState,
    remote: &SourceServer,
    server: &ServerReport,
) -> bool {
    let Some(follows) = state.standby().filter(|_| !state.has_abandoned(server.lineage.timeline)) else {
        return false;
    };
    let own =
        follows.kept_write().is_some_and(|last| follows.rewinds_below <= last.timeline && !remote.has(last));
    let tail = server.end.bytes_past(remote.shared(&server.lineage, server.end));
    own || (follows.rewinds_below <= server.lineage.timeline && tail > TAIL_BYTES_MAX)
}

/// The rebuild, if any, that the server needs to stream from this source again.
fn repair_action(view: &View<'_>, remote: &SourceServer, server: &ServerReport) -> Option<FollowAction> {
    if server.streaming.is_some() {
        return None;
    }
    if view.state.must_rewind_to(remote, &server.lineage, server.end) {
        return Some(FollowAction::Rewind);
    }
    let replayed = server.state == ServerState::Standby && server.end <= server.replay;
    let gone = server.end < remote.oldest && server.lineage.can_follow(server.end, &remote.lineage);
    (replayed && gone).then_some(FollowAction::Clone)
}
