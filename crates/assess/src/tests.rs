//! Unit tests of `assess`.

use super::fixtures::{id, streaming};
use super::*;
use cluster::report::{LeaderReport, ServerReport};
use cluster::{ActiveRule, SyncRule, Term};
use std::collections::BTreeSet;

/// The status with primary n1 and `ANY 1 (n2, n3)`. `replies` has the age of each standby's last reply, in
/// milliseconds.
fn assessed(replies: &[(&str, u64)]) -> Status {
    status_with_etcd(replies, None)
}

fn status_with_etcd(replies: &[(&str, u64)], etcd: Option<&EtcdStatus>) -> Status {
    let (state, reports) = cluster_with_replies(replies);
    status(&state, &reports, None, etcd)
}

fn cluster_with_replies(replies: &[(&str, u64)]) -> (ClusterState, BTreeMap<NodeId, (Report, u64)>) {
    let rule = SyncRule::new(BTreeSet::from([id("n2"), id("n3")]), 1).unwrap();
    let mut state = ClusterState::default();
    (state.leadership.term, state.leadership.phase, state.leadership.leader) =
        (Term(1), Phase::Open, Some(id("n1")));
    let mode = state.settings.durability;
    state.rules.push(ActiveRule { term: Term(1), leader: id("n1"), rule_number: 1, rule, mode });
    let row = |(name, reply_age_ms): &(&str, u64)| streaming(id(name), Lsn::ZERO, *reply_age_ms);
    let standbys = replies.iter().map(row).collect();
    let leading = LeaderReport { writable: true, standbys, ..LeaderReport::default() };
    let report = Report { leading: Some(leading), ..Report::first(id("n1")) };
    (state, BTreeMap::from([(id("n1").node, (report, 0))]))
}

#[test]
fn term_reason_lists_only_the_failover_cause_and_data_loss() {
    use cluster::Reason;
    let (mut state, _) = cluster_with_replies(&[]);
    let trigger = Trigger::Resigned { leader: id("n2"), term: Term(0), killed_because: None };
    for reason in [
        Reason::TermBegan { trigger, old_leader: Some(id("n2").node) },
        Reason::MayBeLost { leader: id("n2").node, beyond: Lsn(1), time_ms: 300 },
        Reason::Paused,
    ] {
        let event = cluster::state::HistoryEvent {
            requester: None,
            at_ms: 0,
            revision: 1,
            term: Term(1),
            by: id("n1").node,
            reason,
        };
        state.history.push_back(event);
    }
    assert_eq!(why(&state), "failover from n2: PostgreSQL exited on n2; commits on n2 after 0/1 may be lost");
    state.leadership.leader = Some(id("n2"));
    assert!(why(&state).starts_with("n2 re-elected"));
    state.leadership.phase = Phase::Revoking;
    assert!(why(&state).starts_with("failover from n2"));
}

#[test]
fn with_etcd_failover_depends_on_etcd_instead_of_a_member_majority() {
    let replies = [("n2", 10), ("n3", 10)];
    let etcd = EtcdStatus::default();
    assert_eq!(status_with_etcd(&replies, Some(&etcd)).problems, []);
    let lost = EtcdStatus { trouble: Some("TAN0217: no endpoint answers".into()), ..etcd };
    let assessed = status_with_etcd(&replies, Some(&lost));
    assert_eq!((assessed.writable, assessed.outlook.may_fail), (true, 0), "the primary stays writable");
    assert_eq!(assessed.problems[0].code, "TAN0217");
    assert!(assessed.problems[0].what.ends_with("no endpoint answers"), "{assessed:?}");
}

#[test]
fn lost_quorum_is_reported_and_nonvoters_do_not_restore_it() {
    let (mut state, mut reports) = cluster_with_replies(&[("n2", 10), ("n3", 10)]);
    for (raft_id, name) in (1..).zip(["n1", "n2", "n3", "n4", "n5"]) {
        let mut member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
        member.tags.no_vote = raft_id > 3;
        state.members.insert(id(name).node, member);
    }
    let mut quorum_problem = |name: &str, etcd| {
        reports.insert(id(name).node, (Report::first(id(name)), 0));
        let assessed = status(&state, &reports, None, etcd);
        assert!(assessed.writable);
        assessed.problems.into_iter().find(|p| p.code == "TAN0649").map(|p| p.what)
    };
    let etcd = EtcdStatus::default();
    assert_eq!(quorum_problem("n4", Some(&etcd)), None);
    assert!(quorum_problem("n5", None).unwrap().contains("1 of 3"));
    assert_eq!(quorum_problem("n2", None), None);
}

#[test]
fn only_voters_of_raft_count_toward_the_quorum() {
    let (mut state, mut reports) = cluster_with_replies(&[("n2", 10), ("n3", 10)]);
    for (raft_id, name) in (1..).zip(["n1", "n2", "n3"]) {
        let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
        state.members.insert(id(name).node, member);
        reports.entry(id(name).node).or_insert((Report::first(id(name)), 0));
    }
    let with = |reports: &_, voters: &[u64]| {
        status_with(&state, reports, None, None, (&Stalls::default(), &[]), voters)
    };
    assert_eq!(with(&reports, &[1, 2, 3]).outlook.may_fail, 1);
    assert_eq!(with(&reports, &[1, 2]).outlook.may_fail, 0, "n3 is a learner");
    assert_eq!(with(&reports, &[1, 2, 3, 9]).outlook.may_fail, 0, "a lost disk still has a vote");
    let mut without_n2 = reports.clone();
    without_n2.remove(&id("n2").node);
    let lacks_quorum = |voters| with(&without_n2, voters).problems.iter().any(|p| p.code == "TAN0649");
    assert!(lacks_quorum(&[1, 2][..]) && !lacks_quorum(&[1, 2, 3][..]));
}

#[test]
fn status_uses_the_sync_rule_of_the_previous_term_during_an_election() {
    let rule = SyncRule::new(BTreeSet::from([id("n2"), id("n3")]), 1).unwrap();
    let mut state = ClusterState::default();
    (state.leadership.term, state.leadership.phase) = (Term(2), Phase::Revoking);
    let mode = state.settings.durability;
    state.rules.push(ActiveRule { term: Term(1), leader: id("n1"), rule_number: 1, rule, mode });
    let assessed = status(&state, &BTreeMap::new(), None, None);
    assert_eq!((assessed.sync.acks, assessed.degraded), (1, false));
}

#[test]
fn stopped_primary_is_distinguished_from_an_unreachable_one() {
    let mut state = ClusterState::default();
    (state.leadership.term, state.leadership.phase, state.leadership.leader) =
        (Term(1), Phase::Open, Some(id("n1")));
    let first = |reports| status(&state, &reports, None, None).problems[0].what.clone();
    let heard = first(BTreeMap::from([(id("n1").node, (Report::first(id("n1")), 0))]));
    assert!(heard.starts_with("the cluster is not writable: PostgreSQL on primary n1"), "{heard}");
    let silent = first(BTreeMap::new());
    assert!(silent.starts_with("write availability is unknown"), "{silent}");
}

#[test]
fn failover_readiness_is_unknown_if_the_primary_reports_an_error() {
    let (mut state, mut reports) = cluster_with_replies(&[("n2", 10), ("n3", 10)]);
    let leader = Member { incarnation: 1, state: MemberState::Voter, ..Member::default() };
    state.members.insert(id("n1").node, leader);
    assert_ne!(status(&state, &reports, None, None).outlook, crate::readiness::unknown());
    let server = ServerReport { trouble: Some("TAN0420: …".into()), ..ServerReport::default() };
    reports.values_mut().for_each(|(report, _)| report.server = Some(server.clone()));
    let assessed = status(&state, &reports, None, None);
    assert!(
        assessed.problems[0].what.contains("TAN0420") && assessed.outlook == crate::readiness::unknown(),
        "{assessed:?}"
    );
}

#[test]
fn primary_without_acknowledging_standbys_is_not_writable() {
    let code = |s: &Status| s.problems.first().map(|p| p.code.clone());
    let well = assessed(&[("n2", 900), ("n3", 9_000)]);
    assert!(well.writable && code(&well).is_none(), "{well:?}");
    for stalled in [assessed(&[]), assessed(&[("n2", 9_000)])] {
        assert!(!stalled.writable, "{stalled:?}");
        assert_eq!(code(&stalled).as_deref(), Some("TAN0626"));
        let what = &stalled.problems[0].what;
        assert!(what.contains("1 more") && what.contains("n2, n3"), "{what}");
    }
}
