//! Predicts the promises and WAL positions that members would give in an election, from their latest reports.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use cluster::command::Evidence;
use cluster::recruited::is_valid;
use cluster::report::{Report, WalTrust};
use cluster::{ClusterState, ElectionState, Lsn, MemberId, NodeId, Position, Term};

use super::refusal::{AbsentMember, ForecastError, UnreadableWal};
use crate::election::ballot::evidence_of;
use crate::election::{damage, wal_trust};
use crate::state::ClusterSnapshot;
use crate::verdict::WaitReason;

/// The position that the next primary must reach, or why the election would have to wait.
pub(super) fn required_position(
    snapshot: ClusterSnapshot<'_>,
    after: &ClusterState,
    evidence: &[Evidence],
) -> Result<Position, ForecastError> {
    let term = after.leadership.term;
    let trust = |node: &NodeId| snapshot.reports.get(node).map_or(WalTrust::Unverified, |(r, _)| r.wal);
    let Ok(readable) = wal_trust::needed(after, term, evidence, trust) else {
        return Err(ForecastError::WouldLose(absent(snapshot, after, evidence)));
    };
    let needed = damage::including_unreadable(after, term, evidence, readable, |m| snapshot.server_of(m));
    let acknowledged = snapshot.reports.values().filter_map(|(report, _)| report.acknowledged).max();
    let known = needed.max(damage::binding(after, acknowledged));
    // A streaming standby has more WAL than it last reported.
    let streams = |e: &Evidence| {
        is_valid(after, term, e) && snapshot.server_of(&e.member).is_some_and(|s| s.streaming.is_some())
    };
    if evidence.iter().any(streams) {
        return Ok(readable);
    }
    if known > readable
        && let Err(WaitReason::UnreadableWal { needed, readable }) =
            damage::check_readable(after, term, evidence, known)
    {
        return Err(ForecastError::UnreadableWal(UnreadableWal::Everywhere { needed, readable }));
    }
    if relies_on_running_primary(snapshot, after, evidence, needed) {
        return Err(ForecastError::UnreadableWal(UnreadableWal::OnStandbys));
    }
    Ok(needed)
}

/// Whether a standby has damaged WAL, and only the running primary reaches `needed`.
fn relies_on_running_primary(
    snapshot: ClusterSnapshot<'_>,
    after: &ClusterState,
    evidence: &[Evidence],
    needed: Position,
) -> bool {
    let is_damaged = |e: &Evidence| snapshot.server_of(&e.member).is_some_and(|s| s.wal_damage.is_some());
    let runs = |e: &Evidence| snapshot.reports.get(&e.member.node).is_some_and(|(r, _)| r.leading.is_some());
    let reaches = |e: &&Evidence| is_valid(after, after.leadership.term, e) && e.position >= Some(needed);
    evidence.iter().any(is_damaged) && evidence.iter().any(runs) && evidence.iter().filter(reaches).all(runs)
}

/// The members that the election needs but that have no valid position.
fn absent(snapshot: ClusterSnapshot<'_>, after: &ClusterState, evidence: &[Evidence]) -> Vec<AbsentMember> {
    let counts =
        |m: &MemberId| evidence.iter().any(|e| e.member == *m && is_valid(after, after.leadership.term, e));
    let gone = after.needed().filter(|m| !after.leadership.written_off.contains(*m) && !counts(m));
    let nodes: BTreeSet<NodeId> = gone.map(|m| m.node.clone()).collect();
    nodes.into_iter().map(|node| AbsentMember { heard_ms: snapshot.age(&node), node }).collect()
}

/// Predicts what the sender of `report` will report for the election of `term`, once it has stopped
/// acknowledging WAL and given up any earlier primary role.
pub(super) fn expected_evidence(snapshot: ClusterSnapshot<'_>, report: &Report, term: Term) -> Evidence {
    let led = snapshot.state.last_elected(&report.member).unwrap_or_default();
    let durable = ElectionState {
        promise: report.promises.promise.max(term),
        resigned: report.promises.resigned.max(led),
        ..report.promises.clone()
    };
    let mut evidence = evidence_of(&report.member, &durable, None, term);
    evidence.promise = durable.promise;
    evidence.time_fenced = true;
    let unusable = durable.rebuilding.is_some() || durable.quarantine.is_some();
    if let Some(server) = report.server.as_ref().filter(|s| !unusable && s.end > Lsn::ZERO) {
        // Use the last byte's timeline. At a switch point, the history already lists the next, still empty
        // one.
        let owner = server.lineage.owner_of(Lsn(server.end.0 - 1));
        evidence.position = snapshot.state.position_of(&server.lineage, owner, server.end);
        evidence.lineage = server.lineage.clone();
    }
    evidence
}
