//! Tests of the predicted effect of `tanist reinit`.

use std::collections::BTreeMap;

use cluster::report::{LeaderReport, Report, ServerReport, StandbyProgress};
use cluster::state::{Leadership, Phase};
use cluster::{ActiveRule, ClusterState, Durability, ElectionState, Lsn, Settings, SyncRule, Term};
use failover::forecast::{self, ClusterSnapshot, ForecastError, ReinitImpact};

use crate::clarifications::{id, node, voter};

/// n1 is the primary of term 1, and commits wait for any one standby in `rule`.
fn state(nodes: &[&str], rule: &[&str], durability: Durability) -> ClusterState {
    let rule = SyncRule::new(rule.iter().map(|n| id(n)).collect(), 1).expect("one may acknowledge");
    ClusterState {
        members: nodes.iter().map(|n| (node(n), voter())).collect(),
        leadership: Leadership {
            term: Term(1),
            phase: Phase::Open,
            leader: Some(id("n1")),
            ..Leadership::default()
        },
        rules: vec![ActiveRule { term: Term(1), leader: id("n1"), rule_number: 1, rule, mode: durability }],
        settings: Settings { durability, ..Settings::default() },
        ..ClusterState::default()
    }
}

/// The forecast for re-cloning n2 while the members in `streaming` stream from n1.
fn foreseen(state: &ClusterState, streaming: &[&str]) -> Result<ReinitImpact, ForecastError> {
    let row = |n: &&str| StandbyProgress {
        member: id(n),
        streaming: true,
        sent: Lsn(9),
        write: Lsn(9),
        flush: Lsn(9),
        replay: Lsn(9),
        reply_age_ms: 20,
        replay_lag_ms: 0,
        replay_rate: 0,
    };
    let standbys = streaming.iter().map(row).collect();
    let leading = LeaderReport { term: Term(1), writable: true, standbys, ..LeaderReport::default() };
    let promises = ElectionState { attached: Term(1), ..ElectionState::default() };
    let n1 = Report { leading: Some(leading), ..Report::first(id("n1")) };
    let n2 = Report { promises, ..Report::first(id("n2")) };
    let reports = BTreeMap::from([(node("n1"), (n1, 0)), (node("n2"), (n2, 100))]);
    forecast::reinit(ClusterSnapshot { state, reports: &reports }, &node("n1"), &node("n2"))
}

#[test]
fn reclone_of_an_irreplaceable_synchronous_standby_is_refused() {
    let three = state(&["n1", "n2", "n3"], &["n2", "n3"], Durability::Quorum);
    assert_eq!(foreseen(&three, &["n2", "n3"]), Ok(ReinitImpact::Leaves));
    let refused = foreseen(&three, &["n2"]).expect_err("n3 is away");
    assert_eq!(refused.code(), "TAN0625");
    assert!(refused.to_string().contains("ANY 1 (n2, n3)"), "{refused}");
    assert!(refused.advice().contains("member remove n3"), "{}", refused.advice());
    // With no standby acknowledging, the removal of n3 could not complete, so it is not advised.
    let refused = foreseen(&three, &[]).expect_err("both are away");
    assert!(!refused.advice().contains("remove") && refused.advice().contains("n3"), "{}", refused.advice());
    // n3 is no longer synchronous, so every write would wait for the re-clone of n2.
    let shrunk = state(&["n1", "n2", "n3"], &["n2"], Durability::Quorum);
    assert_eq!(foreseen(&shrunk, &["n2"]).map_err(|e| e.code()), Err("TAN0625"));
    assert_eq!(foreseen(&shrunk, &["n2", "n3"]), Ok(ReinitImpact::Leaves), "n3 is let in first");
    assert_eq!(
        foreseen(&shrunk, &[]),
        Ok(ReinitImpact::CommitsWait),
        "commits already block, and this fixes it"
    );
}

#[test]
fn forecast_reports_the_effect_of_a_reclone_on_commits() {
    let two = state(&["n1", "n2"], &["n2"], Durability::Quorum);
    assert_eq!(foreseen(&two, &["n2"]), Ok(ReinitImpact::CommitsWait));
    let relaxed = state(&["n1", "n2"], &["n2"], Durability::QuorumRelaxed);
    assert_eq!(foreseen(&relaxed, &["n2"]), Ok(ReinitImpact::LeaderAlone));
    let out = state(&["n1", "n2", "n3"], &["n3"], Durability::Quorum);
    assert_eq!(foreseen(&out, &["n3"]), Ok(ReinitImpact::Free));
    let mut revoking = two.clone();
    revoking.leadership.phase = Phase::Revoking;
    assert_eq!(foreseen(&revoking, &["n2"]), Ok(ReinitImpact::Later));
    // Another standby becomes synchronous even while failover is paused.
    let mut paused = state(&["n1", "n2", "n3"], &["n2"], Durability::Quorum);
    paused.leadership.paused = true;
    assert_eq!(foreseen(&paused, &["n2", "n3"]), Ok(ReinitImpact::Leaves));
    let mut leader = two;
    leader.leadership.leader = Some(id("n2"));
    assert!(
        matches!(foreseen(&leader, &[]), Err(ForecastError::Refused(_))),
        "the primary cannot be re-cloned"
    );
}

#[test]
fn reclone_deletes_old_data_first_only_if_another_standby_streams() {
    let state = state(&["n1", "n2", "n3"], &["n3"], Durability::Quorum);
    let may_discard = |name: &str, age_ms: u64| {
        let server = Some(ServerReport { streaming: Some(Term(1)), ..ServerReport::default() });
        let reports = BTreeMap::from([(node("n3"), (Report { server, ..Report::first(id("n3")) }, age_ms))]);
        forecast::may_discard(ClusterSnapshot { state: &state, reports: &reports }, &node(name))
    };
    assert!(may_discard("n2", 100));
    assert!(!may_discard("n2", forecast::ALIVE_MS), "the report of n3 is outdated");
    assert!(!may_discard("n3", 100), "n3 is the synchronous standby");
}
