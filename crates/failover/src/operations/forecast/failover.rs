//! Predicts the result of a forced failover by playing its election on a copy of the state.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use cluster::command::{Ballot, Change, Command, Evidence, Kind, MemberState, Trigger};
use cluster::recruited::is_valid;
use cluster::report::{Report, ServerReport};
use cluster::{ClusterState, CommandRefusal, Lsn, MemberId, NodeId, Position, Term};
use derive_more::Display;

use super::evidence::{expected_evidence, required_position};
use super::loss::{self, Loss};
use super::refusal::ForecastError;
use super::switchover::LAG_BYTES_MAX;
use crate::election::ballot::{CandidateReadiness, best, fit, opening_rule};
use crate::election::fast_forward::{holder_and_fetchers, supervised_lineage};
use crate::election::ranking::handicap;
use crate::state::{ALIVE_MS, ClusterSnapshot, REACHABLE_MS};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverRequest {
    /// The member whose agent received the request.
    pub by: NodeId,
    pub term: Term,
    /// The candidate that the operator named.
    pub to: Option<NodeId>,
    /// The members declared dead. Commits that only they have are given up.
    pub accept_loss: BTreeSet<NodeId>,
}

impl FailoverRequest {
    #[must_use]
    pub fn change(&self) -> Change {
        let trigger = Trigger::Operator { to: self.to.clone(), accept_loss: self.accept_loss.clone() };
        Change::BeginTerm { term: self.term, trigger }
    }
}

/// The predicted result of a failover.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
#[display("{leader} becomes primary in term {term} at {}; {loss}", position.lsn)]
pub struct FailoverForecast {
    pub term: Term,
    /// The most likely new primary.
    pub leader: NodeId,
    pub position: Position,
    pub loss: Loss,
}

/// Predicts the requested failover, or explains why it is unsafe or cannot complete.
pub fn failover(
    snapshot: ClusterSnapshot<'_>,
    asked: &FailoverRequest,
) -> Result<FailoverForecast, ForecastError> {
    let command = |change| Command { at_ms: 0, by: asked.by.clone(), change };
    let after = snapshot.state.apply(&command(asked.change()))?;
    refuse_minority(snapshot)?;
    refuse_reachable_dead(snapshot, asked)?;
    let heard = snapshot.reports.values().map(|(r, _)| r).filter(|r| snapshot.is_reachable(&r.member));
    let answers = heard.filter(|r| !after.leadership.written_off.contains(&r.member));
    let evidence: Vec<Evidence> = answers.map(|r| expected_evidence(snapshot, r, asked.term)).collect();
    let needed = required_position(snapshot, &after, &evidence)?;
    let evidence = fast_forwarded(snapshot, &after, evidence, needed);
    let best = chosen(snapshot, &after, &evidence, needed)?;
    let (leader, base) = (best.member.clone(), best.position.unwrap_or_default());
    let loss = loss::of(snapshot, &after, &evidence, best, &asked.accept_loss);
    let ballot = Ballot {
        term: asked.term,
        leader: leader.clone(),
        rule: opening_rule(&after, &leader, base, &evidence),
        parent_tli: best.lineage.timeline,
        tli: after.timeline_after(&best.lineage),
        evidence: evidence.clone(),
    };
    after.apply(&command(Change::Elect(ballot)))?;
    Ok(FailoverForecast { term: asked.term, leader: leader.node, position: base, loss })
}

/// Predicts the members' WAL positions after candidates have fetched missing WAL from an ineligible member.
///
/// A candidate that the operator named is also assumed to catch up if it is streaming or has little lag,
/// because under load its last reported position is nearly always behind another member's.
pub(super) fn fast_forwarded(
    snapshot: ClusterSnapshot<'_>,
    after: &ClusterState,
    mut evidence: Vec<Evidence>,
    needed: Position,
) -> Vec<Evidence> {
    let term = after.leadership.term;
    let heard = |m: &MemberId| snapshot.is_reachable(m);
    let keeps_up = |s: &ServerReport| s.streaming.is_some() || needed.lsn.bytes_past(s.end) < LAG_BYTES_MAX;
    let server = |node: &NodeId| snapshot.reports.get(node).and_then(|(r, _)| r.server.as_ref());
    let named = after.leadership.preferred.as_ref().filter(|node| server(node).is_some_and(keeps_up));
    let named = named.filter(|_| after.leadership.written_off.is_empty());
    let handicap = |m: &MemberId| handicap(after, m, snapshot.server_of(m));
    let least =
        fit(after, term, &evidence, Position::default(), heard).iter().map(|e| handicap(&e.member)).min();
    let may_lead =
        |m: &MemberId| heard(m) && named.map_or(Some(handicap(m)) == least, |node| m.node == *node);
    let Some((holder, behind)) = holder_and_fetchers(after, term, &evidence, needed, heard, may_lead) else {
        return evidence;
    };
    let (position, lineage) = (holder.position, supervised_lineage(after, holder));
    let behind: BTreeSet<MemberId> = behind.iter().map(|e| e.member.clone()).collect();
    for e in evidence.iter_mut().filter(|e| behind.contains(&e.member)) {
        (e.position, e.lineage) = (position, lineage.clone());
    }
    evidence
}

/// Refuses a failover without a reachable majority. The command would wait in the Raft log and could commit
/// once the supposedly dead members return, which would lose data needlessly.
fn refuse_minority(snapshot: ClusterSnapshot<'_>) -> Result<(), ForecastError> {
    let members = snapshot.state.members.iter().filter(|(_, m)| m.votes());
    let members: Vec<&NodeId> = members.map(|(n, _)| n).collect();
    let heard = members.iter().filter(|n| snapshot.age(n).is_some_and(|age| age < REACHABLE_MS)).count();
    if heard * 2 > members.len() {
        Ok(())
    } else {
        Err(ForecastError::NoMajority { heard, members: members.len() })
    }
}

/// Refuses to declare a member dead if it is reachable and has a usable copy of the data. A member that is
/// quarantined, is being rebuilt or has damaged WAL can be declared dead.
fn refuse_reachable_dead(
    snapshot: ClusterSnapshot<'_>,
    asked: &FailoverRequest,
) -> Result<(), ForecastError> {
    for node in &asked.accept_loss {
        let has_lost_wal =
            snapshot.reports.get(node).is_some_and(|(report, _)| has_lost_wal(snapshot, report));
        if asked.to.as_ref() == Some(node) && !has_lost_wal {
            let why = "the same request declares it dead".into();
            return Err(CommandRefusal::CandidateUnfit { node: node.clone(), why }.into());
        }
        let Some((report, heard_ms)) = snapshot.reports.get(node).filter(|(_, age)| *age < ALIVE_MS) else {
            continue;
        };
        let id = snapshot.state.member_id(node);
        let needed = id.as_ref().is_some_and(|id| snapshot.state.is_needed(id))
            || !has_lost_incarnation(snapshot.state, node);
        let witness = snapshot.state.members.get(node).is_some_and(|m| m.kind == Kind::Witness);
        let counts =
            witness || is_valid(snapshot.state, asked.term, &expected_evidence(snapshot, report, asked.term));
        if id.as_ref() == Some(&report.member) && needed && counts && !has_lost_wal {
            return Err(ForecastError::Alive { node: node.clone(), heard_ms: *heard_ms });
        }
    }
    Ok(())
}

/// Whether the sender of `report` has damaged WAL, or has less than it acknowledged as the primary.
pub(super) fn has_lost_wal(snapshot: ClusterSnapshot<'_>, report: &Report) -> bool {
    let Some(server) = report.server.as_ref().filter(|server| server.end > Lsn::ZERO) else { return false };
    let acknowledged = snapshot.reports.values().filter_map(|(report, _)| report.acknowledged).max();
    let is_behind_itself = acknowledged.is_some_and(|position| {
        let is_own =
            snapshot.state.rules.iter().any(|r| r.term == position.term && r.leader == report.member);
        let is_behind = expected_evidence(snapshot, report, position.term.next()).position < Some(position);
        is_own && report.promises.resigned >= position.term && is_behind
    });
    server.wal_damage.is_some() || is_behind_itself
}

/// Whether an active `SyncRule` lists `node` under a former member ID. That ID can never send a report again.
fn has_lost_incarnation(state: &ClusterState, node: &NodeId) -> bool {
    state.needed().filter(|m| m.node == *node).any(|m| state.member(m).is_none())
}

/// The election report of the member that would be elected.
pub(super) fn chosen<'a>(
    snapshot: ClusterSnapshot<'_>,
    after: &ClusterState,
    evidence: &'a [Evidence],
    needed: Position,
) -> Result<&'a Evidence, ForecastError> {
    let fits = fit(after, after.leadership.term, evidence, needed, |m| snapshot.is_reachable(m));
    if let Some(node) =
        after.leadership.preferred.as_ref().filter(|n| !fits.iter().any(|e| e.member.node == **n))
    {
        let its = evidence.iter().find(|e| e.member.node == *node);
        let state = after.members.get(node).map(|member| &member.state);
        let why = match its {
            _ if matches!(state, Some(MemberState::Quarantined { .. })) => "it is quarantined",
            None => "its agent is unreachable",
            Some(e) if !is_valid(after, after.leadership.term, e) => {
                "its WAL position cannot currently be trusted"
            }
            Some(_) => "it is missing WAL that other members have",
        };
        return Err(CommandRefusal::CandidateUnfit { node: node.clone(), why: why.into() }.into());
    }
    let why = "no reachable member is eligible and has all required WAL";
    best(after, &fits, true, |m| CandidateReadiness::of(snapshot.server_of(m)))
        .map_err(|_| CommandRefusal::NoCandidate(why.into()).into())
}
