//! Tests of the decisions in a standby cluster (docs/concepts/standby-cluster.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{Change, Command, Evidence, Kind, MemberState, StandbyChange, Trigger};
use cluster::health::Stalls;
use cluster::lineage::Branch;
use cluster::recruited::recruited;
use cluster::report::{Outage, Report, ServerReport, ServerState};
use cluster::standby_cluster::{
    Announcement, CommitCount, FollowAction, Follows, FormerSource, LinkSessions, OTHER_SITE_LEVEL,
    PromotionOrder, Source, SourceEnd, SourceProbe, SourceServer, StandbyNotice, StandbyPhase, WalPoint,
};
use cluster::state::Phase;
use cluster::{Action, ClusterState, ElectionState, Lineage, Lsn, Position, SyncRule, Term, Timeline};
use failover::forecast::ClusterSnapshot;
use failover::outage::OutageClock;
use failover::standby_cluster::forecast;
use failover::standby_cluster::other_site::{self, OtherSites};
use failover::{Controller, ControllerEvent, Decision, LocalState, WaitReason, decide};

use crate::clarifications::{at, id, node, state};

fn ask(s: &ClusterState, change: Change) -> Result<ClusterState, &'static str> {
    s.apply(&Command { at_ms: 0, by: node("n1"), change }).map_err(|e| e.code())
}

fn step(s: &ClusterState, step: StandbyChange) -> Result<ClusterState, &'static str> {
    ask(s, Change::Standby(step))
}

fn history(ancestors: &[(u32, u64)], timeline: u32) -> Lineage {
    let ancestors = ancestors.iter().map(|(t, end)| Branch { timeline: Timeline(*t), end: Lsn(*end) });
    Lineage { ancestors: ancestors.collect(), timeline: Timeline(timeline) }
}

/// The history of cluster `west`, which was promoted at the position where this cluster was demoted.
fn of_west() -> Lineage {
    history(&[(2, 500)], 35)
}

fn evidence_from(name: &str, promise: u64, lsn: u64) -> Evidence {
    let position = Some(Position::new(Term(0), Lsn(lsn)));
    Evidence {
        member: id(name),
        promise: Term(promise),
        resigned: Term(0),
        position,
        lineage: of_west(),
        time_fenced: false,
    }
}

fn follow(term: u64, sysid: u64, rewinds_below: u32) -> StandbyChange {
    let source =
        Source { cluster: "west".into(), sysid, servers: vec!["west:5432".into()], ..Source::default() };
    StandbyChange::Follow {
        term: Term(term),
        source,
        rewinds_below: Timeline(rewinds_below),
        abandons_own: false,
    }
}

fn demoting() -> ClusterState {
    step(&ClusterState { cluster: "shop".into(), sysid: 7, tli_next: 4, ..state() }, follow(1, 7, 0))
        .expect("it may follow")
}

fn stopped(name: &str, resigned: u64) -> StandbyChange {
    let position = Some(Position::new(Term(1), Lsn(500)));
    StandbyChange::Demoted(Evidence {
        resigned: Term(resigned),
        position,
        lineage: history(&[], 2),
        ..evidence_from(name, 0, 0)
    })
}

/// A standby cluster in term 2, whose own writes ended at LSN 500 on timeline 2.
fn following() -> ClusterState {
    step(&demoting(), stopped("n1", 1)).expect("its leader has resigned")
}

/// A promotion in term 3 that must keep all WAL up to LSN 900.
fn promoting() -> ClusterState {
    let order = PromotionOrder {
        least: WalPoint { timeline: Timeline(35), lsn: Lsn(900) },
        end: SourceEnd::Unknown,
        fork: None,
    };
    step(&following(), StandbyChange::Promote { term: Term(2), order }).expect("it may be promoted")
}

fn take_over(promise: u64, lsn: u64) -> StandbyChange {
    let rule = SyncRule::new([id("n2"), id("n3")].into(), 1).expect("the rule is satisfiable");
    StandbyChange::TakeOver { leader: evidence_from("n1", promise, lsn), rule }
}

fn stuck(term: u64) -> Change {
    Change::BeginTerm { term: Term(term), trigger: Trigger::Stuck { phase: Phase::Elected, waited_ms: 9000 } }
}

fn server(lineage: Lineage, end: u64) -> ServerReport {
    ServerReport {
        state: ServerState::Standby,
        lineage,
        end: Lsn(end),
        replay: Lsn(end),
        ..ServerReport::default()
    }
}

fn leader(lineage: Lineage, end: u64) -> SourceServer {
    SourceServer { primary: true, checkpointed: true, lineage, end: Lsn(end), ..SourceServer::default() }
}

#[test]
fn demotion_completes_only_when_the_primary_steps_down() {
    assert_eq!(step(&demoting(), stopped("n1", 0)), Err("TAN0111"));
    assert_eq!(step(&demoting(), stopped("n2", 1)), Err("TAN0111"));
    let trigger = Trigger::Operator { to: None, accept_loss: [].into() };
    let failed_over = ask(&demoting(), Change::BeginTerm { term: Term(2), trigger });
    assert!(failed_over.is_ok_and(|s| s.is_demoting()), "the demotion survives a failover");
}

#[test]
fn source_with_another_system_identifier_is_refused() {
    assert_eq!(step(&following(), follow(2, 8, 0)), Err("TAN0191"));
}

#[test]
fn standby_cluster_elects_a_primary_only_on_request_and_with_all_confirmed_wal() {
    assert_eq!(ask(&following(), stuck(3)), Err("TAN0190"));
    assert_eq!(step(&following(), take_over(2, 900)), Err("TAN0105"));
    assert_eq!(step(&promoting(), take_over(2, 900)), Err("TAN0103"), "its stream was not cut");
    assert_eq!(step(&promoting(), take_over(3, 899)), Err("TAN0107"));
    let tli = step(&promoting(), take_over(3, 900)).map(|s| s.election().map(|e| e.tli));
    assert_eq!(tli, Ok(Some(Timeline(68))), "the source goes on with 37, 39, …");
}

#[test]
fn election_after_a_failed_promotion_still_requires_the_source_clusters_wal() {
    let s = step(&promoting(), take_over(3, 900)).and_then(|s| ask(&s, stuck(4))).expect("n1 is given up");
    let needed = recruited(&s, Term(4), &[evidence_from("n2", 4, 800), evidence_from("n3", 4, 700)]);
    assert_eq!(needed, Ok(Position::new(Term(0), Lsn(900))));
}

#[test]
fn promotion_forecast_describes_the_data_loss() {
    let state = following();
    let report = Report { server: Some(server(of_west(), 900)), ..Report::first(id("n1")) };
    let reports = BTreeMap::from([(node("n1"), (report, 0))]);
    let check = |look: SourceProbe, force, words: &str| {
        let said = forecast::promote(ClusterSnapshot { state: &state, reports: &reports }, &look, force);
        let said = said.map_or_else(|why| why.code.to_string(), |(_, loss)| loss);
        assert!(said.contains(words), "{said}");
    };
    let demoted = |source: &str, end| {
        let last_write = Some(WalPoint { timeline: Timeline(35), lsn: Lsn(end) });
        Ok(SourceServer {
            primary: false,
            notice: Some(StandbyNotice { source: source.into(), last_write, servers: 3 }),
            unanimous: true,
            ..leader(of_west(), 900)
        })
    };
    check(demoted("shop", 900), false, "no data is lost");
    check(demoted("shop", 950), false, "TAN0696");
    check(demoted("shop", 950), true, "50 bytes of WAL are lost, from 0/384 to 0/3B6");
    check(demoted("a third", 900), false, "TAN0694");
    check(Ok(SourceServer { primary: false, ..leader(of_west(), 900) }), false, "TAN0694");
    check(Ok(leader(history(&[(2, 500), (35, 800)], 37), 1000)), true, "after 0/320 is lost: 200 bytes");
    let refused = Err("FATAL:  password authentication failed".into());
    check(forecast::best([refused, Err("no route".into())]), false, "TAN0694");
    check(Err("no route".into()), false, "after 0/384 is unknown");
}

/// What n2, in state `Clone`, decides a minute after probing its own server (`own`) and the source cluster
/// (`sight`). With `busy`, n1 is being rebuilt too.
fn verdict(mut state: ClusterState, own: ServerReport, sight: SourceServer, busy: bool) -> Decision {
    let rebuilt = state.members.iter_mut().filter(|(n, _)| busy || **n == node("n2"));
    rebuilt.for_each(|(_, m)| m.state = MemberState::Clone);
    let promises = ElectionState { member: Some(id("n2")), ..ElectionState::default() };
    let mut n2 = Controller::new(LocalState::new(node("n2"), 1, Kind::Data, promises));
    let on_source_probed = ControllerEvent::SourceProbed(state.leadership.term, Box::new(Ok(sight.clone())));
    for event in [
        ControllerEvent::State(Arc::new(state)),
        ControllerEvent::Probed(Box::new(own), None),
        on_source_probed,
    ] {
        n2.step(at(0), 0, event);
    }
    n2.step(
        at(60_000),
        0,
        ControllerEvent::Report(Box::new(Report { source: Some(Ok(sight)), ..Report::first(id("n1")) })),
    );
    decide(&failover::View { running: None, ..n2.view(at(60_000), 0) })
}

fn follow_action(verdict: Decision) -> Option<FollowAction> {
    if let Some(Action::Track { method, .. }) = verdict.action { Some(method) } else { None }
}

#[test]
fn members_are_rebuilt_only_if_necessary_and_one_at_a_time() {
    let does = |end, sight, busy| follow_action(verdict(following(), server(of_west(), end), sight, busy));
    let failed_over = || leader(history(&[(2, 500), (35, 800)], 37), 1000);
    assert_eq!(does(900, failed_over(), false), Some(FollowAction::Rewind));
    assert_eq!(does(900, failed_over(), true), Some(FollowAction::Stream));
    assert_eq!(
        does(800, failed_over(), false),
        Some(FollowAction::Restart),
        "it waits for an unfinished record"
    );
    assert_eq!(
        does(900, leader(history(&[], 2), 2000), false),
        Some(FollowAction::Stream),
        "a deposed leader"
    );
    assert_eq!(
        does(900, SourceServer { oldest: Lsn(950), ..leader(of_west(), 1000) }, false),
        Some(FollowAction::Clone)
    );
}

#[test]
fn discarding_own_writes_or_much_wal_needs_consent() {
    let own_writes = (server(history(&[], 2), 500), leader(history(&[(2, 400)], 35), 1000));
    let source_restored = (server(of_west(), 1 << 30), leader(history(&[(2, 500), (35, 800)], 37), 1000));
    for (own, sight) in [own_writes, source_restored] {
        let waits = verdict(following(), own.clone(), sight.clone(), false).waiting;
        assert!(matches!(waits, Some(WaitReason::Operator(_))), "{waits:?}");
        let agreed =
            step(&following(), follow(2, 7, sight.lineage.timeline.0)).expect("it may go on following");
        assert_eq!(follow_action(verdict(agreed, own, sight, false)), Some(FollowAction::Rewind));
    }
}

/// Calls `judge` with a snapshot in which only n1 has reported, and has not probed the source.
fn foreseen<T>(state: &ClusterState, own: ServerReport, judge: impl Fn(ClusterSnapshot<'_>) -> T) -> T {
    let report = Report { server: Some(own), ..Report::first(id("n1")) };
    judge(ClusterSnapshot { state, reports: &BTreeMap::from([(node("n1"), (report, 0))]) })
}

/// One of the three servers of `west`, which follows this cluster.
fn follower() -> SourceServer {
    let notice = Some(StandbyNotice { source: "shop".into(), last_write: None, servers: 3 });
    SourceServer { primary: false, streams: true, notice, ..leader(history(&[], 2), 500) }
}

#[test]
fn all_source_servers_must_confirm_a_demotion() {
    let end = |third: Option<SourceProbe>| {
        let answers = [Ok(follower()), Ok(follower())].into_iter().chain(third);
        let looks: BTreeMap<_, _> = ["a", "b", "c"].map(String::from).into_iter().zip(answers).collect();
        let look = forecast::gather(
            &Source { servers: looks.keys().cloned().collect(), ..Source::default() },
            &looks,
        );
        let said =
            foreseen(&following(), server(history(&[], 2), 500), |s| forecast::promote(s, &look, false));
        said.map(|(order, _)| order.end).map_err(|why| why.code)
    };
    assert_eq!(end(Some(Ok(follower()))), Ok(SourceEnd::Final(Lsn(500))));
    assert_eq!(end(Some(Err("no route".into()))), Ok(SourceEnd::Unknown), "that one may have been promoted");
    assert_eq!(end(None), Ok(SourceEnd::Unknown), "the link is older than the third");
    assert_eq!(end(Some(Ok(SourceServer { notice: None, end: Lsn(400), ..follower() }))), Err("TAN0694"));
    assert_eq!(end(Some(Err("FATAL:  password authentication failed".into()))), Err("TAN0694"));
}

/// A promotion that undoes this cluster's own demotion.
const REOPEN: PromotionOrder = PromotionOrder {
    least: WalPoint { timeline: Timeline(2), lsn: Lsn(500) },
    end: SourceEnd::Final(Lsn(500)),
    fork: None,
};

fn reopening() -> ClusterState {
    step(&following(), StandbyChange::Promote { term: Term(2), order: REOPEN }).expect("it may be promoted")
}

#[test]
fn undoing_a_demotion_needs_consent_and_keeps_the_timeline_numbering() {
    assert!(forecast::needs_consent(&following(), REOPEN));
    let leader = Evidence { lineage: history(&[], 2), ..evidence_from("n1", 3, 500) };
    let rule = SyncRule::new([id("n2"), id("n3")].into(), 1).expect("the rule is satisfiable");
    let tli =
        step(&reopening(), StandbyChange::TakeOver { leader, rule }).map(|s| s.election().map(|e| e.tli));
    assert_eq!(tli, Ok(Some(Timeline(4))), "the other one would open 35");
}

/// The decision of the caught-up member n2 after the probe `look` of the source cluster.
fn decision_after_source_probe(state: ClusterState, look: Option<SourceProbe>) -> Decision {
    let term = state.leadership.term;
    let mut facts = LocalState::new(
        node("n2"),
        1,
        Kind::Data,
        ElectionState { member: Some(id("n2")), ..ElectionState::default() },
    );
    facts.recruited = Some(cluster::report::RecruitReply {
        term,
        position: None,
        lineage: history(&[], 2),
        replay: Lsn(500),
    });
    let mut n2 = Controller::new(facts);
    let events = [
        ControllerEvent::State(Arc::new(state)),
        ControllerEvent::Probed(Box::new(server(history(&[], 2), 500)), None),
    ];
    for event in
        events.into_iter().chain(look.map(|look| ControllerEvent::SourceProbed(term, Box::new(look))))
    {
        n2.step(at(0), 0, event);
    }
    decide(&failover::View { running: None, ..n2.view(at(60_000), 0) })
}

#[test]
fn promotion_is_canceled_if_the_source_stops_being_a_standby_cluster() {
    assert_eq!(decision_after_source_probe(reopening(), None).waiting, Some(WaitReason::Source));
    let asks = |sight| decision_after_source_probe(reopening(), Some(Ok(sight))).command;
    let call_off = Some(Change::Standby(follow(3, 7, 0)));
    assert_eq!(asks(SourceServer { notice: None, ..follower() }), call_off);
    assert_ne!(asks(SourceServer { unanimous: true, ..follower() }), call_off);
}

#[test]
fn canceling_a_promotion_needs_force() {
    let cancels_promotion = |state, force| forecast::cancels_promotion(&state, force).map_err(|why| why.code);
    assert_eq!(cancels_promotion(promoting(), false), Err("TAN0698"));
    assert_eq!(
        (cancels_promotion(promoting(), true), cancels_promotion(following(), false)),
        (Ok(true), Ok(false))
    );
}

#[test]
fn reclone_needs_a_reachable_source_cluster_that_has_this_clusters_own_writes() {
    let reinit = |s: ClusterSnapshot<'_>| {
        failover::forecast::reinit(s, &node("n1"), &node("n1")).map_err(|why| why.code())
    };
    assert_eq!(foreseen(&following(), server(of_west(), 900), reinit), Err("TAN0699"));
    let asked = ask(&following(), Change::Reinit { node: node("n2") }).expect("it was asked in time");
    let leaves = |look| {
        matches!(
            decision_after_source_probe(asked.clone(), Some(look)).command,
            Some(Change::SetMemberState { .. })
        )
    };
    assert!(leaves(Ok(leader(of_west(), 900))));
    assert!(!leaves(Err("no route".into())));
    assert!(!leaves(Ok(leader(history(&[(2, 400)], 35), 900))), "the source lacks our own writes");
}

#[test]
fn demotion_is_refused_if_the_other_cluster_lags_or_does_not_stream() {
    let state = ClusterState { cluster: "shop".into(), ..state() };
    let said = |end, streams, force| {
        let sight = SourceServer { streams, ..follower() };
        foreseen(&state, server(history(&[], 2), end), |s| {
            forecast::follow(s, &Source::default(), (&sight, None), false, force)
        })
        .map_err(|why| why.code)
    };
    assert!(said(600, true, false).is_ok_and(|words| words.contains("is 100 bytes")));
    assert_eq!([said(600, false, false), said(1 << 30, true, false)], [Err("TAN0696"), Err("TAN0696")]);
    assert!(said(1 << 30, false, true).is_ok());
}

/// A standby cluster that was promoted to timeline 68 for a test, and has agreed to follow timeline 35 again.
fn after_a_test() -> ClusterState {
    let mut state = step(&promoting(), take_over(3, 900)).expect("it is promoted");
    let rewinds_below = Timeline(35);
    let last_write = Some(WalPoint { timeline: Timeline(68), lsn: Lsn(1500) });
    let source = Source { cluster: "west".into(), sysid: 7, ..Source::default() };
    state.follows = Some(Box::new(Follows {
        source,
        stage: StandbyPhase::Following,
        last_write,
        rewinds_below,
        abandons_own: true,
    }));
    state
}

#[test]
fn tested_cluster_follows_an_earlier_timeline_only_with_rewind_and_force() {
    let state = ClusterState {
        level: OTHER_SITE_LEVEL,
        ..step(&promoting(), take_over(3, 900)).expect("it is promoted")
    };
    let (tested, production) = (history(&[(2, 500), (35, 900)], 68), leader(of_west(), 2000));
    let commits = Some(CommitCount { count: 3, first_ms: 1000, last_ms: 61_000, is_complete: true });
    let said = |remote: &SourceServer, rewind, force| {
        foreseen(&state, server(tested.clone(), 1500), |s| {
            forecast::follow(s, &Source::default(), (remote, commits), rewind, force)
        })
    };
    let whose = "3 commits that 'shop' made between 1970-01-01T00:00:01Z and 1970-01-01T00:01:01Z";
    for (rewind, force) in [(false, false), (true, false), (false, true)] {
        assert!(said(&production, rewind, force).is_err_and(|why| why.what.contains(whose)));
    }
    assert!(said(&production, true, true).is_ok_and(|words| words.contains(whose)));
    assert!(said(&SourceServer { primary: false, ..production.clone() }, true, true).is_err());

    assert!(!state.must_rewind_to(&production, &tested, Lsn(1500)));
    assert!(after_a_test().must_rewind_to(&production, &tested, Lsn(1500)));
    let followed_further = history(&[(2, 500), (35, 2500)], 37);
    assert!(!after_a_test().must_rewind_to(&production, &followed_further, Lsn(2600)), "the probe is stale");
}

#[test]
fn discarded_test_does_not_stand_in_the_way_of_a_real_promotion() {
    let lost = Err("no answer".to_string());
    let planned = foreseen(&after_a_test(), server(of_west(), 2000), |s| forecast::promote(s, &lost, false));
    assert_eq!(
        planned.map(|(order, _)| order.least),
        Ok(WalPoint { timeline: Timeline(35), lsn: Lsn(2000) })
    );
}

#[test]
fn elected_member_yields_without_a_write_and_the_operator_can_reopen() {
    let elected =
        ClusterState { level: OTHER_SITE_LEVEL, ..step(&promoting(), take_over(3, 900)).expect("elected") };
    let change = |term| StandbyChange::Yield { term: Term(term), to: "north".into() };
    let yielded = step(&elected, change(3)).expect("n1 is elected");
    let follows = yielded.standby().expect("it is demoted");
    assert!(!follows.source.has_address() && follows.reopens(Timeline(35)) && yielded.rules.is_empty());
    assert_eq!(follows.last_write.map(|last| last.lsn), Some(Lsn(900)));
    let from_a_member = ServerReport { streaming: Some(Term(3)), ..server(of_west(), 900) };
    assert!(foreseen(&yielded, from_a_member, |s| forecast::promote(s, &Err(String::new()), false)).is_ok());
    assert!(step(&yielded, change(4)).is_err());
    assert!(step(&ClusterState { level: OTHER_SITE_LEVEL, ..state() }, change(1)).is_err(), "it is open");
    let by_another = Command { at_ms: 0, by: node("n2"), change: Change::Standby(change(3)) };
    assert!(elected.apply(&by_another).is_err());
}

#[test]
fn only_a_promotion_during_a_long_outage_makes_the_source_yield() {
    let linked = ClusterState { links: ["tanist_link_west".into()].into(), ..state() };
    let outage = |state: &ClusterState, own_ms, up_ms, theirs_ms: Option<u64>| {
        let outage = theirs_ms.map(|lasted_ms| Box::new(Outage { lasted_ms, why: None }));
        let reports = [(node("n2"), (Report { up_ms, outage, ..Report::first(id("n2")) }, 0))].into();
        other_site::outage_to_check(ClusterSnapshot { state, reports: &reports }, &node("n1"), own_ms)
    };
    assert_eq!(outage(&linked, 90_000, 1000, Some(60_000)), Some(60_000));
    assert_eq!(outage(&linked, 90_000, 1000, None), Some(90_000), "n2 has only just started");
    assert_eq!(outage(&linked, 90_000, 500_000, Some(2000)), None, "only n1 was away");
    assert_eq!(outage(&linked, 90_000, 500_000, None), None);
    assert_eq!(outage(&state(), 90_000, 1000, None), None, "there is no standby cluster");
    let promoted =
        |age_s| Announcement::parse(&Announcement { cluster: "west".into(), age_s }.to_string()).unwrap();
    assert!(other_site::must_yield(&promoted(50), 60_000));
    assert!(
        !other_site::must_yield(&promoted(58), 60_000),
        "the source may have been stopped just afterward"
    );
    assert!(!other_site::must_yield(&promoted(70), 60_000), "the source kept running after that promotion");
}

#[test]
fn member_that_never_saw_a_write_leaves_the_measurement_to_the_others() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let linked = ClusterState { links: ["tanist_link_west".into()].into(), ..state() };
    let (mut clock, nobody) = (OutageClock::default(), BTreeMap::new());
    let silent = ClusterSnapshot { state: &linked, reports: &nobody };
    assert_eq!(clock.observe(silent, &Stalls::default(), 0, NOW_MS), 0);
    let new_member =
        Report { up_ms: 500_000, outage: clock.outage().cloned().map(Box::new), ..Report::first(id("n2")) };
    let reports = [(node("n2"), (new_member, 0))].into();
    let snapshot = ClusterSnapshot { state: &linked, reports: &reports };
    assert_eq!(other_site::outage_to_check(snapshot, &node("n1"), 60_000), Some(60_000));
    assert_eq!(other_site::outage_to_check(snapshot, &node("n1"), 900), None, "an ordinary failover");
}

#[test]
fn promoted_cluster_reports_a_former_source_that_does_not_follow() {
    let source = Source { cluster: "north".into(), ..Source::default() };
    let former_source = Some(Box::new(FormerSource { source, promoted_ms: 0 }));
    let promoted = ClusterState { former_source, ..state() };
    let codes = |state: &ClusterState, server: &SourceServer, now_ms| {
        let mut seen = OtherSites::default();
        seen.observe_former_source(server, at(now_ms));
        Vec::from_iter(seen.problems(state, at(now_ms), now_ms).into_iter().map(|problem| problem.code))
    };
    let demoted = follower();
    assert!(codes(&promoted, &demoted, 29_000).is_empty(), "a planned switch links the clusters at once");
    assert_eq!(codes(&promoted, &demoted, 30_000), ["TAN1302"]);
    let linked = ClusterState { links: ["tanist_link_north".into()].into(), ..promoted.clone() };
    assert!(codes(&linked, &demoted, 30_000).is_empty());
    assert_eq!(codes(&promoted, &SourceServer { primary: true, ..SourceServer::default() }, 0), ["TAN1300"]);
}

#[test]
fn source_reports_a_stopped_link_and_a_promoted_standby_cluster() {
    let linked = ClusterState { links: ["tanist_link_west".into()].into(), ..state() };
    let mut seen = OtherSites::default();
    let mut codes = |sessions: &LinkSessions, ms| {
        seen.observe(&linked, sessions, at(ms));
        Vec::from_iter(seen.problems(&linked, at(ms), 0).into_iter().map(|problem| problem.code))
    };
    let (none, streaming) =
        (LinkSessions::default(), LinkSessions { streaming: linked.links.clone(), announcement: None });
    assert!(codes(&none, 0).is_empty() && codes(&none, 29_000).is_empty());
    assert_eq!(codes(&none, 30_000), ["TAN1301"]);
    assert!(codes(&streaming, 31_000).is_empty());
    let announcement = Some(Announcement { cluster: "west".into(), age_s: 5 });
    assert_eq!(codes(&LinkSessions { announcement, ..LinkSessions::default() }, 70_000), ["TAN1300"]);
    assert_eq!(codes(&none, 72_000), ["TAN1300"]);
    assert!(codes(&streaming, 90_000).is_empty());
}
