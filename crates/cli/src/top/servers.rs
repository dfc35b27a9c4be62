//! The third answer: every server with its role, state and lag.

use api::Status;
use api::status::MemberStatus;

use super::cells::{Line, Tone};
use super::frame::{Scene, paragraph};
use crate::output::{self, summary};

/// Blocks of the longest bar.
const BAR: usize = 8;
/// Widest name.
const NAME_MAX: usize = 16;
/// From this width on there is room for the bar and for who acknowledges.
const WITH_BAR: usize = 72;
/// And from this one for what members measure of themselves.
const WITH_VITALS: usize = 104;
/// Most rows where lines are short.
const ROWS_SHORT: usize = 5;
/// Most proxies that are shown.
const PROXIES_MAX: usize = 3;

/// Widths that depend on who is there, but never on what they do: columns stand still.
struct Columns {
    name: usize,
    role: usize,
    width: usize,
}

/// A heading and a row for each member.
pub fn table(scene: &Scene, status: &Status, width: usize, thrift: u8) -> Vec<Line> {
    let widest = |word: fn(&MemberStatus) -> &String| {
        status.members.iter().map(|m| word(m).chars().count()).max().unwrap_or(0)
    };
    let columns =
        Columns { name: widest(|m| &m.name).clamp(6, NAME_MAX), role: widest(|m| &m.role).max(7), width };
    let mut lines = Vec::new();
    if thrift < 4 {
        lines.push(heading(&columns));
    }
    let most = if thrift < 2 { usize::MAX } else { ROWS_SHORT };
    lines.extend(status.members.iter().take(most).map(|m| row(scene, &columns, m)));
    if let Some(more @ 1..) = status.members.len().checked_sub(most) {
        lines.push(Line::of(&format!("   and {more} more"), Tone::Faint));
    }
    if thrift < 3 {
        lines.extend(proxies(status, width));
    }
    lines
}

/// Who is in front. Those whose clients wait come first, as there is room for a few.
fn proxies(status: &Status, width: usize) -> Vec<Line> {
    let mut all: Vec<_> = status.proxies.iter().collect();
    all.sort_by_key(|p| p.held + p.waiting == 0);
    let mut lines: Vec<Line> = Vec::new();
    for p in all.iter().take(PROXIES_MAX) {
        let tone = if p.held > 0 { Tone::Strong } else { Tone::Plain };
        lines.extend(paragraph(&format!("  {}", summary::proxy(p)), width, 1, tone));
    }
    if let Some(more @ 1..) = all.len().checked_sub(PROXIES_MAX) {
        lines.push(Line::of(&format!("   and {more} more proxies"), Tone::Faint));
    }
    lines
}

fn heading(c: &Columns) -> Line {
    let tone = Tone::Accent;
    let mut line =
        Line::of("   ", tone).cell("server", c.name, tone).cell("role", c.role, tone).cell("state", 11, tone);
    line = line.figure("lag", 8, tone);
    if c.width >= WITH_BAR {
        line = line.cell("", BAR, tone);
    }
    line = line.figure("behind", 8, tone);
    if c.width >= WITH_BAR {
        line = line.cell("acks", 4, tone);
    }
    if c.width >= WITH_VITALS {
        line = line.figure("sessions", 9, tone).figure("disk free", 10, tone);
    }
    line
}

fn row(scene: &Scene, c: &Columns, m: &MemberStatus) -> Line {
    let leads = m.role == "leader";
    let tone = if leads { Tone::Strong } else { Tone::Plain };
    let mark = if leads { " > " } else { "   " };
    let line = Line::of(mark, Tone::Accent).cell(&m.name, c.name, tone).cell(&m.role, c.role, tone);
    let line = line.cell(&m.state, 11, tone);
    // What it is busy with matters more than figures that mean little meanwhile.
    if let Some(busy) = m.progress.as_ref().or(m.trouble.as_ref()) {
        return line.add(&format!(" {busy}"), Tone::Plain);
    }
    let stands_by = m.role == "standby" || m.role == "wal-witness";
    let lag = m.lag_bytes.filter(|_| m.state != "unreachable");
    let known =
        |text: Option<String>| if stands_by { text.unwrap_or("-".to_string()) } else { String::new() };
    let mut line = line.figure(&known(lag.map(output::bytes)), 8, tone);
    if c.width >= WITH_BAR {
        line = line.cell(&bar(lag.filter(|_| stands_by), scene.plain), BAR, Tone::Accent);
    }
    let behind = m.replay_lag_ms.filter(|_| lag.is_some()).map(output::span);
    let behind = if m.role == "standby" { known(behind) } else { String::new() };
    line = line.figure(&behind, 8, tone);
    if c.width >= WITH_BAR {
        line = line.cell(if m.sync { "yes" } else { "" }, 4, tone);
    }
    let line = if c.width >= WITH_VITALS { vitals(scene, line, m, tone) } else { line };
    if m.note.is_empty() { line } else { line.add(&format!("  {}", m.note), Tone::Faint) }
}

/// What the member measures of itself.
fn vitals(scene: &Scene, line: Line, m: &MemberStatus, tone: Tone) -> Line {
    let told = scene.pulse.of(&m.name);
    let sessions = told.and_then(|v| v.server.as_ref()).map(|s| format!("{}/{}", s.sessions, s.sessions_max));
    let disk = told.and_then(|v| v.disk).map(|d| output::bytes(d.free_bytes));
    let dash = || "-".to_string();
    line.figure(&sessions.unwrap_or_else(dash), 9, tone).figure(&disk.unwrap_or_else(dash), 10, tone)
}

/// One block more for each ten times more bytes.
fn bar(lag: Option<u64>, plain: bool) -> String {
    let blocks = lag.filter(|l| *l > 0).map_or(0, |l| l.ilog10() as usize + 1).min(BAR);
    (if plain { "#" } else { "▆" }).repeat(blocks)
}
