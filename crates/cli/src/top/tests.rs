//! Frames as people see them, at the sizes that terminals have, and what the
//! tests of `status` and `history` show too.

use std::collections::BTreeMap;

use api::history::Entry;
use api::outlook::Outlook;
use api::proxies::ProxyStatus;
use api::status::{MemberStatus, Status, Sync};
use api::verbs::Problem;
use api::vitals::{Server, Vitals};

use super::frame::{BLIND_MS, Scene, frame};
use crate::when::Clock;

/// 2026-12-18 14:03:22 UTC.
pub const AT: u64 = 1_797_602_602_000;
const BEGAN: u64 = AT - 12_000;

fn member(name: &str, role: &str, state: &str, lag: u64) -> MemberStatus {
    MemberStatus {
        name: name.into(),
        role: role.into(),
        state: state.into(),
        lag_bytes: Some(lag),
        replay_lag_ms: Some(lag / 1000),
        sync: role == "standby",
        ..MemberStatus::default()
    }
}

/// Three nodes, n2 leads, nothing is wrong.
pub fn healthy() -> Status {
    Status {
        cluster: "shop".into(),
        term: 7,
        revision: 40,
        phase: "open".into(),
        leader: Some("n2".into()),
        since_ms: BEGAN,
        why: "n1 is to lead no longer: it handed over as planned; n2 took over as planned (0/5000148), heard from n1, n3; commits wait for any 1 of n1, n3".into(),
        writable: true,
        durability: "quorum".into(),
        sync: Sync { names: vec!["n1".into(), "n3".into()], acks: 1 },
        members: vec![
            member("n1", "standby", "streaming", 12_288),
            member("n2", "leader", "running", 0),
            member("n3", "standby", "streaming", 0),
        ],
        outlook: Outlook {
            may_fail: 1,
            successor: Some("n3".into()),
            away_ms: Some(800),
            at_risk_bytes: 0,
            words: "Any one host may fail: nothing lost, about 0.8 s away.".into(),
        },
        proxies: vec![ProxyStatus {
            name: "app1".into(),
            listens: "10.0.0.9:6432".into(),
            clients: 40,
            active: 28,
            held: 12,
            wait_ms: 300,
            ..ProxyStatus::default()
        }],
        ..Status::default()
    }
}

/// The same with n1 gone.
pub fn one_away() -> Status {
    let mut status = healthy();
    status.members[0] =
        MemberStatus { lag_bytes: None, replay_lag_ms: None, ..member("n1", "standby", "unreachable", 0) };
    status.problems = vec![Problem {
        code: "TAN0612".into(),
        what: "n1 is unreachable".into(),
        advice: "look at its host and its agent's log; 'tanist reinit NODE' makes its copy anew".into(),
    }];
    status.outlook = Outlook {
        words: "No host may fail now: one more, and writes stop until it is back.".into(),
        ..Outlook::default()
    };
    status
}

/// From the making of the cluster two days ago to the switchover just now.
pub fn events() -> Vec<Entry> {
    let event = |(revision, ago_ms, term, by, what): (u64, u64, u64, &str, &str)| Entry {
        at_ms: AT - ago_ms,
        term,
        revision,
        by: by.into(),
        what: what.into(),
    };
    let all = [
        (1, 172_900_000, 1, "n1", "n1 made the cluster, durability quorum"),
        (2, 172_899_000, 1, "n1", "n1 takes writes on timeline 1 from 0/1000000"),
        (
            30,
            9_000_000,
            6,
            "n2",
            "n3 is to lead no longer: the leader was silent for 520 ms, missed by n1, n2",
        ),
        (37, 12_900, 6, "n1", "a switchover to n2 was asked for"),
        (38, 12_500, 7, "n1", "n1 is to lead no longer: it handed over as planned"),
        (
            39,
            12_300,
            7,
            "n1",
            "n2 took over as planned (0/5000148), heard from n1, n3; commits wait for any 1 of n1, n3",
        ),
        (40, 12_000, 7, "n2", "n2 takes writes on timeline 7 from 0/5000148"),
    ];
    all.into_iter().map(event).collect()
}

fn scene(status: Status) -> Scene {
    let mut scene = Scene::new(Clock::utc(AT), false);
    (scene.status, scene.events) = (Some(status), events());
    for second in 0..20 {
        let server = |lead: u64| Server {
            commits: second * second * 40 * lead,
            rows_read: second * 1_500,
            wal_bytes: second * 300_000 * lead,
            sessions: 12,
            sessions_max: 100,
            ..Server::default()
        };
        let vitals = |node: &str, lead| Vitals {
            node: node.into(),
            at_ms: second * 1_000,
            server: Some(server(lead)),
            ..Vitals::default()
        };
        let measured = BTreeMap::from([("n2".into(), vitals("n2", 1)), ("n3".into(), vitals("n3", 0))]);
        scene.pulse.take(measured, Some("n2"));
    }
    scene
}

fn drawn(scene: &Scene, width: usize, height: usize) -> String {
    let lines = frame(scene, width, height);
    assert_eq!(lines.len(), height);
    assert!(lines.iter().all(|l| l.0.len() <= width));
    lines.iter().map(|l| l.text()).collect::<Vec<_>>().join("\n")
}

#[test]
fn five_answers_in_a_classic_terminal() {
    let said = drawn(&scene(healthy()), 80, 24);
    assert_eq!(said, include_str!("frames/80x24.txt").trim_end_matches('\n'), "\n{said}");
}

#[test]
fn a_small_window_keeps_the_first_answers() {
    let said = drawn(&scene(one_away()), 60, 15);
    assert_eq!(said, include_str!("frames/60x15.txt").trim_end_matches('\n'), "\n{said}");
}

#[test]
fn a_large_window_shows_what_members_measure() {
    let said = drawn(&scene(one_away()), 120, 40);
    assert_eq!(said, include_str!("frames/120x40.txt").trim_end_matches('\n'), "\n{said}");
}

#[test]
fn every_size_has_its_keys_and_its_first_answer() {
    for (width, height) in [(40, 8), (41, 9), (60, 10), (79, 12), (200, 60)] {
        for status in [healthy(), one_away()] {
            let said = drawn(&scene(status), width, height);
            assert!(
                said.contains("Writable. n2 leads") && said.contains("q quit"),
                "{width}x{height}\n{said}"
            );
        }
    }
    assert_eq!(frame(&scene(healthy()), 39, 24).len(), 1);
}

#[test]
fn blind_it_says_since_when() {
    let mut scene = scene(healthy());
    scene.heard_ms = AT - BLIND_MS - 1_000;
    let said = drawn(&scene, 80, 24);
    assert!(said.contains("No agent answers since 14:03:17, for 5 s."), "{said}");
    let quiet = drawn(&Scene::new(Clock::utc(AT), false), 80, 24);
    assert!(quiet.starts_with(" Asking the agents."), "{quiet}");
}

#[test]
fn columns_stand_still_while_figures_move() {
    let (before, mut busy) = (healthy(), healthy());
    busy.members[0].lag_bytes = Some(900_000_000);
    busy.members[0].replay_lag_ms = Some(59_000);
    busy.members[2].state = "unreachable".into();
    let column = |status| {
        let said = drawn(&scene(status), 80, 24);
        let row = said.lines().find(|l| l.contains(" n1 ")).unwrap().to_string();
        row.split("yes").next().unwrap().chars().count()
    };
    assert_eq!(column(before), column(busy));
}
