//! Tests of the protocol requirements for failure detection and fencing (docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::command::{Change, Kind, Member, MemberState, Trigger};
use cluster::report::{LeaderReport, Report, ServerReport, ServerState, Suspicion};
use cluster::state::{Election, HistoryEvent, Leadership, Phase};
use cluster::{
    Action, ActiveRule, ClusterState, Durability, ElectionState, Lineage, MemberId, NodeId, Position, Reason,
    SyncRule, Term, Time, Timeline,
};
use failover::forecast::{FailoverRequest, ForecastError};
use failover::rejoin::rejoin;
use failover::{
    ActionError, ActionOutcome, Controller, ControllerEvent as Happened, LocalState, PeerReport, Timers,
    View, decide, fencing, forecast, suspicion,
};

pub fn node(name: &str) -> NodeId {
    NodeId::new(name).expect("the test uses a valid name")
}

pub fn id(name: &str) -> MemberId {
    MemberId::new(node(name), 1)
}

pub fn at(ms: u64) -> Time {
    Time(Duration::from_millis(ms))
}

/// A data member that has caught up.
pub fn voter() -> Member {
    Member {
        incarnation: 1,
        raft_id: 1,
        kind: Kind::Data,
        addresses: Default::default(),
        tags: Default::default(),
        state: MemberState::Voter,
        ..Member::default()
    }
}

/// n1 is the primary of term 1, with `ANY 1 (n2, n3)`.
pub fn state() -> ClusterState {
    let rule = SyncRule::new([id("n2"), id("n3")].into(), 1).expect("the rule is satisfiable");
    let leadership =
        Leadership { term: Term(1), phase: Phase::Open, leader: Some(id("n1")), ..Leadership::default() };
    ClusterState {
        members: ["n1", "n2", "n3"].iter().map(|n| (node(n), voter())).collect(),
        leadership,
        elections: vec![election(1, "n1", &rule)],
        rules: vec![ActiveRule {
            term: Term(1),
            leader: id("n1"),
            rule_number: 2,
            rule,
            mode: Durability::Quorum,
        }],
        ..ClusterState::default()
    }
}

fn election(term: u64, leader: &str, rule: &SyncRule) -> Election {
    Election {
        adopts_parent: false,
        term: Term(term),
        leader: id(leader),
        tli: Timeline(term as u32 + 1),
        parent_tli: Timeline(term as u32),
        base: Position::default(),
        rule: rule.clone(),
        opened: None,
    }
}

/// Owns the parts of one agent's `View`.
pub struct Fixture {
    pub now: Time,
    pub state: ClusterState,
    pub me: LocalState,
    pub peers: BTreeMap<NodeId, PeerReport>,
    pub timers: Timers,
}

impl Fixture {
    pub fn of(name: &str, now_ms: u64) -> Fixture {
        let promises = ElectionState { member: Some(id(name)), promise: Term(1), ..ElectionState::default() };
        let mut me = LocalState::new(node(name), 1, Kind::Data, promises);
        me.server = Some(ServerReport { state: ServerState::Standby, ..ServerReport::default() });
        let timers = Timers::default();
        Fixture { now: at(now_ms), state: state(), me, peers: BTreeMap::new(), timers }
    }

    pub fn view(&self) -> View<'_> {
        let Fixture { now, state, me, peers, timers } = self;
        View { now: *now, wall_ms: 0, state, me, peers, timers, running: None }
    }

    pub fn receive_report(&mut self, name: &str, at_ms: u64, hears: &[(&str, u64)], suspects: Option<u64>) {
        let report = Report {
            up_ms: 60_000,
            hears: hears.iter().map(|(n, ms)| (node(n), *ms)).collect(),
            suspects: suspects.map(|silent_ms| Suspicion { term: Term(1), silent_ms }),
            promises: ElectionState { promise: Term(1), ..ElectionState::default() },
            ..Report::first(id(name))
        };
        self.peers.insert(node(name), PeerReport { at: at(at_ms), report });
    }
}

#[test]
fn time_without_a_primary_does_not_count_toward_a_reclone() {
    let mut fixture = Fixture::of("n3", 600_000);
    fixture.receive_report("n1", 600_000, &[("n3", 0)], None);
    let leader = &mut fixture.peers.get_mut(&node("n1")).expect("it has reported").report;
    let lineage = Lineage { timeline: Timeline(2), ..Lineage::default() };
    leader.server = Some(ServerReport { state: ServerState::Primary, lineage, ..ServerReport::default() });
    leader.leading =
        Some(LeaderReport { term: Term(1), writable: true, checkpointed: true, ..LeaderReport::default() });
    fixture.me.not_streaming_since = Some(at(0));
    let mut follows = |leader_up_ms, answered_ms| {
        fixture.timers.leader_up_since = Some(at(leader_up_ms));
        fixture.me.leader_alive = Some(at(answered_ms));
        fixture.me.stranded_by = failover::rejoin::stranded_by(&fixture.view()).cloned();
        matches!(rejoin(&fixture.view()).action, Some(Action::Follow { .. }))
    };
    assert!(follows(599_900, 599_950), "its walreceiver has not even tried yet");
    assert!(follows(500_000, 500_000), "a new copy is no cure for a primary that it cannot reach");
    assert!(!follows(500_000, 599_950), "it had time enough");
}

#[test]
fn term_ends_if_the_elected_server_does_not_start() {
    let mut fixture = Fixture::of("n3", 6_000);
    fixture.state.leadership.term = Term(2);
    fixture.state.leadership.phase = Phase::Elected;
    fixture.state.leadership.leader = Some(id("n2"));
    fixture.timers.leader_heard_us = at(5_900);
    fixture.receive_report("n2", 5_900, &[("n3", 50)], None);
    let ends = |s: &Fixture| match failover::decide(&s.view()).command {
        Some(Change::BeginTerm { trigger: Trigger::Stuck { .. }, term }) => Some(term),
        _ => None,
    };
    assert_eq!(ends(&fixture), Some(Term(3)));
    fixture.now = at(4_900);
    assert_eq!(ends(&fixture), None, "it has until the term limit");
}

#[test]
fn elected_member_that_never_became_writable_is_fenced_in_the_next_election() {
    let mut fixture = Fixture::of("n2", 10_000);
    let rule = fixture.state.rules[0].rule.clone();
    fixture.state.elections.push(election(2, "n2", &rule));
    fixture.state.leadership.term = Term(3);
    fixture.state.leadership.phase = Phase::Revoking;
    assert_eq!(fencing::fence(&fixture.view()), Some(Action::Fence { term: Term(2) }));
    fixture.me.promises.resigned = Term(2);
    assert_eq!(fencing::fence(&fixture.view()), None);
}

#[test]
fn primary_without_heartbeats_is_suspected_only_after_patience_ms_if_postgres_responds() {
    let mut fixture = Fixture::of("n2", 10_000);
    let missed = |s: &Fixture| suspicion::missing(&s.view()).is_some();
    fixture.timers.leader_heard_us = at(9_600);
    fixture.me.leader_alive = Some(at(9_400));
    assert!(!missed(&fixture), "the last heartbeat is within suspicion_ms");
    fixture.timers.leader_heard_us = at(9_400);
    assert!(missed(&fixture));
    fixture.me.leader_alive = Some(at(9_900));
    assert!(!missed(&fixture), "its PostgreSQL lives");
    fixture.timers.leader_heard_us = at(6_000);
    assert!(missed(&fixture), "patience_ms has passed");
}

#[test]
fn stalled_agent_pauses_failure_detection_for_the_length_of_the_stall() {
    let mut fixture = Fixture::of("n2", 10_000);
    fixture.timers.leader_heard_us = at(2_000);
    assert!(suspicion::missing(&fixture.view()).is_some());
    fixture.timers.on_late(Duration::from_millis(800), fixture.now);
    fixture.now = at(10_799);
    assert!(suspicion::missing(&fixture.view()).is_none());
    fixture.now = at(10_801);
    assert!(suspicion::missing(&fixture.view()).is_some());
}

#[test]
fn pre_vote_fails_while_any_member_reaches_the_primary() {
    let mut fixture = Fixture::of("n2", 10_000);
    fixture.timers.leader_heard_us = at(9_000);
    fixture.timers.missing_since = Some(at(9_500));
    fixture.receive_report("n3", 9_900, &[("n1", 700)], Some(700));
    let begun = suspicion::begin_term(&fixture.view());
    let by = match begun {
        Some(Change::BeginTerm { trigger: Trigger::Missed { by, .. }, .. }) => by,
        other => panic!("{other:?}"),
    };
    assert_eq!(by, [node("n2"), node("n3")].into());
    fixture.receive_report("n3", 9_900, &[("n1", 50)], None);
    assert_eq!(suspicion::begin_term(&fixture.view()), None, "n3 hears it");
    // A report from before the suspicion does not count, so the pre-vote waits for `timing.prevote_ms`.
    fixture.receive_report("n3", 9_400, &[("n1", 700)], Some(700));
    fixture.now = at(9_590);
    assert_eq!(suspicion::begin_term(&fixture.view()), None);
}

#[test]
fn second_failover_waits_for_the_cooldown() {
    let mut fixture = Fixture::of("n2", 10_000);
    fixture.timers.leader_heard_us = at(9_000);
    fixture.timers.missing_since = Some(at(9_500));
    fixture.receive_report("n3", 9_900, &[("n1", 700)], Some(700));
    let trigger = Trigger::Missed { by: [node("n3")].into(), silent_ms: 600 };
    let reason = Reason::TermBegan { trigger, old_leader: Some(node("n3")) };
    fixture.state.history.push_back(HistoryEvent {
        requester: None,
        at_ms: 0,
        revision: 1,
        term: Term(1),
        by: node("n2"),
        reason,
    });
    fixture.timers.phase_since = at(8_001);
    assert_eq!(suspicion::begin_term(&fixture.view()), None);
    fixture.timers.phase_since = at(8_000);
    assert!(suspicion::begin_term(&fixture.view()).is_some());
}

#[test]
fn guard_deadline_is_extended_only_with_standby_or_store_contact() {
    let mut fixture = Fixture::of("n1", 10_000);
    let until = |s: &Fixture| fencing::guard_deadline(&s.view());
    assert_eq!(until(&fixture), Some(at(3_000)), "guard_deadline_ms after the phase began");
    fixture.receive_report("n2", 9_800, &[("n1", 100)], None);
    assert_eq!(until(&fixture), Some(at(13_000)), "one acknowledging member hears it");
    fixture.receive_report("n2", 9_800, &[("n1", 600)], None);
    assert_eq!(until(&fixture), Some(at(3_000)), "it does not hear us");
    fixture.timers.store_read_at = at(9_000);
    assert_eq!(until(&fixture), Some(at(12_000)), "a linearizable read showed our term");
    fixture.state = ClusterState::default();
    assert_eq!(until(&fixture), None, "an agent that knows nothing yet leaves the deadline as it is");
}

/// A restarted agent's cluster state may predate its own election. Extending the deadline on that basis would
/// let an `async` primary outlive its lease.
#[test]
fn restarted_agent_extends_no_deadline_before_probing_its_server() {
    let mut fixture = Fixture::of("n2", 10_000);
    let seen = fixture.me.server.take();
    assert_eq!(fencing::guard_deadline(&fixture.view()), None);
    fixture.me.server = seen;
    assert_eq!(fencing::guard_deadline(&fixture.view()), Some(at(13_000)));
    let mut fixture = Fixture::of("n1", 10_000);
    fixture.receive_report("n2", 9_800, &[("n1", 100)], None);
    fixture.me.promises.last_rule_seen = Some((Term(1), 99, SyncRule::leader_only()));
    assert_eq!(
        fencing::guard_deadline(&fixture.view()),
        None,
        "the cluster state is older than the applied rule"
    );
}

/// The fence may stall, for example on a hung disk, so the deadline must still expire.
#[test]
fn deadline_of_an_unelected_writable_server_is_not_extended() {
    let mut fixture = Fixture::of("n2", 10_000);
    let until = |s: &Fixture| fencing::guard_deadline(&s.view());
    let runs = |state| Some(ServerReport { state, ..ServerReport::default() });
    fixture.me.server = runs(ServerState::Standby);
    assert_eq!(until(&fixture), Some(at(13_000)));
    for state in [ServerState::Primary, ServerState::Promoting] {
        fixture.me.server = runs(state);
        assert_eq!(until(&fixture), None, "{state:?}");
    }
}

/// After a restart, the primary's agent may first see a snapshot from before its election.
#[test]
fn restarted_agent_with_an_outdated_state_does_not_fence_its_primary() {
    let mut fixture = Fixture::of("n2", 10_000);
    fixture.me.promises.promoting =
        Some(cluster::election_state::PendingPromotion { term: Term(2), next_xid: 0 });
    fixture.me.server = Some(ServerReport { state: ServerState::Primary, ..ServerReport::default() });
    let said = decide(&fixture.view());
    assert_eq!((said.action, said.waiting), (None, Some(failover::WaitReason::NewerState)));
    assert_eq!(fencing::guard_deadline(&fixture.view()), None, "an outdated state extends no deadline");
    // The newer state shows that the term has ended and another member is the primary.
    fixture.state.leadership.term = Term(3);
    assert!(matches!(decide(&fixture.view()).action, Some(Action::Fence { .. })));
}

#[test]
fn async_lease_counts_from_the_last_store_read() {
    let mut fixture = Fixture::of("n1", 10_000);
    fixture.state.rules[0].rule = SyncRule::leader_only();
    fixture.state.rules[0].mode = Durability::Async;
    fixture.timers.store_read_at = at(9_000);
    fixture.receive_report("n2", 9_900, &[("n1", 10)], None);
    assert_eq!(fencing::guard_deadline(&fixture.view()), Some(at(12_000)));
}

#[test]
fn store_read_made_before_the_switch_to_async_mode_sets_no_guard_deadline() {
    let mut fixture = Fixture::of("n1", 10_000);
    let until = |s: &Fixture| fencing::guard_deadline(&s.view());
    fixture.timers.store_read_at = at(1_000);
    fixture.timers.on_state(&fixture.state, at(2_000));
    fixture.state.settings.durability = Durability::Async;
    fixture.state.rules[0].mode = Durability::Async;
    fixture.timers.on_state(&fixture.state, at(9_900));
    assert_eq!(until(&fixture), None, "the deadline of the quorum mode holds");
    fixture.timers.on_state(&fixture.state, at(9_950));
    fixture.timers.store_read_at = at(9_900);
    assert_eq!(until(&fixture), Some(at(12_900)));
    // A new term, like an agent restart, needs a new store read.
    fixture.state.leadership.term = Term(2);
    fixture.timers.on_state(&fixture.state, at(9_960));
    assert_eq!(until(&fixture), None);
    let lost = fixture.now.0 + Duration::from_secs(60);
    (fixture.now, fixture.timers.store_read_at) = (Time(lost), at(9_970));
    assert_eq!(until(&fixture), Some(at(12_970)), "and the lease is not made longer by waiting");
}

#[test]
fn async_primary_reads_the_store_before_its_promotion() {
    let mut fixture = Fixture::of("n1", 10_000);
    fixture.state.rules[0].mode = Durability::Async;
    fixture.state.leadership.phase = Phase::Elected;
    fixture.me.server = Some(ServerReport { state: ServerState::Standby, ..ServerReport::default() });
    fixture.timers.phase_since = at(9_900);
    let promotes = |s: &Fixture| matches!(decide(&s.view()).action, Some(Action::Promote { .. }));
    assert!(!promotes(&fixture));
    fixture.timers.store_read_at = at(9_900);
    assert!(promotes(&fixture));
}

#[test]
fn accept_loss_is_refused_without_a_majority() {
    let state = state();
    let mut fixture = Fixture::of("n2", 10_000);
    fixture.receive_report("n1", 9_900, &[], None);
    fixture.receive_report("n2", 9_900, &[], None);
    let said = |age| fixture.peers.iter().map(|(n, h)| (n.clone(), (h.report.clone(), age))).collect();
    let asked = FailoverRequest { by: node("n2"), term: Term(2), to: None, accept_loss: [node("n3")].into() };
    let judged =
        |reports| forecast::failover(forecast::ClusterSnapshot { state: &state, reports: &reports }, &asked);
    assert_eq!(judged(said(5_000)), Err(ForecastError::NoMajority { heard: 0, members: 3 }));
    assert!(!matches!(judged(said(0)), Err(ForecastError::NoMajority { .. })));
}

/// Runs the agent of a standby that cannot stream over the period `ms`, and returns the actions that it
/// starts. With `fails`, each one fails.
fn begins(controller: &mut Controller, ms: std::ops::Range<u64>, fails: bool) -> Vec<Action> {
    let mut begun = Vec::new();
    for now in ms.step_by(100) {
        let mut leader = Fixture::of("n2", now);
        leader.receive_report("n1", now, &[("n2", 50)], None);
        let mut report = leader.peers.remove(&node("n1")).expect("just heard").report;
        let lineage = Lineage { timeline: Timeline(2), ..Lineage::default() };
        report.server =
            Some(ServerReport { state: ServerState::Primary, lineage, ..ServerReport::default() });
        report.seq = now;
        let standby = ServerReport { state: ServerState::Standby, ..ServerReport::default() };
        let heard = controller.step(at(now), 0, Happened::Report(Box::new(report)));
        let probed = controller.step(at(now), 0, Happened::Probed(Box::new(standby), None));
        for action in heard.perform.into_iter().chain(probed.perform) {
            let setback = ActionError { why: "its guard did not answer".into(), may_be_data_fault: false };
            let outcome = if fails { Err(setback) } else { Ok(ActionOutcome::Done) };
            controller.step(at(now), 0, Happened::Done(Box::new(action.clone()), outcome));
            begun.push(action);
        }
    }
    begun
}

#[test]
fn restart_of_a_stuck_standby_is_retried_until_it_succeeds_once() {
    let promises = ElectionState { member: Some(id("n2")), promise: Term(1), ..ElectionState::default() };
    let mut controller = Controller::new(LocalState::new(node("n2"), 1, Kind::Data, promises));
    controller.step(at(0), 0, Happened::State(Arc::new(state())));
    let follow = |restart| Action::Follow { term: Term(1), leader: id("n1"), restart };
    assert_eq!(begins(&mut controller, 1..2_900, false), [follow(false)]);
    let failed = begins(&mut controller, 2_901..4_000, true);
    assert!(failed.len() > 1 && failed.iter().all(|a| *a == follow(true)), "{failed:?}");
    let done = begins(&mut controller, 5_001..12_000, false);
    assert_eq!(done.first(), Some(&follow(true)));
    assert!(done.iter().skip(1).all(|a| *a == follow(false)), "{done:?}");
}

#[test]
fn wal_witness_counts_in_an_election_only_after_it_stops_acknowledging_commits() {
    let mut fixture = Fixture::of("n2", 1_000);
    fixture.state.leadership.term = Term(2);
    fixture.state.leadership.phase = Phase::Revoking;
    fixture.receive_report("n3", 1_000, &[], None);
    let counts = |fixture: &mut Fixture, kind: Kind| {
        fixture.state.members.get_mut(&node("n3")).expect("it is a member").kind = kind;
        fixture.peers.get_mut(&node("n3")).expect("it has reported").report.promises.promise = Term(2);
        let all = failover::election::evidence(&fixture.view(), Term(2));
        all.iter().any(|e| e.member == id("n3") && e.promise == Term(2))
    };
    assert!(counts(&mut fixture, Kind::Witness), "a plain witness never acknowledges");
    assert!(!counts(&mut fixture, Kind::WalWitness), "it may acknowledge still");
    assert!(!counts(&mut fixture, Kind::Data));
}

#[test]
fn wal_witness_with_an_error_asks_to_leave_the_synchronous_set_but_a_standby_does_not() {
    for (kind, wants_out) in [(Kind::WalWitness, true), (Kind::Data, false)] {
        let mut fixture = Fixture::of("n2", 1_000);
        fixture.state.members.get_mut(&node("n2")).expect("it is a member").kind = kind;
        fixture.me.kind = kind;
        fixture.receive_report("n1", 1_000, &[("n2", 0)], None);
        let server = fixture.me.server.as_mut().expect("it was probed");
        server.streaming = Some(Term(1));
        assert!(!decide(&fixture.view()).wants_out, "all is well");
        let server = fixture.me.server.as_mut().expect("it was probed");
        server.trouble = Some("it keeps 20000 MB of WAL".into());
        assert_eq!(decide(&fixture.view()).wants_out, wants_out, "{kind:?}");
    }
}
