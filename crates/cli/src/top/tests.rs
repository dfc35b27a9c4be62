//! Whole frames at common terminal sizes.

use std::collections::BTreeMap;

use api::Status;
use api::node_stats::{NodeStats, ServerStats};
use api::status::Activity;
use ratatui::buffer::Buffer;

use super::frame::{frame, text};
use super::line::{ACCENT, ALARM, FAINT, PLAIN, STRONG, styled};
use super::screen::{changes, remove_color};
use super::state::{STALE_MS, TopState};
use crate::fixtures::{AT, assert_frame, events, healthy, one_unreachable};
use crate::output::Clock;

fn state(status: Status) -> TopState {
    let mut state = TopState::new(Clock::utc(AT), false);
    (state.status, state.events) = (Some(status), events());
    for second in 0..20 {
        let server = |lead: u64| ServerStats {
            commits: second * second * 40 * lead,
            rows_read: second * 1_500,
            wal_bytes: second * 300_000 * lead,
            sessions: 12,
            sessions_max: 100,
            ..ServerStats::default()
        };
        let vitals = |node: &str, lead| NodeStats {
            node: node.into(),
            at_ms: second * 1_000,
            server: Some(server(lead)),
            ..NodeStats::default()
        };
        let vitals = BTreeMap::from([("n2".into(), vitals("n2", 1)), ("n3".into(), vitals("n3", 0))]);
        state.rates.take(vitals, Some("n2"));
    }
    state
}

fn drawn(state: &TopState, width: usize, height: usize) -> String {
    let lines = text(&frame(state, width, height));
    assert_eq!(lines.len(), height);
    assert!(lines.iter().all(|l| l.chars().count() <= width));
    lines.join("\n")
}

#[test]
fn all_sections_fit_in_80_by_24() {
    let said = drawn(&state(healthy()), 80, 24);
    assert_frame("top/frames/80x24.txt", &said);
}

#[test]
fn small_window_keeps_the_top_sections() {
    let said = drawn(&state(one_unreachable()), 60, 15);
    assert_frame("top/frames/60x15.txt", &said);
}

#[test]
fn large_window_shows_member_statistics() {
    let said = drawn(&state(one_unreachable()), 120, 40);
    assert_frame("top/frames/120x40.txt", &said);
}

#[test]
fn every_size_shows_the_headline_and_keys() {
    for (width, height) in [(40, 8), (41, 9), (60, 10), (79, 12), (200, 60)] {
        for status in [healthy(), one_unreachable()] {
            let said = drawn(&state(status), width, height);
            assert!(
                said.contains("Writable. Primary n2") && said.contains("q quit"),
                "{width}x{height}\n{said}"
            );
        }
    }
    assert_eq!(text(&frame(&state(healthy()), 39, 24)).len(), 1);
}

#[test]
fn activity_shows_the_root_blocker_first_and_statements_as_text() {
    let session = |pid, blocked_by: &[u32], statement: &str| {
        let work = serde_json::json!({ "age_s": 75, "blocked_by": blocked_by, "statement": statement });
        serde_json::json!({ "role": "shop", "backend": { "server": "n2", "pid": pid }, "work": work })
    };
    let list = serde_json::json!({
        "clients": [session(7, &[], "TABLE \"\u{1b}[2J\""), session(8, &[7], "DROP TABLE t")],
        "omitted": 0,
        "unreachable": [],
        "blockers": [{ "process": { "server": "n2", "pid": 7 }, "sessions": 1, "words": "Process 7 blocks" }],
        "costliest": { "statements": [{ "calls": 12, "total_ms": 3000, "query_id": "-41" }] },
    });
    let mut state = state(healthy());
    state.activity = Some(Ok(serde_json::from_value(list).unwrap()));
    let said = drawn(&state, 80, 24);
    let places =
        ["Process 7 blocks", r#"TABLE "\u{1b}[2J""#, "blocked by 7", "DROP TABLE t", "(queryid -41)"]
            .map(|part| said.find(part).unwrap_or_else(|| panic!("no {part} in\n{said}")));
    assert!(places.is_sorted(), "{said}");
    drawn(&state, 40, 8);
    assert!(drawn(&state, 80, 13).contains("lines 1-"), "a cut list says so");
    state.scroll = 100;
    assert!(drawn(&state, 80, 13).contains("(queryid -41)"));
}

#[test]
fn stale_frame_shows_the_last_response_time() {
    let mut state = state(healthy());
    state.updated_ms = AT - STALE_MS - 1_000;
    let said = drawn(&state, 80, 24);
    assert!(said.contains("No agent has responded since 14:03:17 (5 s)."), "{said}");
    let quiet = drawn(&TopState::new(Clock::utc(AT), false), 80, 24);
    assert!(quiet.starts_with(" Connecting to the agents."), "{quiet}");
}

#[test]
fn columns_do_not_shift_when_values_change() {
    let (before, mut busy) = (healthy(), healthy());
    busy.members[0].lag_bytes = Some(900_000_000);
    busy.members[0].replay_lag_ms = Some(59_000);
    busy.members[2].state = Activity::Unreachable;
    let column = |status| {
        let said = drawn(&state(status), 80, 24);
        let row = said.lines().find(|l| l.contains(" n1 ") && l.contains("streaming")).unwrap().to_string();
        row.split("yes").next().unwrap().chars().count()
    };
    assert_eq!(column(before), column(busy));
}

#[test]
fn untrusted_text_cannot_control_the_terminal_or_shift_columns() {
    assert_eq!(styled("a\x1b[2J\n\u{9b}\u{202e}界é", PLAIN).to_string(), "a?[2J????é");
    let all: String = ('\0'..='\u{2fff}').collect();
    assert_eq!(styled(&all, PLAIN).width(), all.chars().count());
}

/// The output that redraws `old` as `new`, without color resets, whose form depends on `NO_COLOR` in the
/// environment.
fn sent(old: Option<&Buffer>, new: &Buffer) -> String {
    let update = String::from_utf8(changes(old, new).unwrap()).unwrap();
    ["\x1b[39m", "\x1b[49m", "\x1b[59m", "\x1b[m"].iter().fold(update, |text, reset| text.replace(reset, ""))
}

#[test]
fn redraw_sends_only_changed_cells_to_the_terminal() {
    let frame = |seconds| Buffer::with_lines([styled("n2 leads", STRONG), styled(seconds, STRONG)]);
    let (old, new) = (frame("for 12 s"), frame("for 13 s"));
    assert_eq!(sent(Some(&old), &old), "");
    assert_eq!(sent(Some(&old), &new), "\x1b[?2026h\x1b[2;6H\x1b[1m3\x1b[0m\x1b[?2026l");
    let all = sent(None, &new);
    assert!(all.contains("\x1b[2J") && all.contains("n2 leads") && all.contains("for 13 s"), "{all:?}");
}

#[test]
fn removed_text_is_erased() {
    let (old, new) = (Buffer::with_lines(["two", "rows"]), Buffer::with_lines(["t   ", ""]));
    assert_eq!(sent(Some(&old), &new), "\x1b[?2026h\x1b[1;2H  \x1b[2;1H    \x1b[0m\x1b[?2026l");
}

#[test]
fn monochrome_mode_uses_bold_and_reverse_video() {
    let mut frame = Buffer::with_lines([PLAIN, STRONG, FAINT, ACCENT, ALARM].map(|style| styled("x", style)));
    remove_color(&mut frame);
    let expected = [PLAIN, STRONG, FAINT, STRONG, PLAIN.reversed()].map(|style| styled("x", style));
    assert_eq!(frame, Buffer::with_lines(expected));
}
