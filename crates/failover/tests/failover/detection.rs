//! Decisions under a `failure_detection_ms` other than the default.

use cluster::election_state::PendingPromotion;
use cluster::report::{LeaderReport, ServerReport, ServerState};
use cluster::{Action, ActiveRule, Durability, SyncRule, Term, Timing};
use failover::{decide, fencing, rejoin};

use crate::clarifications::{Fixture, at, id, node};

fn detection(ms: u64) -> Timing {
    Timing::default().with_failure_detection(ms).expect("the value is in range")
}

fn primary(now_ms: u64) -> Fixture {
    let mut scene = Fixture::of("n1", now_ms);
    scene.me.vows.promoting = Some(PendingPromotion { term: Term(1), next_xid: 0 });
    scene.me.server = Some(ServerReport { state: ServerState::Primary, ..ServerReport::default() });
    scene
}

#[test]
fn the_limit_for_a_hung_postmaster_grows_with_the_timing_and_never_shrinks() {
    let short = Timing { patience_ms: 2_000, ..Timing::default() };
    for (timing, limit) in [(short, 3_500), (detection(500), 3_500), (detection(5_000), 8_000)] {
        let mut scene = primary(limit - 1);
        scene.state.settings.timing = timing;
        scene.me.hung_since = Some(at(0));
        assert_eq!(fencing::fence(&scene.view()), None);
        scene.now = at(limit);
        assert_eq!(fencing::fence(&scene.view()), Some(Action::Fence { term: Term(1) }));
    }
}

#[test]
fn a_tolerated_stall_of_the_primary_neither_restarts_nor_reclones_a_standby() {
    for (ms, gives_up) in [(500, true), (60_000, false)] {
        let mut scene = Fixture::of("n2", 59_000);
        scene.state.settings.timing = detection(ms);
        scene.receive_report("n1", 59_000, &[("n2", 0)], None);
        let report = &mut scene.peers.get_mut(&node("n1")).expect("it has reported").report;
        report.leading = Some(LeaderReport::default());
        scene.timers.leader_up_since = Some(at(0));
        scene.me.leader_alive = Some(scene.now);
        scene.me.not_streaming_since = Some(at(0));
        assert_eq!(rejoin::stranded_by(&scene.view()).is_some(), gives_up);
        (scene.me.streamed, scene.me.rebuilt) = (Term(1), Term(1));
        scene.me.following = Some((Term(1), id("n1"), at(0)));
        let follow = Action::Follow { term: Term(1), leader: id("n1"), restart: gives_up };
        assert_eq!(rejoin::rejoin(&scene.view()).action, Some(follow));
    }
}

#[test]
fn c26_async_takes_effect_only_after_a_longer_guard_deadline_is_replaced() {
    let mut scene = primary(10_000);
    let (rule, mode) = (SyncRule::leader_only(), Durability::Async);
    scene.state.settings.durability = mode;
    scene.state.rules.push(ActiveRule { term: Term(1), leader: id("n1"), sub: 3, rule, mode });
    scene.timers.on_state(&scene.state, at(9_900));
    let applies = |s: &Fixture| matches!(decide(&s.view()).action, Some(Action::ChangeRule { sub: 3, .. }));
    assert!(!applies(&scene), "old reports may have extended the deadline under the default timing too");
    for (read_ms, deadline_ms, expected) in [
        (0, Some(72_000), false),
        // The old deadline is almost over, but another primary may have been elected long ago.
        (0, Some(10_500), false),
        (9_950, Some(72_000), false),
        (9_950, Some(12_951), false),
        // The confirmation may lag behind the newest read.
        (9_990, Some(12_950), true),
        (9_950, None, false),
        (9_950, Some(12_950), true),
    ] {
        scene.timers.store_read_at = at(read_ms);
        scene.timers.confirmed_deadline = deadline_ms.map(at);
        assert_eq!(applies(&scene), expected, "read at {read_ms}, deadline {deadline_ms:?}");
    }
}
