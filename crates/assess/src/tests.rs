//! Unit tests of `assess`.

use super::fixtures::{id, streaming};
use super::{Observed, Restarts, why};
use cluster::command::{Member, MemberState, Trigger};
use cluster::health::Stalls;
use cluster::report::{Checkup, LeaderReport, Report, ServerReport};
use cluster::state::Phase;
use cluster::{ActiveRule, ClusterState, Lsn, NodeId, Problem, SyncRule, Term, Time};
use documents::proxies::{ProxyLoss, ProxyStatus};
use documents::status::{EtcdStatus, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

type Reports = BTreeMap<NodeId, (Report, u64)>;

fn status(state: &ClusterState, reports: &Reports, etcd: Option<&EtcdStatus>) -> Status {
    super::status(&Observed { etcd, ..Observed::of(state, reports, &Stalls::default()) })
}

/// Three voters without problems.
fn healthy() -> (ClusterState, Reports) {
    let (mut state, mut reports) = cluster_with_replies(&[("n2", 10), ("n3", 10)]);
    for (raft_id, name) in (1..).zip(["n1", "n2", "n3"]) {
        let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
        state.members.insert(id(name).node, member);
        reports.entry(id(name).node).or_insert((Report::first(id(name)), 0));
    }
    (state, reports)
}

fn keys(status: &Status) -> Vec<String> {
    status.problems.iter().map(|problem| problem.key().to_string()).collect()
}

/// The status with primary n1 and `ANY 1 (n2, n3)`. `replies` has the age of each standby's last reply, in
/// milliseconds.
fn assessed(replies: &[(&str, u64)]) -> Status {
    let (state, reports) = cluster_with_replies(replies);
    status(&state, &reports, None)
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
    let (state, reports) = healthy();
    let etcd = EtcdStatus::default();
    assert_eq!(status(&state, &reports, Some(&etcd)).problems, []);
    let lost = EtcdStatus { trouble: Some("TAN0217: no endpoint answers".into()), ..etcd };
    let assessed = status(&state, &reports, Some(&lost));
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
        let assessed = status(&state, &reports, etcd);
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
    let (state, reports) = healthy();
    let with = |reports: &Reports, raft_voters: &[u64]| {
        super::status(&Observed { raft_voters, ..Observed::of(&state, reports, &Stalls::default()) })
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
    let assessed = status(&state, &BTreeMap::new(), None);
    assert_eq!((assessed.sync.acks, assessed.degraded), (1, false));
}

#[test]
fn stopped_primary_is_distinguished_from_an_unreachable_one() {
    let mut state = ClusterState::default();
    (state.leadership.term, state.leadership.phase, state.leadership.leader) =
        (Term(1), Phase::Open, Some(id("n1")));
    let first = |reports| status(&state, &reports, None).problems[0].what.clone();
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
    assert_ne!(status(&state, &reports, None).outlook, crate::readiness::unknown());
    let server = ServerReport { trouble: Some("TAN0420: …".into()), ..ServerReport::default() };
    reports.values_mut().for_each(|(report, _)| report.server = Some(server.clone()));
    let assessed = status(&state, &reports, None);
    assert!(
        assessed.problems[0].what.contains("TAN0420") && assessed.outlook == crate::readiness::unknown(),
        "{assessed:?}"
    );
}

#[test]
fn wait_for_a_clone_is_explained_with_the_way_around_it() {
    let (mut state, mut reports) = healthy();
    state.members.get_mut(&id("n2").node).unwrap().state = MemberState::Clone;
    state.leadership.phase = Phase::Elected;
    let problem = |state: &ClusterState, reports: &Reports, code: &str| {
        status(state, reports, None).problems.into_iter().find(|p| p.code == code).unwrap()
    };
    assert!(problem(&state, &reports, "TAN0610").what.ends_with("is being promoted"), "n3 replies");
    reports.get_mut(&id("n1").node).unwrap().0.leading.as_mut().unwrap().standbys.clear();
    let opening = problem(&state, &reports, "TAN0610");
    assert!(opening.what.ends_with("waits for the re-clone of n2"), "{opening:?}");
    assert!(opening.advice.contains("durability=quorum-relaxed"), "{opening:?}");
    assert!(opening.advice.contains("only on the primary"), "{opening:?}");

    let mut minority = state.clone();
    for (raft_id, name) in (4..).zip(["n4", "n5", "n6"]) {
        let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
        minority.members.insert(id(name).node, member);
    }
    assert!(!problem(&minority, &reports, "TAN0610").advice.contains("quorum-relaxed"));

    let mut zoned = state.clone();
    zoned.settings.across_zones = true;
    for (name, zone) in [("n1", "a"), ("n2", "b"), ("n3", "a")] {
        zoned.members.get_mut(&id(name).node).unwrap().tags.zone = zone.into();
    }
    assert!(problem(&zoned, &reports, "TAN0610").advice.contains("across_zones=false"));

    state.leadership.phase = Phase::Open;
    assert_eq!(problem(&state, &reports, "TAN0626").advice, opening.advice);
    reports.remove(&id("n3").node);
    assert!(problem(&state, &reports, "TAN0626").advice.starts_with("bring one of these standbys back"));
}

#[test]
fn primary_without_acknowledging_standbys_is_not_writable() {
    let code = |s: &Status| s.problems.iter().find(|p| !p.from_doctor).map(|p| p.code.clone());
    let well = assessed(&[("n2", 900), ("n3", 9_000)]);
    assert!(well.writable && code(&well).is_none(), "{well:?}");
    for stalled in [assessed(&[]), assessed(&[("n2", 9_000)])] {
        assert!(!stalled.writable, "{stalled:?}");
        assert_eq!(code(&stalled).as_deref(), Some("TAN0626"));
        let what = &stalled.problems[0].what;
        assert!(what.contains("1 more") && what.contains("n2, n3"), "{what}");
    }
}

#[test]
fn promise_ends_if_no_standby_could_be_elected() {
    type Fault = fn(&mut Report);
    let faults: [(Fault, &str); 3] = [
        (|report| report.store_error = Some("no space".into()), "TAN0223 n2"),
        (
            |report| report.server.get_or_insert_default().cannot_serve = Some("no locale".into()),
            "TAN0685 n2",
        ),
        (|report| (report.up_ms, report.hears) = (60_000, [(id("n1").node, 0)].into()), "TAN0798 n2"),
    ];
    for (fault, expected) in faults {
        let (state, mut reports) = healthy();
        assert_eq!(status(&state, &reports, None).outlook.may_fail, 1);
        for name in ["n2", "n3"] {
            let report = &mut reports.get_mut(&id(name).node).unwrap().0;
            let server = report.server.get_or_insert_default();
            (server.state, server.streaming) =
                (cluster::report::ServerState::Standby, Some(state.leadership.term));
            fault(report);
        }
        let assessed = status(&state, &reports, None);
        assert_eq!(assessed.outlook.may_fail, 0, "{expected}");
        assert!(keys(&assessed).iter().any(|key| key == expected), "{:?}", keys(&assessed));
        assert!(assessed.problems.iter().all(|problem| problem.code != "TAN0752"), "{assessed:?}");
    }
}

#[test]
fn accepted_problem_hides_neither_another_subject_nor_an_outage() {
    let (mut state, mut reports) = healthy();
    let problems =
        ["events", "shop"].map(|role| Problem::new("TAN0760", role, "").about("role", role)).into();
    reports.get_mut(&id("n1").node).unwrap().0.checkup =
        Some(Box::new(Checkup { problems, ..Checkup::default() }));
    state.settings.accepted_problems = ["TAN0760 role:events", "TAN0760", "TAN0610"].map(String::from).into();
    let assessed = status(&state, &reports, None);
    assert_eq!(keys(&assessed), ["TAN0760 role:shop"]);
    assert_eq!(assessed.accepted[0].problem.as_ref().unwrap().what, "events");
    assert!(!assessed.outlook.words.contains("no data loss"));
    state.leadership.phase = Phase::Revoking;
    assert_eq!(keys(&status(&state, &reports, None))[0], "TAN0610");
}

#[test]
fn vanished_proxy_is_reported_unless_this_agent_is_connected_to_it() {
    let (state, reports) = healthy();
    let running = [ProxyStatus { name: "app1".into(), ..ProxyStatus::default() }];
    let troubled_proxies = &[ProxyStatus { loss: Some(ProxyLoss::Vanished), ..running[0].clone() }];
    let stalls = Stalls::default();
    let observed = Observed { troubled_proxies, ..Observed::of(&state, &reports, &stalls) };
    assert_eq!(keys(&super::status(&observed)), ["TAN0864 app1/start:0"]);
    assert_eq!(super::status(&Observed { proxies: &running, ..observed }).problems, []);
}

#[test]
fn agent_that_keeps_restarting_is_reported_until_it_stays_up() {
    let (state, mut reports) = healthy();
    let mut restarts = Restarts::default();
    let mut look = |boot: u64, seconds: u64| {
        reports.get_mut(&id("n2").node).unwrap().0.boot = boot;
        restarts.observe(&state, &reports, Time(Duration::from_secs(seconds)));
        let stalls = Stalls::default();
        keys(&super::status(&Observed {
            restarts: Some(&restarts),
            ..Observed::of(&state, &reports, &stalls)
        }))
    };
    for boot in 0..5 {
        assert!(look(boot, boot * 10).is_empty());
    }
    assert_eq!(look(5, 50), ["TAN0797 n2/process:agent"]);
    assert!(look(5, 100).is_empty());
}

#[test]
fn only_located_damage_of_the_primary_is_said_to_stop_a_clone() {
    use cluster::report::{CopyCondition, Damage, DamageKind};
    let impact = |damage: Damage| {
        let (state, mut reports) = healthy();
        let copy = CopyCondition { damage: vec![damage], ..CopyCondition::default() };
        let server = ServerReport { copy: Some(Box::new(copy)), ..ServerReport::default() };
        reports.get_mut(&id("n1").node).unwrap().0.server = Some(server);
        let problems = status(&state, &reports, None).problems;
        problems.into_iter().find(|problem| problem.impact.starts_with("Queries may fail")).unwrap().impact
    };
    let unlocated = Damage::checksum_failures("database app".into(), 0);
    let located = Damage { file: "base/5/16384".into(), kind: DamageKind::Checksum, ..unlocated.clone() };
    assert!(impact(located).contains("re-cloned"));
    assert!(!impact(unlocated).contains("re-cloned"));
}
