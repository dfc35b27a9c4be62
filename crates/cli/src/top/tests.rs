//! Whole frames at common terminal sizes.

use std::collections::BTreeMap;

use api::Status;
use api::vitals::{Server, Vitals};

use super::frame::{BLIND_MS, Scene, frame};
use crate::fixtures::{AT, events, healthy, one_away};
use crate::output::Clock;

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
