//! Decisions of a standby that receives no WAL from a running primary.

use cluster::command::MemberState;
use cluster::election_state::RebuildMethod;
use cluster::lineage::Branch;
use cluster::report::{LeaderReport, ServerReport, ServerState};
use cluster::{Action, Lineage, Lsn, Term, Timeline};
use failover::rejoin::{rejoin, stranded_by};

use crate::clarifications::{Fixture, at, id, node};

const NOW_MS: u64 = 600_000;

fn without_wal_for(ms: u64) -> Fixture {
    let mut scene = Fixture::of("n3", NOW_MS);
    scene.receive_report("n1", NOW_MS, &[("n3", 0)], None);
    let leader = &mut scene.peers.get_mut(&node("n1")).expect("it has just reported").report;
    let lineage = Lineage { timeline: Timeline(2), ..Lineage::default() };
    leader.server = Some(ServerReport { state: ServerState::Primary, lineage, ..ServerReport::default() });
    leader.leading =
        Some(LeaderReport { term: Term(1), writable: true, checkpointed: true, ..LeaderReport::default() });
    scene.timers.leader_up_since = Some(at(0));
    scene.me.leader_alive = Some(scene.now);
    scene.me.following = Some((Term(1), id("n1"), at(0)));
    scene.me.not_streaming_since = Some(at(NOW_MS - ms));
    scene
}

#[test]
fn a_standby_whose_stream_has_ended_gets_a_second_to_reconnect() {
    for (streamed, ms, is_told) in [(1, 999, false), (1, 1_000, true), (0, 999, true)] {
        let mut scene = without_wal_for(ms);
        scene.me.streamed = Term(streamed);
        let follow = Action::Follow { term: Term(1), leader: id("n1"), restart: false };
        assert_eq!(rejoin(&scene.view()).action, is_told.then_some(follow), "term {streamed}, {ms} ms");
    }
}

#[test]
fn a_member_without_wal_is_recloned_after_a_rewind_but_not_after_a_clone() {
    let clones = |method, ms| {
        let mut scene = without_wal_for(ms);
        scene.state.members.get_mut(&node("n3")).expect("it is a member").state = MemberState::Clone;
        (scene.me.rebuilt, scene.me.rewound) = (Term(1), method == RebuildMethod::Rewind);
        scene.me.stranded_by = stranded_by(&scene.view()).cloned();
        matches!(rejoin(&scene.view()).action, Some(Action::Clone { .. }))
    };
    assert!(!clones(RebuildMethod::Rewind, 44_999));
    assert!(clones(RebuildMethod::Rewind, 45_000));
    assert!(!clones(RebuildMethod::Clone, 45_000));
}

#[test]
fn a_report_from_before_the_promotion_does_not_make_a_standby_give_up_its_vote() {
    let leaves = |opened: bool, own_switch_offset: u64| {
        let mut scene = without_wal_for(0);
        let election = scene.state.elections.last_mut().expect("n1 was elected");
        let (parent, timeline, switch) = (election.parent_tli, election.tli, election.base.lsn.0 + 120);
        election.opened.as_mut().expect("its term is open").switch_lsn = Lsn(switch);
        election.opened.take_if(|_| !opened);

        let lineage = Lineage { timeline: parent, ..Lineage::default() };
        let stale = ServerReport { state: ServerState::Starting, lineage, ..ServerReport::default() };
        scene.peers.get_mut(&node("n1")).expect("it has just reported").report.server = Some(stale);
        let ancestors = vec![Branch { timeline: parent, end: Lsn(switch + own_switch_offset) }];
        scene.me.server.as_mut().expect("n3 has a server").lineage = Lineage { ancestors, timeline };

        let decision = rejoin(&scene.view());
        decision.wants_out || decision.command.is_some()
    };
    assert!(!leaves(true, 0));
    assert!(!leaves(false, 0));
    assert!(leaves(true, 8), "this standby has diverged");
}
