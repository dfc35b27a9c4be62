//! Keeps a disk that was restored from a snapshot from losing acknowledged commits.
//!
//! An election takes a member's WAL position as an upper bound of what that member has
//! acknowledged. After a restore that is false, and after a reboot nobody can tell
//! whether there was one. So the position is evidence only while the WAL is verified:
//!
//! ```text
//!              the host reboots                            its files are replaced
//!   Verified ──────────────────▶ Unverified       any ────────────────────────────▶ Restored
//!      ▲                             │                                                 │
//!      └──── it reaches the primary's flush position, is rebuilt, or is promoted ──────┘
//! ```
//!
//! This check only ever makes an election stricter than `ClusterState::apply` requires.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Change, Evidence, MemberState, Trigger};
use cluster::mutant::{Mutant, on};
use cluster::recruited::{is_valid, recruited};
use cluster::report::{ServerState, WalTrust};
use cluster::state::Phase;
use cluster::{ClusterState, Durability, MemberId, NodeId, Position, Term};

use crate::state::{OwnWal, View};
use crate::verdict::{Decision, WaitReason};

/// How long an election after a power loss waits for absent members if the former primary is back.
const ABSENCE_LIMIT: Duration = Duration::from_secs(30);

/// Updates the trust in the local WAL, which is verified once it holds everything that the primary had
/// flushed, or once this member has been promoted.
pub(crate) fn observe(view: &View<'_>) -> OwnWal {
    let mut wal = view.me.wal;
    let in_doubt = wal.trust.is_some_and(|trust| trust != WalTrust::Verified);
    let Some(server) = view.server().filter(|_| in_doubt) else { return wal };
    let on_timeline = view.state.election().is_some_and(|e| e.tli == server.lineage.timeline);
    // The election has shown that this WAL has every acknowledged commit. The term need not be open, because
    // it may end first, and the next election can depend on this position.
    if on_timeline && server.state == ServerState::Primary && view.i_lead() {
        wal.trust = Some(WalTrust::Verified);
    }
    if view.phase() != Phase::Open {
        return wal;
    }
    let term = view.term();
    let heard_at = view.other_leader().and_then(|l| view.peers.get(&l.node)).map(|heard| heard.at);
    let recent = heard_at.is_some_and(|at| at >= wal.reports_from);
    let primary = view.leader_leading().filter(|l| recent && l.writable && l.term == term);
    // Keep the first WAL position that the primary reported as the catch-up target. Under load, a standby
    // never reaches the newest one.
    wal.target = wal.target.filter(|(t, _)| *t == term).or(primary.map(|l| (term, l.end)));
    let reached =
        server.state == ServerState::Standby && wal.target.is_some_and(|(_, end)| server.end >= end);
    if on_timeline && reached {
        wal.trust = Some(WalTrust::Verified);
    }
    wal
}

/// Evaluates [`needed`] with this agent's current reports.
pub(crate) fn needed_now(view: &View<'_>, evidence: &[Evidence]) -> Result<Position, WaitReason> {
    let trust = |node: &NodeId| match view.peers.get(node) {
        Some(heard) if *node != view.me.node => heard.report.wal,
        _ => view.me.wal.trust(),
    };
    let waited = view.now.since(view.timers.phase_since) >= ABSENCE_LIMIT;
    let trusted = former_primary_after_power_loss(view.state, evidence, trust).filter(|_| waited);
    needed(view.state, view.term(), evidence, |node| {
        if Some(node) == trusted { WalTrust::Verified } else { trust(node) }
    })
}

/// Returns the former primary if all responding members have rebooted and none has more WAL than the former
/// primary.
///
/// Its WAL is then trusted. Had its disk been restored from a snapshot, another member would be ahead, unless
/// all members lagged behind that snapshot.
fn former_primary_after_power_loss<'a>(
    state: &ClusterState,
    evidence: &'a [Evidence],
    trust: impl Fn(&NodeId) -> WalTrust,
) -> Option<&'a NodeId> {
    let positioned = || evidence.iter().filter(|e| e.position.is_some());
    let primary = positioned().find(|e| state.leadership.leader.as_ref() == Some(&e.member))?;
    let agrees =
        |e: &Evidence| trust(&e.member.node) == WalTrust::Unverified && e.position <= primary.position;
    (positioned().count() > 1 && positioned().all(agrees)).then_some(&primary.member.node)
}

/// The position that a candidate of `term` must reach so that no acknowledged commit is lost, given that
/// unverified WAL may be an older copy. The error says what the election must wait for.
pub(crate) fn needed(
    state: &ClusterState,
    term: Term,
    evidence: &[Evidence],
    trust: impl Fn(&NodeId) -> WalTrust,
) -> Result<Position, WaitReason> {
    let plain = recruited(state, term, evidence).map_err(WaitReason::Positions)?;
    let with = |wanted: WalTrust| -> Vec<&MemberId> {
        let positioned = evidence.iter().filter(|e| e.position.is_some()).map(|e| &e.member);
        positioned.filter(|m| trust(&m.node) == wanted).collect()
    };
    let (unverified, restored) = (with(WalTrust::Unverified), with(WalTrust::Restored));
    if (unverified.is_empty() && restored.is_empty()) || on(Mutant::RestoredTrusted) {
        return Ok(plain);
    }
    let without = |ignored: &[&MemberId]| {
        let mut rest = evidence.to_vec();
        let ignores = |e: &&mut Evidence| ignored.contains(&&e.member) || restored.contains(&&e.member);
        rest.iter_mut().filter(ignores).for_each(|e| e.position = None);
        recruited(state, term, &rest).ok().map(|position| position.max(plain))
    };
    // After a power loss, any member's disk might have been restored from a snapshot. Require a position that
    // stays safe if any one unverified member's position is ignored.
    let without_any_one = || {
        let each: Option<Vec<Position>> = unverified.iter().map(|m| without(&[m])).collect();
        each?.into_iter().max()
    };
    if let Some(position) = without(&unverified).or_else(without_any_one) {
        return Ok(position);
    }
    let awaited = awaited(state, term, evidence, without(&[]).is_none());
    if awaited.is_empty() {
        // All remaining members with WAL have reported, so the candidate must reach the highest reported
        // position.
        let valid = evidence.iter().filter(|e| is_valid(state, term, e));
        return Ok(valid.filter_map(|e| e.position).fold(plain, Position::max));
    }
    let nodes = |members: Vec<&MemberId>| members.into_iter().map(|m| m.node.clone()).collect();
    Err(WaitReason::UnverifiedWal { restored: nodes(restored), unverified: nodes(unverified), awaited })
}

/// Explains why a proposed term does not begin: a restored member keeps the embedded store from electing a
/// Raft leader while the primary's host is unreachable.
pub(crate) fn explain(view: &View<'_>, decision: &Decision) -> Option<WaitReason> {
    let Some(Change::BeginTerm { trigger: Trigger::Missed { .. }, .. }) = &decision.command else {
        return None;
    };
    let others = view.peers.iter().map(|(node, heard)| (node, heard.report.wal));
    let all = others.chain([(&view.me.node, view.me.wal.trust())]);
    let restored: BTreeSet<NodeId> =
        all.filter(|(_, trust)| *trust == WalTrust::Restored).map(|(node, _)| node.clone()).collect();
    let awaited = BTreeSet::from([view.other_leader()?.node.clone()]);
    let unverified = BTreeSet::new();
    (!restored.is_empty()).then_some(WaitReason::UnverifiedWal { restored, unverified, awaited })
}

/// The members that the election must wait for, because they might have commits that the others lack.
///
/// A member that has lost its data is normally skipped, but not if the election relies on WAL from a restored
/// disk (`rests_on_restored`). Commits are then probably lost, and only an operator can accept that loss.
fn awaited(
    state: &ClusterState,
    term: Term,
    evidence: &[Evidence],
    rests_on_restored: bool,
) -> BTreeSet<NodeId> {
    let durable = state.rules.iter().filter(|r| r.mode != Durability::Async);
    let holders = durable.flat_map(|r| r.rule.standbys().iter().chain([&r.leader]));
    let is_awaited = |member: &&MemberId| {
        let answer = evidence.iter().find(|e| e.member == **member && e.promise == term);
        let has_copy = state
            .member(member)
            .is_some_and(|m| matches!(m.state, MemberState::Voter | MemberState::WrittenOff));
        match answer {
            _ if state.leadership.written_off.contains(*member) => false,
            Some(e) => rests_on_restored && !is_valid(state, term, e),
            None => rests_on_restored || has_copy,
        }
    };
    holders.filter(is_awaited).map(|m| m.node.clone()).collect()
}
