//! Tests of the order of a rolling restart, and of the primary's turn.

use cluster::command::Change;
use cluster::plan::{ScheduledTask, Task};
use cluster::report::{Checkup, LeaderReport, ServerReport, ServerState, StandbyProgress};
use cluster::state::Switchover;
use cluster::{Lsn, Term};
use failover::election::hand_over;
use failover::forecast::{self, ClusterSnapshot, ForecastError, RestartRequest};
use failover::restart::{lead, standby_step};

use crate::clarifications::{Fixture, at, id, node};

const OLD_PID: u32 = 7;

/// n1 is the primary, n2 and n3 stream without lag, and the members in `asked` are due for a restart.
fn restart_fixture(asked: &[&str]) -> Fixture {
    let mut fixture = Fixture::of("n1", 60_000);
    let runs = ServerReport { postmaster_pid: OLD_PID, ..ServerReport::default() };
    fixture.me.server = Some(ServerReport { state: ServerState::Primary, ..runs.clone() });
    let streams = |name| StandbyProgress {
        member: id(name),
        streaming: true,
        sent: Default::default(),
        write: Default::default(),
        flush: Default::default(),
        replay: Default::default(),
        reply_age_ms: 0,
        replay_lag_ms: 0,
        replay_rate: 0,
    };
    fixture.me.leading =
        Some(LeaderReport { standbys: vec![streams("n2"), streams("n3")], ..LeaderReport::default() });
    for name in ["n2", "n3"] {
        fixture.receive_report(name, 60_000, &[], None);
        *server(&mut fixture, name) =
            ServerReport { state: ServerState::Standby, streaming: Some(Term(1)), ..runs.clone() };
    }
    for name in asked {
        fixture.state.members.get_mut(&node(name)).expect("it is a member").restart = Some(OLD_PID);
    }
    fixture
}

fn server<'a>(fixture: &'a mut Fixture, name: &str) -> &'a mut ServerReport {
    fixture.peers.get_mut(&node(name)).expect("it has reported").report.server.get_or_insert_default()
}

fn switchover_to(name: Option<&str>) -> Option<Change> {
    Some(Change::Switchover { to: name.map(node), at_ms: None, grace_ms: None })
}

/// The former primary n2 restarted first and did not come back, so n1 was elected.
#[test]
fn new_primary_aborts_the_restart_if_the_old_one_failed_to_start() {
    let mut fixture = restart_fixture(&["n1", "n2", "n3"]);
    fixture.state.restart_leader_first = true;
    assert_eq!(lead(&fixture.view()), switchover_to(Some("n1")));
    *server(&mut fixture, "n2") =
        ServerReport { trouble: Some("no such group".into()), ..ServerReport::default() };
    (fixture.timers.turn, fixture.timers.failing_since) = (Some((node("n2"), at(40_000))), Some(at(55_000)));
    assert_eq!(lead(&fixture.view()), None);
    fixture.timers.failing_since = Some(at(50_000));
    let why = Some("PostgreSQL on n2 failed to restart (no such group)".to_string());
    assert_eq!(lead(&fixture.view()), Some(Change::CancelRestart { why }));
}

#[test]
fn primary_restarts_in_place_if_a_switchover_would_lose_a_logical_slot() {
    let mut fixture = restart_fixture(&["n1"]);
    server(&mut fixture, "n2").pending_restart = vec!["logical slot cdc".into()];
    assert_eq!(lead(&fixture.view()), switchover_to(None));
    server(&mut fixture, "n3").unsynced_slots = vec!["cdc".into()];
    assert_eq!(lead(&fixture.view()), switchover_to(Some("n1")));
}

#[test]
fn rebuilt_standby_is_restarted_for_its_slots_only_if_that_changes_nothing_else() {
    let decide = |change: fn(&mut Fixture)| {
        let mut fixture = restart_fixture(&[]);
        server(&mut fixture, "n2").pending_restart = vec!["logical slot cdc".into()];
        server(&mut fixture, "n2").restart_restores_slots = true;
        fixture.state.level = cluster::state::LEVEL;
        change(&mut fixture);
        failover::plans::restart_standby(&fixture.view())
    };
    let restart = Some(Change::RestartForSlots { node: node("n2"), pid: OLD_PID });
    assert_eq!(decide(|_| ()), restart);
    assert_eq!(decide(|f| server(f, "n2").pending_restart.push("max_replication_slots".into())), restart);
    assert_eq!(decide(|f| f.state.level = 5), None);
    assert_eq!(decide(|f| server(f, "n2").restart_restores_slots = false), None);
    assert_eq!(decide(|f| server(f, "n2").pending_restart.push("shared_buffers".into())), None);
    assert_eq!(decide(|f| server(f, "n2").installed += 1), None);
    assert_eq!(decide(|f| f.state.leadership.paused = true), None);
    // Commits would wait without n3.
    assert_eq!(decide(|f| f.me.leading.get_or_insert_default().standbys.truncate(1)), None);
}

#[test]
fn standby_with_a_higher_limit_is_restarted_once_the_primary_has_the_configured_value() {
    let decide = |change: fn(&mut Fixture)| {
        let mut fixture = restart_fixture(&[]);
        for name in ["n2", "n3"] {
            server(&mut fixture, name).pending_restart = vec!["max_connections".into()];
            server(&mut fixture, name).restart_lowers_limits = true;
        }
        fixture.state.level = cluster::state::LEVEL;
        change(&mut fixture);
        failover::plans::restart_standby(&fixture.view())
    };
    fn member<'a>(fixture: &'a mut Fixture, name: &str) -> &'a mut cluster::command::Member {
        fixture.state.members.get_mut(&node(name)).expect("it is a member")
    }
    let restart = |name| Some(Change::RestartForSlots { node: node(name), pid: OLD_PID });
    assert_eq!(decide(|_| ()), restart("n2"));
    assert_eq!(decide(|f| member(f, "n2").tags.no_failover = true), restart("n2"));
    assert_eq!(decide(|f| member(f, "n2").restart = Some(OLD_PID)), None, "one at a time");
    // n2 has not replayed the primary's change, so it would start with the higher value again.
    assert_eq!(decide(|f| server(f, "n2").restart_lowers_limits = false), restart("n3"));
    assert_eq!(decide(|f| server(f, "n2").pending_restart.push("shared_buffers".into())), restart("n3"));
    // The operator has changed the limit again, and has not asked for a restart yet.
    assert_eq!(
        decide(|f| f.me.server.get_or_insert_default().pending_restart = vec!["max_connections".into()]),
        None
    );
    // Only n2 acknowledges commits.
    assert_eq!(decide(|f| f.me.leading.get_or_insert_default().standbys.truncate(1)), restart("n3"));
    assert_eq!(decide(|f| f.state.leadership.paused = true), None);
}

#[test]
fn scheduled_restart_order_depends_on_pending_settings_at_run_time() {
    let mut fixture = restart_fixture(&[]);
    let task = Task::Restart { nodes: [].into(), leader_first: false, anyway: false };
    fixture.state.plans.push(ScheduledTask { id: 1, at_ms: 0, task });
    for falls in [false, true] {
        fixture.me.server.get_or_insert_default().limit_falls = falls;
        let Some(Change::RunScheduledTask { change, .. }) = failover::plans::due(&fixture.view()) else {
            panic!("it is due")
        };
        assert!(matches!(*change, Change::Restart { leader_first, .. } if leader_first == falls));
    }
}

#[test]
fn delayed_standby_counts_as_restarted_before_it_streams() {
    let mut fixture = Fixture::of("n3", 60_000);
    fixture.receive_report("n1", 60_000, &[], None);
    let leads = LeaderReport { term: Term(1), end: Lsn(1 << 30), ..LeaderReport::default() };
    fixture.peers.get_mut(&node("n1")).expect("it has reported").report.leading = Some(leads);
    let server = fixture.me.server.get_or_insert_default();
    (server.postmaster_pid, server.replay, server.end) = (OLD_PID + 1, Lsn(100), Lsn(200));
    for (delay_s, back) in [(0, None), (3600, Some(Change::Restarted { member: id("n3") }))] {
        let member = fixture.state.members.get_mut(&node("n3")).expect("it is a member");
        (member.restart, member.tags.delay_s) = (Some(OLD_PID), delay_s);
        assert_eq!(standby_step(&fixture.view()).and_then(|verdict| verdict.command), back);
    }
}

#[test]
fn scheduled_switchover_or_maintenance_waits_while_standbys_lack_a_logical_slot() {
    for slots in [vec![], vec!["cdc".to_string()]] {
        let mut fixture = restart_fixture(&[]);
        for name in ["n2", "n3"] {
            server(&mut fixture, name).unsynced_slots.clone_from(&slots);
        }
        let task = Task::Maintain { node: node("n1"), on: true };
        fixture.state.plans.push(ScheduledTask { id: 1, at_ms: 0, task });
        assert_eq!(failover::plans::due(&fixture.view()), switchover_to(None).filter(|_| slots.is_empty()));
        for to in [None, Some(node("n2"))] {
            fixture.state.leadership.target =
                Some(Switchover { to, at_ms: Some(0), asked_ms: 0, grace_ms: None });
            assert_eq!(hand_over(&fixture.view()).expect("it is due").waiting.is_none(), slots.is_empty());
        }
    }
}

#[test]
fn restart_of_a_member_that_lacks_a_preloaded_library_is_refused() {
    let mut fixture = restart_fixture(&[]);
    let problems = vec![cluster::Problem::new("TAN0756", "", "")];
    let report = &mut fixture.peers.get_mut(&node("n2")).expect("it has reported").report;
    report.checkup = Some(Box::new(Checkup { problems, ..Checkup::default() }));
    let reports =
        fixture.peers.iter().map(|(node, heard)| (node.clone(), (heard.report.clone(), 0))).collect();
    let refusal = |name| {
        let request = RestartRequest { nodes: [node(name)].into(), anyway: true, leader_first: false };
        forecast::restart(ClusterSnapshot { state: &fixture.state, reports: &reports }, &node("n1"), &request)
            .err()
    };
    assert_eq!(refusal("n2"), Some(ForecastError::MissingLibrary(node("n2"))));
    assert_eq!(refusal("n3"), None);
}
