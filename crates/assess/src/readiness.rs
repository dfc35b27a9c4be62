//! Estimates the effect of the next failure: how many hosts may fail, which standby would be promoted, the
//! downtime and the data loss.
//!
//! The estimate is only for display. Elections do not use it.

use cluster::command::{Kind, MemberState};
use cluster::raft_voters::voting_members;
use cluster::report::{LeaderReport, Report, StandbyProgress};
use cluster::{Durability, MemberId, NodeId, SyncRule};
use documents::FailoverReadiness;
use documents::status::EtcdStatus;
use documents::units::bytes;
use failover::election::ranking::Candidate;

use crate::observed::Observed;

/// The time from an election to the first acknowledged write, with no WAL to replay. It errs on the long side
/// of the small cluster's downtimes in docs/reference/benchmarks.md, minus failure detection.
const PROMOTION_MS: u64 = 380;

const PAUSED: &str = "Failover is paused: if the primary fails, writes stop until it returns or an operator runs 'tanist failover'.";

/// The failover readiness if the primary cannot be queried, or if its configuration differs from the cluster
/// state (TAN0420).
pub(crate) fn unknown() -> FailoverReadiness {
    let words = "Failover readiness is unknown: the primary reports an error.";
    FailoverReadiness { words: words.to_string(), ..FailoverReadiness::default() }
}

/// The counts that determine how many host failures the cluster tolerates.
struct FailureMargin {
    /// The number of synchronous standbys. `acks` of them must acknowledge a commit, and `replying` are
    /// responding.
    named: usize,
    acks: usize,
    replying: usize,
    /// The number of standbys that could be promoted.
    fit: usize,
    /// The number of the store's voters, of which `heard` are reachable.
    voters: usize,
    heard: usize,
    /// Whether commits may proceed without any standby.
    may_commit_alone: bool,
}

impl FailureMargin {
    /// Whether writes resume after any `lost` hosts fail at once.
    fn survives(&self, lost: usize) -> bool {
        let others = lost - 1;
        // If the primary is one of the failed hosts, enough synchronous standbys must survive to deny it a
        // commit quorum, and one must be promotable.
        let blocked = self.replying.saturating_sub(others) + self.acks > self.named || self.named == 0;
        let led = blocked && self.fit > others;
        let acked = self.may_commit_alone || self.replying.saturating_sub(lost) >= self.acks;
        led && acked && self.heard.saturating_sub(lost) > self.voters / 2
    }
}

/// Estimates whether the cluster could fail over. `leads` is the writable primary's report.
pub(crate) fn outlook(observed: &Observed<'_>, leads: &LeaderReport) -> FailoverReadiness {
    let Observed { state, reports, .. } = *observed;
    let unavailable = observed.unavailable();
    let voters = voting_members(state, observed.raft_voters);
    let agents = voters.iter().flatten().filter(|node| !unavailable.contains::<NodeId>(node)).count();
    let report = |m: &MemberId| reports.get(&m.node).map(|(report, _)| report);
    let volumes = |m: &MemberId| report(m).map_or(&[][..], |r| &r.volumes);
    let of_primary = state.leadership.leader.as_ref().map(volumes).unwrap_or_default();
    let rule = state.newest_rule().map_or_else(SyncRule::leader_only, |r| r.rule.clone());
    let asynchronous = state.settings.durability == Durability::Async;
    let limit = state.settings.timing.shrink_ms;
    let replies = |m: &MemberId| leads.hears(m, limit) && !unavailable.contains(&m.node);
    let counts = |m: &MemberId| rule.is_leader_only() || rule.names(m);
    let fit = |p: &&StandbyProgress| {
        let member = state.member(&p.member);
        let able = member.is_some_and(|m| m.kind == Kind::Data && m.state == MemberState::Voter && m.leads());
        let server = report(&p.member).and_then(|r| r.server.as_ref());
        able && replies(&p.member)
            && server.is_none_or(|server| {
                server.cannot_serve.is_none() && !server.cannot_lead && server.wal_damage.is_none()
            })
            && counts(&p.member)
            && !volumes(&p.member).iter().any(|fault| fault.disqualifies(of_primary))
    };
    let mut successors: Vec<&StandbyProgress> = leads.standbys.iter().filter(fit).collect();
    successors.sort_by_key(|p| {
        Candidate {
            wal_end: p.flush,
            has_volume_fault: !volumes(&p.member).is_empty(),
            ..Candidate::of(state, &p.member, report(&p.member).and_then(|r| r.server.as_ref()))
        }
        .rank(state, &p.member)
    });
    let next = successors.last();
    // Without a synchronous standby in a quorum mode, no other member is sure to have the acknowledged
    // commits.
    let lonely = rule.is_leader_only() && !asynchronous;
    let margin = FailureMargin {
        named: rule.standbys().len(),
        acks: rule.acks() as usize,
        replying: rule.standbys().iter().filter(|m| replies(m)).count(),
        fit: if lonely { 0 } else { successors.len() },
        voters: voters.len(),
        heard: reachable_voters(observed, agents),
        may_commit_alone: state.settings.durability != Durability::Quorum,
    };
    let survivable = (1..=margin.voters).take_while(|lost| margin.survives(*lost)).count();
    let timing = &state.settings.timing;
    // The wait for an async primary's lease starts only when the failure has been detected.
    let missed = timing.suspicion_ms + if asynchronous { timing.async_wait_ms } else { 0 };
    // No standby is promoted automatically while failover is paused.
    let paused = state.leadership.paused;
    let (next, may_fail) = if paused { (None, 0) } else { (next, survivable) };
    let may_lose = asynchronous
        || state.leadership.leader.as_ref().and_then(report).is_some_and(Report::has_weak_commits);
    let mut said = FailoverReadiness {
        may_fail: u32::try_from(may_fail).unwrap_or(u32::MAX),
        successor: next.filter(|_| !lonely).map(|p| p.member.node.to_string()),
        away_ms: next.filter(|_| !lonely).map(|p| missed + PROMOTION_MS + p.replay_lag_ms),
        at_risk_bytes: successors.last().filter(|_| may_lose).map_or(0, |p| leads.end.bytes_past(p.flush)),
        words: String::new(),
    };
    said.words =
        if paused && survivable > 0 { PAUSED.to_string() } else { describe(&said, lonely, may_lose) };
    said
}

/// The number of voters that count as reachable for the store's quorum. A healthy etcd provides a quorum
/// however many members are lost, and an unhealthy one provides none. With asynchronous replication, the wait
/// for the old primary's lease still depends on the members.
fn reachable_voters(observed: &Observed<'_>, agents: usize) -> usize {
    match observed.etcd {
        Some(EtcdStatus { trouble: Some(_), .. }) => 0,
        Some(_) if observed.state.settings.durability != Durability::Async => {
            2 * observed.state.members.len()
        }
        Some(_) | None => agents,
    }
}

fn describe(o: &FailoverReadiness, lonely: bool, may_lose: bool) -> String {
    if lonely {
        return "No synchronous standby: if the primary fails, writes stop until it returns.".to_string();
    }
    let Some(away) = o.away_ms.filter(|_| o.may_fail > 0) else {
        return "Tolerates no host failure: the next one may stop writes until the host returns.".to_string();
    };
    let failures = match o.may_fail {
        1 => "1 host failure".to_string(),
        n => format!("{n} host failures"),
    };
    let lost = match o.at_risk_bytes {
        0 if may_lose => "possible loss of the latest commits".to_string(),
        0 => "no data loss".to_string(),
        n => format!("the loss of {} of committed WAL", bytes(n)),
    };
    format!(
        "Tolerates {failures} with {lost}; expected failover time {}.{} s.",
        away / 1000,
        away % 1000 / 100
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{id, streaming};
    use cluster::command::Member;
    use cluster::{ActiveRule, ClusterState, Lsn, Term};
    use std::collections::BTreeSet;

    /// n1 is the primary of `nodes` members. `acks` standbys must acknowledge, and the first `replying` of
    /// them respond.
    fn predict(nodes: usize, acks: u32, replying: usize, mode: Durability) -> FailoverReadiness {
        predict_with(nodes, acks, replying, mode, false)
    }

    fn predict_with(
        nodes: usize,
        acks: u32,
        replying: usize,
        mode: Durability,
        paused: bool,
    ) -> FailoverReadiness {
        let names: Vec<MemberId> = (1..=nodes).map(|i| id(&format!("n{i}"))).collect();
        let mut state = ClusterState::default();
        state.settings.durability = mode;
        for (raft_id, name) in (1..).zip(&names) {
            let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
            state.members.insert(name.node.clone(), member);
        }
        let standbys = BTreeSet::from_iter(names[1..].iter().cloned());
        let rule = if acks == 0 { SyncRule::leader_only() } else { SyncRule::new(standbys, acks).unwrap() };
        (state.leadership.leader, state.leadership.paused) = (Some(names[0].clone()), paused);
        state.rules.push(ActiveRule { term: Term(0), leader: names[0].clone(), rule_number: 1, rule, mode });
        let row = |member: &MemberId| streaming(member.clone(), Lsn(90), 10);
        let leads = LeaderReport {
            writable: true,
            end: Lsn(100),
            standbys: names[1..=replying].iter().map(row).collect(),
            ..LeaderReport::default()
        };
        let reports =
            names[..=replying].iter().map(|m| (m.node.clone(), (Report::first(m.clone()), 0))).collect();
        outlook(&Observed::of(&state, &reports, &Default::default()), &leads)
    }

    #[test]
    fn tolerated_failures_depend_on_members_acks_and_replies() {
        let quorum = Durability::Quorum;
        let cases = [(3, 1, 2, 1), (3, 1, 1, 0), (5, 2, 4, 2), (5, 1, 4, 1), (5, 2, 3, 1), (2, 1, 1, 0)];
        for (nodes, acks, replying, may_fail) in cases {
            let said = predict(nodes, acks, replying, quorum);
            assert_eq!(said.may_fail, may_fail, "{nodes} nodes, {acks} acks, {replying} reply: {said:?}");
        }
    }

    #[test]
    fn tie_between_successors_is_broken_by_name() {
        assert_eq!(predict(3, 1, 2, Durability::Quorum).successor.as_deref(), Some("n2"));
    }

    #[test]
    fn paused_failover_has_no_successor() {
        let said = predict_with(3, 1, 2, Durability::Quorum, true);
        assert_eq!((said.may_fail, said.successor, said.away_ms), (0, None, None));
        assert!(said.words.starts_with("Failover is paused"), "{}", said.words);
        assert_eq!(predict_with(3, 0, 2, Durability::Async, true).at_risk_bytes, 10);
        let said = predict_with(3, 1, 1, Durability::Quorum, true);
        assert!(said.words.starts_with("Tolerates no host failure"), "{}", said.words);
    }

    #[test]
    fn summary_states_tolerated_failures_data_loss_and_downtime() {
        let said = predict(3, 1, 2, Durability::Quorum);
        assert_eq!(said.words, "Tolerates 1 host failure with no data loss; expected failover time 0.8 s.");
        let said = predict(3, 0, 2, Durability::Async);
        assert_eq!((said.at_risk_bytes, said.may_fail), (10, 1));
        assert_eq!(
            said.words,
            "Tolerates 1 host failure with the loss of 10 B of committed WAL; expected failover time 4.0 s."
        );
        let said = predict(3, 0, 2, Durability::QuorumRelaxed);
        assert!(said.words.starts_with("No synchronous standby"), "{said:?}");
    }
}
