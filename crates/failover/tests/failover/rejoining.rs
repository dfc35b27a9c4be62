//! Decisions of a standby that receives no WAL from a running primary.

use cluster::command::{Change, MemberState};
use cluster::election_state::RebuildMethod;
use cluster::lineage::Branch;
use cluster::report::{LeaderReport, ServerReport, ServerState};
use cluster::state::Opening;
use cluster::{Action, Durability, Lineage, Lsn, Term, Timeline};
use failover::rejoin::{rejoin, stranded_by};
use failover::{Controller, ControllerEvent};

use crate::clarifications::{Fixture, at, id, node};

const NOW_MS: u64 = 600_000;

fn without_wal_for(ms: u64) -> Fixture {
    let mut fixture = Fixture::of("n3", NOW_MS);
    fixture.receive_report("n1", NOW_MS, &[("n3", 0)], None);
    let leader = &mut fixture.peers.get_mut(&node("n1")).expect("it has just reported").report;
    let lineage = Lineage { timeline: Timeline(2), ..Lineage::default() };
    leader.server = Some(ServerReport { state: ServerState::Primary, lineage, ..ServerReport::default() });
    leader.leading =
        Some(LeaderReport { term: Term(1), writable: true, checkpointed: true, ..LeaderReport::default() });
    fixture.timers.leader_up_since = Some(at(0));
    fixture.me.leader_alive = Some(fixture.now);
    fixture.me.following = Some((Term(1), id("n1"), at(0)));
    fixture.me.not_streaming_since = Some(at(NOW_MS - ms));
    fixture
}

#[test]
fn a_standby_whose_stream_has_ended_gets_a_second_to_reconnect() {
    for (streamed, ms, is_told) in [(1, 999, false), (1, 1_000, true), (0, 999, true)] {
        let mut fixture = without_wal_for(ms);
        fixture.me.streamed = Term(streamed);
        let follow = Action::Follow { term: Term(1), leader: id("n1"), restart: false };
        assert_eq!(rejoin(&fixture.view()).action, is_told.then_some(follow), "term {streamed}, {ms} ms");
    }
}

#[test]
fn a_standby_that_stops_streaming_is_restarted_sooner_before_the_term_opens() {
    use cluster::state::Phase::{Elected, Open};

    for (phase, ms, restart) in [(Elected, 2_999, false), (Elected, 3_000, true), (Open, 3_000, false)] {
        let mut fixture = without_wal_for(ms);
        (fixture.me.streamed, fixture.state.leadership.phase) = (Term(1), phase);
        let follow = Action::Follow { term: Term(1), leader: id("n1"), restart };
        assert_eq!(rejoin(&fixture.view()).action, Some(follow), "{phase:?}, {ms} ms");
    }
}

#[test]
fn removing_a_replay_delay_restarts_the_timeout_for_streaming() {
    let mut fixture = without_wal_for(NOW_MS);
    let mut controller = Controller::new(fixture.me.clone());
    for (delay_s, is_counting) in [(3600, true), (0, false)] {
        fixture.state.members.get_mut(&node("n3")).expect("it is a member").tags.delay_s = delay_s;
        fixture.state.revision += 1;
        controller.step(fixture.now, 0, ControllerEvent::State(fixture.state.clone().into()));
        assert_eq!(controller.view(fixture.now, 0).me.not_streaming_since.is_some(), is_counting);
    }
}

#[test]
fn reclone_timeout_is_longer_after_a_clone_than_after_a_rewind() {
    let clones = |method, ms| {
        let mut fixture = without_wal_for(ms);
        fixture.state.members.get_mut(&node("n3")).expect("it is a member").state = MemberState::Clone;
        (fixture.me.rebuilt, fixture.me.rewound) = (Term(1), method == RebuildMethod::Rewind);
        fixture.me.stranded_by = stranded_by(&fixture.view()).cloned();
        matches!(rejoin(&fixture.view()).action, Some(Action::Clone { .. }))
    };
    assert!(!clones(RebuildMethod::Rewind, 44_999));
    assert!(clones(RebuildMethod::Rewind, 45_000));
    assert!(!clones(RebuildMethod::Clone, 45_000));
    assert!(clones(RebuildMethod::Clone, 600_000));
}

#[test]
fn missing_wal_shortens_the_wait_only_if_a_clone_of_the_primary_would_help() {
    let is_stranded = |change: fn(&mut Fixture)| {
        let mut fixture = without_wal_for(3_000);
        fixture.me.wal_missing_on = Some(id("n1"));
        change(&mut fixture);
        stranded_by(&fixture.view()).is_some()
    };
    assert!(is_stranded(|_| {}));
    assert!(!is_stranded(|f| f.me.wal_missing_on = Some(id("n2"))));
    assert!(!is_stranded(|f| f.me.rebuilt = Term(1)));
    assert!(!is_stranded(|f| f.me.not_streaming_since = Some(f.now)));
    assert!(!is_stranded(|f| f.state.members.get_mut(&node("n3")).expect("a member").tags.delay_s = 60));
    assert!(!is_stranded(|f| {
        f.state.members.get_mut(&node("n3")).expect("a member").tags.upstream = Some(node("n2"));
    }));
}

fn on_timeline_2(switch: u64) -> Lineage {
    Lineage { ancestors: vec![Branch { timeline: Timeline(1), end: Lsn(switch) }], timeline: Timeline(2) }
}

/// Whether n3, which left timeline 1 at `switch`, prepares for a rebuild. Timeline 2 began at 9,000.
fn leaves(switch: u64, state: ServerState, lineage: Lineage) -> bool {
    let mut fixture = without_wal_for(0);
    let election = fixture.state.elections.last_mut().expect("n1 was elected");
    election.opened = Some(Opening { switch_lsn: Lsn(9_000), next_xid: 0 });
    let primary = ServerReport { state, lineage, ..ServerReport::default() };
    fixture.peers.get_mut(&node("n1")).expect("it has just reported").report.server = Some(primary);
    fixture.me.server.as_mut().expect("n3 has a server").lineage = on_timeline_2(switch);
    let decision = rejoin(&fixture.view());
    decision.wants_out || decision.command.is_some()
}

#[test]
fn standby_is_not_rebuilt_if_the_primary_reports_a_stale_or_empty_timeline_history() {
    for state in [ServerState::Starting, ServerState::Primary] {
        for timeline in [Timeline(1), Timeline(2)] {
            assert!(
                !leaves(9_000, state, Lineage { timeline, ..Lineage::default() }),
                "{state:?}, {timeline}"
            );
        }
    }
}

#[test]
fn diverged_standby_is_not_rebuilt_until_the_primary_runs() {
    assert!(!leaves(9_008, ServerState::Down, on_timeline_2(9_000)));
    assert!(leaves(9_008, ServerState::Primary, on_timeline_2(9_000)));
}

#[test]
fn asynchronous_standbys_without_wal_are_not_all_recloned_at_once() {
    let gives_up = |own: &str, other: &str, streaming: Option<Term>| {
        let mut fixture = without_wal_for(45_000);
        fixture.state.settings.durability = Durability::Async;
        (fixture.me.node, fixture.me.promises.member) = (node(own), Some(id(own)));
        fixture.receive_report(other, NOW_MS, &[], None);
        let server = ServerReport { state: ServerState::Standby, streaming, ..ServerReport::default() };
        fixture.peers.get_mut(&node(other)).expect("it has just reported").report.server = Some(server);
        fixture.me.stranded_by = stranded_by(&fixture.view()).cloned();
        matches!(rejoin(&fixture.view()).action, Some(Action::CheckClone { .. }))
    };
    assert!(gives_up("n2", "n3", None));
    assert!(!gives_up("n3", "n2", None));
    assert!(gives_up("n3", "n2", Some(Term(1))));
}

#[test]
fn a_standby_is_not_recloned_onto_a_failed_device() {
    use cluster::report::VolumeCondition::{Hung, Missing, NearlyFull, ReadOnly};
    use cluster::report::{VolumeContents, VolumeFault};

    for (condition, begins) in [(ReadOnly, false), (Hung, false), (Missing, true), (NearlyFull, true)] {
        let mut fixture = without_wal_for(45_000);
        fixture.state.settings.durability = Durability::Async;
        fixture.me.volumes =
            vec![VolumeFault { path: "/srv/wal".into(), contents: VolumeContents::Database, condition }];
        fixture.me.stranded_by = stranded_by(&fixture.view()).cloned();
        assert_eq!(matches!(rejoin(&fixture.view()).action, Some(Action::CheckClone { .. })), begins);
    }
}

#[test]
fn a_quarantine_ends_when_the_foreign_directory_is_gone() {
    for (state, sysid, ends) in
        [(ServerState::Down, 99, false), (ServerState::Down, 7, true), (ServerState::Empty, 0, true)]
    {
        let mut fixture = without_wal_for(0);
        fixture.state.sysid = 7;
        fixture.me.server = Some(ServerReport { sysid: 99, ..ServerReport::default() });
        let Some(Change::SetMemberState { state: quarantined, .. }) = rejoin(&fixture.view()).command else {
            panic!("the member was not quarantined")
        };
        fixture.state.members.get_mut(&node("n3")).expect("it is a member").state = quarantined;
        fixture.me.server = Some(ServerReport { state, sysid, ..ServerReport::default() });
        let command = rejoin(&fixture.view()).command;
        assert_eq!(matches!(command, Some(Change::SetMemberState { state: MemberState::Clone, .. })), ends);
    }
}
