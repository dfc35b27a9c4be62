//! The members section of `top`: each member's role, state and lag.

use api::Status;
use api::status::MemberStatus;
use api::status::{Activity, Role};
use ratatui::style::Style;
use ratatui::text::Line;

use super::line::{ACCENT, FAINT, LineExt, PLAIN, STRONG, paragraph, styled};
use super::state::TopState;
use crate::output::{self, summary};

/// The maximum length of the lag bar.
const BAR: usize = 8;
const NAME_MAX: usize = 16;
/// The minimum width at which the lag bar and the `sync` column are shown.
const WITH_BAR: usize = 72;
/// The minimum width at which sessions and free disk space are shown.
const WITH_VITALS: usize = 104;
/// The number of members shown in a small window.
const ROWS_SHORT: usize = 5;
const PROXIES_MAX: usize = 3;

/// Column widths depend only on names and roles, so columns do not shift when values change.
struct Columns {
    name: usize,
    role: usize,
    width: usize,
}

/// A heading and a row for each member.
pub fn table(state: &TopState, status: &Status, width: usize, compaction: u8) -> Vec<Line<'static>> {
    let widest = |word: fn(&MemberStatus) -> String| {
        status.members.iter().map(|m| word(m).chars().count()).max().unwrap_or(0)
    };
    let columns = Columns {
        name: widest(|m| m.name.clone()).clamp(6, NAME_MAX),
        role: widest(summary::role).max(7),
        width,
    };
    let mut lines = Vec::new();
    if compaction < 4 {
        lines.push(heading(&columns));
    }
    let most = if compaction < 2 { usize::MAX } else { ROWS_SHORT };
    lines.extend(status.members.iter().take(most).map(|m| row(state, &columns, m)));
    if let Some(more @ 1..) = status.members.len().checked_sub(most) {
        lines.push(styled(&format!("   and {more} more"), FAINT));
    }
    if compaction < 3 {
        lines.extend(proxies(status, width));
    }
    lines
}

/// Lists a few proxies, beginning with those that have waiting clients.
fn proxies(status: &Status, width: usize) -> Vec<Line<'static>> {
    let mut all: Vec<_> = status.proxies.iter().collect();
    all.sort_by_key(|p| p.held + p.waiting == 0);
    let mut lines: Vec<Line<'static>> = Vec::new();
    for p in all.iter().take(PROXIES_MAX) {
        let style = if p.held > 0 { STRONG } else { PLAIN };
        lines.extend(paragraph(&format!("  {}", summary::proxy(p)), width, 1, style));
    }
    if let Some(more @ 1..) = all.len().checked_sub(PROXIES_MAX) {
        lines.push(styled(&format!("   and {more} more proxies"), FAINT));
    }
    lines
}

fn heading(c: &Columns) -> Line<'static> {
    let style = ACCENT;
    let mut line = styled("   ", style)
        .cell("member", c.name, style)
        .cell("role", c.role, style)
        .cell("state", 11, style);
    line = line.number("lag", 8, style);
    if c.width >= WITH_BAR {
        line = line.cell("", BAR, style);
    }
    line = line.number("replay", 8, style);
    if c.width >= WITH_BAR {
        line = line.cell("sync", 4, style);
    }
    if c.width >= WITH_VITALS {
        line = line.number("sessions", 9, style).number("disk free", 10, style);
    }
    line
}

fn row(state: &TopState, c: &Columns, m: &MemberStatus) -> Line<'static> {
    let leads = m.role == Role::Leader;
    let style = if leads { STRONG } else { PLAIN };
    let mark = if leads { " > " } else { "   " };
    let line = styled(mark, ACCENT).cell(&m.name, c.name, style).cell(&summary::role(m), c.role, style);
    let line = line.cell(&m.state.to_string(), 11, style);
    // Progress or an error replaces the lag columns, which mean little in those states.
    if let Some(busy) = m.progress.as_ref().or(m.trouble.as_ref()) {
        return line.append(&format!(" {busy}"), PLAIN);
    }
    let stands_by = m.role.receives_wal();
    let lag = m.lag_bytes.filter(|_| m.state != Activity::Unreachable);
    let known =
        |text: Option<String>| if stands_by { text.unwrap_or("-".to_string()) } else { String::new() };
    let mut line = line.number(&known(lag.map(output::bytes)), 8, style);
    if c.width >= WITH_BAR {
        line = line.cell(&bar(lag.filter(|_| stands_by), state.ascii_only), BAR, ACCENT);
    }
    let behind = m.replay_lag_ms.filter(|_| lag.is_some()).map(output::span);
    let behind = if m.role == Role::Standby { known(behind) } else { String::new() };
    line = line.number(&behind, 8, style);
    if c.width >= WITH_BAR {
        line = line.cell(if m.sync { "yes" } else { "" }, 4, style);
    }
    let line = if c.width >= WITH_VITALS { vitals(state, line, m, style) } else { line };
    if m.note.is_empty() { line } else { line.append(&format!("  {}", m.note), FAINT) }
}

fn vitals(state: &TopState, line: Line<'static>, m: &MemberStatus, style: Style) -> Line<'static> {
    let vitals = state.rates.of(&m.name);
    let sessions =
        vitals.and_then(|v| v.server.as_ref()).map(|s| format!("{}/{}", s.sessions, s.sessions_max));
    let disk = vitals.and_then(|v| v.disk).map(|d| output::bytes(d.free_bytes));
    let dash = || "-".to_string();
    line.number(&sessions.unwrap_or_else(dash), 9, style).number(&disk.unwrap_or_else(dash), 10, style)
}

/// A logarithmic bar, with one block for each factor of 10 bytes.
fn bar(lag: Option<u64>, ascii_only: bool) -> String {
    let blocks = lag.filter(|l| *l > 0).map_or(0, |l| l.ilog10() as usize + 1).min(BAR);
    (if ascii_only { "#" } else { "▆" }).repeat(blocks)
}
