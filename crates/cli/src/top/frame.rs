//! Draws one frame of `top`, as a pure function of the state and the window size.
//!
//! The sections match the web dashboard: writability, failover readiness, members, history and metrics. A
//! small window drops the later sections first. Unknown values appear as `-`.

use api::Status;
use cluster::Problem;
use ratatui::buffer::{Buffer, Cell};
use ratatui::layout::Rect;
use ratatui::text::{Line, Text};
use ratatui::widgets::Widget;

use super::line::{ACCENT, ALARM, FAINT, LineExt, PLAIN, STRONG, paragraph, styled};
use super::state::TopState;
use super::{activity, events, metrics, servers};
use crate::output::summary;

/// Smallest window that shows anything.
pub const WIDTH_MIN: usize = 40;
pub const HEIGHT_MIN: usize = 8;
/// The minimum height of the history section, including its heading.
const EVENTS_WANTED: usize = 5;
/// Compaction levels go from 0 to this; each leaves out more, to fit a smaller window.
const COMPACTION_MAX: u8 = 5;
/// The number of problems shown with advice. The rest are only counted.
const PROBLEMS_MAX: usize = 3;
/// The number of running or scheduled operations shown.
const OPERATIONS_MAX: usize = 3;

/// Draws the state in at most `height` rows of `width` columns.
pub fn frame(state: &TopState, width: usize, height: usize) -> Buffer {
    let lines = layout(state, width, height);
    let area = Rect::new(0, 0, width as u16, lines.len() as u16);
    let mut buffer = Buffer::empty(area);
    Text::from(lines).render(area, &mut buffer);
    buffer
}

/// The rows of a frame as plain text, without trailing spaces.
pub fn text(frame: &Buffer) -> Vec<String> {
    let row = |cells: &[Cell]| cells.iter().map(Cell::symbol).collect::<String>().trim_end().to_string();
    frame.content.chunks(frame.area.width.into()).map(row).collect()
}

fn layout(state: &TopState, width: usize, height: usize) -> Vec<Line<'static>> {
    if width < WIDTH_MIN || height < HEIGHT_MIN {
        return vec![styled("window smaller than 40x8", PLAIN)];
    }
    let footer = footer(state, width);
    let room = height.saturating_sub(footer.len());
    let mut lines = match &state.status {
        Some(status) => {
            let fits = |compaction: &u8| body(state, status, width, room, *compaction);
            (0..COMPACTION_MAX).find_map(|t| fits(&t).filter(|l| l.len() <= room)).unwrap_or_else(|| {
                let mut all = body(state, status, width, room, COMPACTION_MAX).unwrap_or_default();
                all.truncate(room);
                all
            })
        }
        None => paragraph(&state.error, width, room, STRONG),
    };
    lines.resize(room, Line::default());
    lines.extend(footer);
    lines
}

/// Everything above the footer; `None` if too few lines would remain for the history.
fn body(
    state: &TopState,
    status: &Status,
    width: usize,
    room: usize,
    compaction: u8,
) -> Option<Vec<Line<'static>>> {
    let mut lines = summary_lines(state, status, width, compaction);
    let blank = || (compaction == 0).then(Line::default);
    lines.extend(blank());
    lines.extend(servers::table(state, status, width, compaction));
    lines.extend(blank());
    let metrics = if state.help || state.activity.is_some() {
        Vec::new()
    } else {
        metrics::measures(state, width, compaction)
    };
    let left = room.checked_sub(lines.len() + metrics.len() + usize::from(compaction == 0));
    let left =
        if compaction < COMPACTION_MAX { left.filter(|l| *l >= EVENTS_WANTED)? } else { left.unwrap_or(0) };
    let mut middle = match &state.activity {
        _ if state.help => help(),
        Some(activity) => activity::rows(activity, state.scroll, width, left),
        None => events::rows(state, width, left),
    };
    middle.resize(left, Line::default());
    lines.extend(middle);
    lines.extend(blank());
    lines.extend(metrics);
    // Stale data is dimmed.
    let current_lines = usize::from(compaction < 2) + 1;
    if state.is_stale() {
        for span in lines.iter_mut().skip(current_lines).flat_map(|line| &mut line.spans) {
            span.style = FAINT;
        }
    }
    Some(lines)
}

/// The top of the frame: writability, failover readiness, operations and problems.
fn summary_lines(state: &TopState, status: &Status, width: usize, compaction: u8) -> Vec<Line<'static>> {
    let (clock, mut lines) = (&state.clock, Vec::new());
    if compaction < 2 {
        let now = format!("{} {} ", clock.time(clock.now_ms), clock.zone(clock.now_ms));
        let title = styled(" tanist ", ACCENT).append(&status.cluster, PLAIN);
        lines.push(title.align_right(&now, width, FAINT));
    }
    if state.is_stale() {
        let (at, lasts) = (clock.time(state.updated_ms), clock.since(state.updated_ms));
        let words = format!("No agent has responded since {at} ({lasts}). The data below is stale.");
        lines.extend(paragraph(&words, width, 2, ALARM));
    }
    let style = if status.writable { STRONG } else { ALARM };
    lines.extend(paragraph(&summary::headline(status, clock), width, 2, style));
    if compaction < 3 && !status.why.is_empty() {
        let lines_max = if compaction == 0 { 2 } else { 1 };
        lines.extend(paragraph(&format!("Reason: {}.", status.why), width, lines_max, FAINT));
    }
    let at_risk = status.outlook.at_risk_bytes > 0;
    if let Some(words) = summary::outlook(status) {
        lines.extend(paragraph(&words, width, 2, if at_risk { ALARM } else { PLAIN }));
    }
    if let Some(words) = summary::backups(status, clock).filter(|_| compaction < 3) {
        lines.extend(paragraph(&words, width, 2, FAINT));
    }
    if let Some(d) = state.drill.as_ref().filter(|d| d.verdict.is_none()) {
        let words = format!("Drill {} is running, step {} of {}: {}.", d.plan, d.at, d.of, d.step);
        lines.extend(paragraph(&words, width, 1, ACCENT));
    }
    let operations = summary::operations(status, clock);
    let shown = if compaction == 0 { OPERATIONS_MAX } else { 1 };
    lines.extend(operations.iter().take(shown).flat_map(|words| paragraph(words, width, 1, ACCENT)));
    lines.extend(problems(status, width, compaction));
    lines
}

fn problems(status: &Status, width: usize, compaction: u8) -> Vec<Line<'static>> {
    let (shown, lines_max) =
        if compaction < 2 { (PROBLEMS_MAX, 3) } else { (1, if compaction < 4 { 2 } else { 1 }) };
    let one = |p: &Problem| {
        let (what, advice) = summary::problem(status, p);
        let what = what.map_or(String::new(), |w| w + " ");
        paragraph(&format!("! {what}{advice}"), width, lines_max, PLAIN)
    };
    let mut lines: Vec<Line<'static>> = status.problems.iter().take(shown).flat_map(one).collect();
    if let Some(more @ 1..) = status.problems.len().checked_sub(shown) {
        lines.extend(paragraph(&format!("! {more} more; run 'tanist status' to list all."), width, 1, PLAIN));
    }
    lines
}

/// The current prompt or message, and the key bindings.
fn footer(state: &TopState, width: usize) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    if let Some(prompt) = &state.prompt {
        lines.extend(paragraph(prompt, width, 4, STRONG));
    } else if let Some(message) = &state.message {
        lines.extend(paragraph(message, width, 3, STRONG));
    }
    if !state.keys {
        return lines;
    }
    let paused = state.status.as_ref().is_some_and(|s| s.paused);
    let pause = if paused { "resume" } else { "pause" };
    let keys: &[(&str, &str)] = match (&state.prompt, state.help) {
        (Some(_), _) => &[("y", "confirm"), ("any other key", "cancel")],
        (None, true) => &[("?", "back"), ("q", "quit")],
        (None, false) if state.activity.is_some() => {
            &[("q", "quit"), ("up/down", "scroll"), ("a", "back"), ("?", "help")]
        }
        (None, false) => &[
            ("q", "quit"),
            ("up/down", "history"),
            ("a", "activity"),
            ("s", "switch over"),
            ("p", pause),
            ("?", "help"),
        ],
    };
    let add = |line: Line<'static>, (key, action): &(&str, &str)| {
        line.append(&format!(" {key}"), ACCENT).append(&format!(" {action} "), FAINT)
    };
    lines.push(keys.iter().fold(Line::default(), add));
    lines
}

fn help() -> Vec<Line<'static>> {
    const ROWS: [(&str, &str); 11] = [
        ("up, down, PgUp, PgDn", "scroll; Home returns to the top"),
        ("a", "show blockers, transactions and costly statements"),
        ("s", "preview a switchover, then confirm it"),
        ("p", "pause or resume automatic failover, after confirmation"),
        ("q, Esc, Ctrl-C", "quit without affecting the cluster"),
        ("lag", "WAL not yet received; each block is a factor of 10"),
        ("replay", "replay lag"),
        ("sync", "the member is a synchronous standby"),
        ("commits, WAL", "per second on the primary; rows read: on all members"),
        ("-", "unknown"),
        ("status, history", "commands that print this information as text"),
    ];
    let row = |(what, means): &(&str, &str)| styled(" ", PLAIN).cell(what, 21, ACCENT).append(means, PLAIN);
    ROWS.iter().map(row).collect()
}
