//! Tests the routes that agents publish, and the resolution of a COMMIT whose reply was lost.

use std::collections::BTreeMap;

use api::routes::{
    CommitResolution, DrainAck, LocalStatus, OPENINGS_MAX, RouteRole, Routes, TermOpening, TransactionOrigin,
    commit_resolution, commit_resolution_of, routes,
};
use cluster::command::{Kind, Member, MemberState};
use cluster::epoch::{Cutover, CutoverPlan, Epoch, Purpose, ShutdownPoint};
use cluster::operation::{CutoverStep, Operation, OperationKind, Step};
use cluster::report::{LeaderReport, Report, ServerReport, ServerState};
use cluster::state::{Election, Leadership, Phase, Switchover};
use cluster::{ClusterState, Lsn, MemberId, NodeId, Position, SyncRule, Term, Timeline};

fn node(name: &str) -> NodeId {
    NodeId::new(name).expect("a good name")
}

fn id(name: &str) -> MemberId {
    MemberId::new(node(name), 1)
}

fn opening(term: u64, next_xid: Option<u64>, survives: bool) -> TermOpening {
    TermOpening { term, timeline: 1 + 2 * u32::try_from(term).expect("small"), next_xid, survives }
}

/// A proxy with stale routes keeps using n1, which has been killed and re-elected.
#[test]
fn commit_is_resolved_by_the_server_timeline_despite_stale_routes() {
    let all = [opening(5, Some(700), true), opening(6, Some(800), true)];
    let (old, new) = (all[0].timeline, all[1].timeline);
    let origin = |timeline| TransactionOrigin { term: 5, timeline };
    assert_eq!(
        commit_resolution_of(&all, origin(0), 800, 0),
        Some(CommitResolution::NotCommitted),
        "the timelines are unknown"
    );
    assert_eq!(commit_resolution_of(&all, origin(new), 800, new), Some(CommitResolution::AskXactStatus));
    assert_eq!(commit_resolution_of(&all, origin(old), 800, new), Some(CommitResolution::NotCommitted));
    assert_eq!(
        commit_resolution_of(&all, origin(77), 800, new),
        Some(CommitResolution::Unknown),
        "a timeline of no known term"
    );
    // The server to query is on a newer timeline than the routes, so it may have reused the transaction ID.
    assert_eq!(commit_resolution_of(&all[..1], origin(old), 700, new), None);
    assert_eq!(commit_resolution_of(&[], origin(old), 700, new), None, "no term is open");
}

#[test]
fn in_doubt_commit_is_resolved_by_the_first_xid_of_the_next_term_in_the_history() {
    let check = |openings: &[TermOpening], ran_in, xid, expected| {
        assert_eq!(
            commit_resolution(openings, ran_in, xid),
            expected,
            "{xid} of term {ran_in}: {openings:?}"
        );
    };
    let (lost, ask, unknown) =
        (CommitResolution::NotCommitted, CommitResolution::AskXactStatus, CommitResolution::Unknown);
    let plain = [opening(5, Some(700), true), opening(6, Some(800), true)];
    check(&plain, 5, 800, lost);
    check(&plain, 5, 801, lost);
    check(&plain, 5, 799, ask);
    check(&plain, 6, 900, ask); // Only the connection broke.
    // The outcome depends on the term directly after the transaction's term, even if later terms have begun.
    let later = [plain[0], plain[1], opening(7, Some(950), true)];
    check(&later, 5, 900, lost);
    check(&later, 6, 900, ask);
    // The primary of term 6 had less WAL and reused ID 750. Term 7 continues from the longer WAL.
    let forked = [opening(5, Some(700), true), opening(6, Some(750), false), opening(7, Some(800), true)];
    check(&forked, 6, 750, lost);
    check(&forked, 6, 1, lost);
    check(&forked, 5, 760, ask);
    // Term 6 is in the primary's history but recorded no next transaction ID, so it may or may not have been
    // promoted.
    let silent = [opening(5, Some(700), true), opening(6, None, true), opening(7, Some(800), true)];
    check(&silent, 5, 1, unknown);
    check(&silent, 5, 999, unknown);
    check(&silent, 6, 800, lost);
    // A term without a next transaction ID is ignored if it is not in the primary's history.
    let aside = [opening(5, Some(700), true), opening(6, None, false), opening(7, Some(800), true)];
    check(&aside, 5, 799, ask);
    // A commit's outcome is unknown if its term precedes all listed terms, or if no term is open.
    check(&plain, 4, 1, unknown);
    check(&[], 5, 1, unknown);
}

fn election(term: u64, tli: u32, parent: u32, next_xid: Option<u64>) -> Election {
    let opened = next_xid.map(|next_xid| cluster::state::Opening { switch_lsn: Lsn::ZERO, next_xid });
    Election {
        adopts_parent: false,
        term: Term(term),
        leader: id("n1"),
        tli: Timeline(tli),
        parent_tli: Timeline(parent),
        base: Position::new(Term(term.saturating_sub(1)), Lsn::ZERO),
        rule: SyncRule::leader_only(),
        opened,
    }
}

fn member(kind: Kind, state: MemberState) -> Member {
    Member {
        incarnation: 1,
        raft_id: 2,
        nonce: 1,
        kind,
        addresses: Default::default(),
        tags: Default::default(),
        state,
        ..Member::default()
    }
}

/// Term 3, with primary n1, standbys n2 and n3, and a witness.
fn cluster_in(phase: Phase) -> ClusterState {
    let data = |n: &str| (node(n), member(Kind::Data, MemberState::Voter));
    let witness = (node("w1"), member(Kind::Witness, MemberState::Voter));
    ClusterState {
        cluster: "shop".to_string(),
        members: [data("n1"), data("n2"), data("n3"), witness].into(),
        leadership: Leadership { term: Term(3), phase, leader: Some(id("n1")), ..Leadership::default() },
        elections: vec![election(1, 3, 1, Some(10)), election(3, 7, 3, Some(0))],
        ..ClusterState::default()
    }
}

type Reports = BTreeMap<NodeId, (Report, u64)>;

fn leader_reports(change: impl FnOnce(&mut Report)) -> Reports {
    let leading = LeaderReport { term: Term(3), writable: true, end: Lsn(1000), ..LeaderReport::default() };
    let mut report = Report { leading: Some(leading), ..Report::first(id("n1")) };
    change(&mut report);
    [(node("n1"), (report, 50))].into()
}

#[test]
fn writes_go_to_the_promoted_primary_until_it_steps_down() {
    let leader =
        |phase, reports: &Reports, me: &str, own| routes(&cluster_in(phase), reports, &node(me), own).leader;
    let (well, nothing) = (leader_reports(|_| {}), LocalStatus::default());
    let gone = leader_reports(|r| r.promises.resigned = Term(3));
    assert_eq!(leader(Phase::Open, &well, "n2", nothing), Some(node("n1")));
    assert_eq!(
        leader(Phase::Open, &BTreeMap::new(), "n2", nothing),
        Some(node("n1")),
        "no resignation was reported"
    );
    assert_eq!(leader(Phase::Elected, &well, "n2", nothing), None);
    assert_eq!(leader(Phase::Revoking, &well, "n2", nothing), None);
    assert_eq!(leader(Phase::Open, &gone, "n2", nothing), None);
    let resigned = LocalStatus { resigned: Term(3), handing_over: true };
    assert_eq!(leader(Phase::Open, &well, "n1", resigned), None, "a local resignation applies at once");
    assert_eq!(leader(Phase::Open, &well, "n2", resigned), Some(node("n1")), "another member resigned");
}

#[test]
fn routes_announce_a_switchover_only_while_it_runs() {
    let mut state = cluster_in(Phase::Open);
    let own = LocalStatus { resigned: Term(0), handing_over: true };
    let published = |state: &ClusterState, reports: &Reports, me: &str| {
        routes(state, reports, &node(me), own).handing_over
    };
    let quiet = leader_reports(|_| {});
    let speaks = leader_reports(|r| r.leading.as_mut().expect("a primary").handing_over = true);
    assert!(!published(&state, &quiet, "n1"), "no switchover is pending");
    state.leadership.target =
        Some(Switchover { to: Some(node("n2")), at_ms: None, asked_ms: 0, grace_ms: None });
    assert!(published(&state, &quiet, "n1"));
    assert!(!published(&state, &quiet, "n2"), "a standby has nothing to hand over");
    assert!(published(&state, &speaks, "n2"), "the primary reported it");
    assert!(published(&state, &leader_reports(|r| r.leading = None), "n2"), "its server is gone already");
    assert!(!published(&state, &BTreeMap::new(), "n2"), "there are no reports");
}

#[test]
fn routes_give_the_role_lag_and_availability_of_each_member() {
    let mut state = cluster_in(Phase::Open);
    state.members.insert(node("n4"), member(Kind::Data, MemberState::Clone));
    state.members.insert(node("n5"), member(Kind::Data, MemberState::Removed));
    let mut reports = leader_reports(|_| {});
    let server = |state, streaming| ServerReport {
        state,
        streaming,
        replay: Lsn(900),
        replay_lag_ms: 7,
        ..ServerReport::default()
    };
    let mut says = |name: &str, state, streaming, age| {
        let report = Report { server: Some(server(state, streaming)), ..Report::first(id(name)) };
        reports.insert(node(name), (report, age));
    };
    says("n2", ServerState::Standby, Some(Term(3)), 100);
    says("n3", ServerState::Standby, Some(Term(2)), 9_000);
    says("n4", ServerState::Down, None, 100);
    let published = routes(&state, &reports, &node("n1"), LocalStatus::default());
    let of = |name: &str| {
        published.members.iter().find(|m| m.name == node(name)).expect("a listed member").clone()
    };
    assert_eq!((of("n1").role, of("w1").role), (RouteRole::Leader, RouteRole::Witness));
    assert_eq!(published.elected(), Some(&node("n1")));
    let n2 = of("n2");
    assert_eq!((n2.streaming, n2.replay_lag_ms, n2.lag_bytes), (true, Some(7), Some(100)));
    assert_eq!((n2.role, n2.unreachable, n2.maintenance), (RouteRole::Standby, false, false));
    let n3 = of("n3");
    assert_eq!((n3.streaming, n3.replay_lag_ms, n3.unreachable), (false, None, true));
    assert!(of("n4").maintenance);
    assert!(published.members.iter().all(|m| m.name != node("n5")), "n5 was removed");
}

#[test]
fn routes_show_which_terms_are_in_the_current_timeline_history() {
    let mut state = cluster_in(Phase::Open);
    // Term 2 opened but was abandoned, term 4 never opened, and term 5 branched from the timeline of term 1.
    state.elections = vec![
        election(1, 3, 1, Some(10)),
        election(2, 5, 3, Some(20)),
        election(4, 9, 5, None),
        election(5, 11, 3, Some(30)),
    ];
    let expected = [
        opening(1, Some(10), true),
        opening(2, Some(20), false),
        opening(4, None, false),
        opening(5, Some(30), true),
    ];
    let published =
        |state: &ClusterState| routes(state, &BTreeMap::new(), &node("n2"), LocalStatus::default()).openings;
    assert_eq!(published(&state), expected);
    // Term 6 branches from term 4, whose server was promoted although the term was never recorded as open.
    state.elections.push(election(6, 13, 9, Some(40)));
    let survive: Vec<bool> = published(&state).iter().map(|o| o.survives).collect();
    assert_eq!(survive, [true, true, true, false, true]);
    state.leadership.phase = Phase::Elected;
    assert!(published(&state).is_empty(), "no commit is resolved before the next term is open");
    state.leadership.phase = Phase::Open;
    state.elections = (1..=40).map(|t| election(t, t as u32 * 2 + 1, t as u32 * 2 - 1, Some(t))).collect();
    let newest: Vec<u64> = published(&state).iter().map(|o| o.term).collect();
    assert_eq!((newest.len(), newest[0]), (OPENINGS_MAX, 25));
    assert!(published(&state).iter().all(|o| o.survives));
}

fn cutover_plan(purpose: Purpose) -> CutoverPlan {
    CutoverPlan { purpose, source: id("n1"), partners: [id("n2")].into(), pause_limit_ms: 60_000 }
}

fn shut_down_on(timeline: u32) -> ShutdownPoint {
    let lineage = cluster::Lineage { ancestors: Vec::new(), timeline: Timeline(timeline) };
    ShutdownPoint { sysid: 1, lineage, end: Lsn(1000) }
}

#[test]
fn in_doubt_commit_survives_an_upgrade_and_is_unknown_after_a_restore() {
    for (purpose, root, expected) in [
        (Purpose::Upgrade(Default::default()), 1, CommitResolution::AskXactStatus),
        (Purpose::Restore(Default::default()), 4, CommitResolution::Unknown),
    ] {
        let mut state = cluster_in(Phase::Open);
        // The epoch's first primary failed before its promotion.
        state.elections =
            vec![election(1, 2, 1, Some(10)), election(2, 6, root, None), election(3, 8, root, Some(90))];
        let (plan, base, previous) = (cutover_plan(purpose), shut_down_on(root), shut_down_on(2));
        state.epochs = vec![Epoch { id: 1, term: Term(2), at_ms: 0, plan, base, previous, retracted: None }];
        let openings = routes(&state, &BTreeMap::new(), &node("n2"), LocalStatus::default()).openings;
        assert_eq!(
            commit_resolution_of(&openings, TransactionOrigin { term: 1, timeline: 2 }, 50, 8),
            Some(expected)
        );
    }
}

#[test]
fn standby_with_all_wal_serves_reads_while_the_primary_is_stopped_for_a_cutover() {
    let (mut state, kind) = (cluster_in(Phase::Open), OperationKind::MajorUpgrade);
    let plan = cutover_plan(Purpose::Upgrade(Default::default()));
    state.cutover = Some(Box::new(Cutover {
        id: 1,
        plan,
        timeline: Timeline(9),
        ready: [].into(),
        base: None,
        previous: None,
    }));
    state.operations.insert(
        kind,
        Operation { step: Step::Cutover(CutoverStep::Stage), ..Operation::new(kind, 1, node("n1")) },
    );
    let serves = |standby: &str, replay, term_seen| {
        let mut reports = leader_reports(|r| {
            (r.term_seen, r.promises.resigned) = (Term(term_seen), Term(3));
            r.promises.resigned_at = Some(Position::new(Term(3), Lsn(1000)));
        });
        let server = ServerReport {
            state: ServerState::Standby,
            lineage: shut_down_on(7).lineage,
            replay: Lsn(replay),
            ..ServerReport::default()
        };
        reports.insert(node(standby), (Report { server: Some(server), ..Report::first(id(standby)) }, 0));
        routes(&state, &reports, &node(standby), LocalStatus::default())
            .members
            .iter()
            .any(|m| m.streaming && !m.maintenance)
    };
    assert!(serves("n3", 1000, 3));
    assert!(!serves("n3", 999, 3), "it lacks WAL");
    assert!(!serves("n3", 1000, 4), "the next term has begun");
    assert!(!serves("n2", 1000, 3), "a partner is about to stop");
}

#[test]
fn next_xid_of_zero_means_unknown() {
    let published = routes(&cluster_in(Phase::Open), &BTreeMap::new(), &node("n2"), LocalStatus::default());
    assert_eq!(published.openings[1], opening(3, None, true));
}

#[test]
fn routes_and_drain_acknowledgments_round_trip() {
    let published =
        routes(&cluster_in(Phase::Open), &leader_reports(|_| {}), &node("n1"), LocalStatus::default());
    assert_eq!(Routes::from_bytes(&published.to_bytes()), Some(published.clone()));
    let text = serde_json::to_string(&published).expect("routes serialize");
    assert!(text.contains(r#""phase":"open""#) && text.contains(r#""role":"witness""#), "{text}");
    assert_eq!(serde_json::from_str::<Routes>(&text).expect("routes parse"), published);
    assert_eq!(Routes::from_bytes(&[255; 3]), None);
    let drained = DrainAck { term: 9 };
    assert_eq!(DrainAck::from_bytes(&drained.to_bytes()), Some(drained));
}

#[test]
fn lag_change_alone_is_not_a_routing_change() {
    let published =
        routes(&cluster_in(Phase::Open), &leader_reports(|_| {}), &node("n1"), LocalStatus::default());
    let mut other = published.clone();
    other.members[1].lag_bytes = Some(5);
    assert!(published.has_same_routing(&other));
    other.members[1].streaming = true;
    assert!(!published.has_same_routing(&other));
}
