//! From one frame to the next with as few bytes as it takes: only what changed is
//! drawn, so nothing flickers and a slow line keeps up.

use std::fmt::Write;

use super::cells::{Line, Tone};

/// The terminal shows nothing until the end, where it knows this; others pass over it.
const HOLD: &str = "\x1b[?2026h";
const SHOW: &str = "\x1b[?2026l";
const CLEAR: &str = "\x1b[0m\x1b[2J";

/// What to send to a terminal that shows `old`; `None` where that is not known, after a change of its size.
pub fn changes(old: Option<&[Line]>, new: &[Line], colour: bool) -> String {
    let mut out = String::new();
    let shown = old.unwrap_or(&[]);
    if old.is_none() {
        out.push_str(CLEAR);
    }
    let nothing = Line::default();
    for row in 0..new.len().max(shown.len()) {
        let at = |frame: &[Line]| frame.get(row).unwrap_or(&nothing).clone();
        draw(&mut out, row, &at(shown), &at(new), colour);
    }
    if out.is_empty() { out } else { format!("{HOLD}{out}\x1b[0m{SHOW}") }
}

/// One row, from the first character that differs to the last.
fn draw(out: &mut String, row: usize, old: &Line, new: &Line, colour: bool) {
    let width = old.0.len().max(new.0.len());
    let cell = |line: &Line, i: usize| line.0.get(i).copied().unwrap_or((' ', Tone::Plain));
    let differs = |i: &usize| cell(old, *i) != cell(new, *i);
    let (Some(first), Some(last)) = ((0..width).find(differs), (0..width).rev().find(differs)) else {
        return;
    };
    let _ = write!(out, "\x1b[{};{}H", row + 1, first + 1);
    let mut tone = None;
    for i in first..=last {
        let (c, wanted) = cell(new, i);
        if tone != Some(wanted) {
            out.push_str(code(wanted, colour));
            tone = Some(wanted);
        }
        out.push(c);
    }
}

/// Without colour, weight and reverse video still tell tones apart.
fn code(tone: Tone, colour: bool) -> &'static str {
    match (tone, colour) {
        (Tone::Plain, _) => "\x1b[0m",
        (Tone::Strong, _) | (Tone::Accent, false) => "\x1b[0;1m",
        (Tone::Faint, _) => "\x1b[0;2m",
        (Tone::Accent, true) => "\x1b[0;36m",
        (Tone::Alarm, true) => "\x1b[0;1;31m",
        (Tone::Alarm, false) => "\x1b[0;7m",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_changed_is_drawn() {
        let frame = |seconds: &str| vec![Line::of("n2 leads", Tone::Strong), Line::of(seconds, Tone::Plain)];
        let (old, new) = (frame("for 12 s"), frame("for 13 s"));
        assert_eq!(changes(Some(&old), &old, true), "");
        assert_eq!(changes(Some(&old), &new, true), "\x1b[?2026h\x1b[2;6H\x1b[0m3\x1b[0m\x1b[?2026l");
        let all = changes(None, &new, false);
        assert!(all.contains("\x1b[2J") && all.contains("n2 leads") && all.contains("for 13 s"), "{all:?}");
    }

    #[test]
    fn what_is_gone_is_wiped() {
        let (old, new) =
            ([Line::of("two", Tone::Plain), Line::of("rows", Tone::Plain)], [Line::of("t", Tone::Plain)]);
        assert_eq!(
            changes(Some(&old), &new, true),
            "\x1b[?2026h\x1b[1;2H\x1b[0m  \x1b[2;1H\x1b[0m    \x1b[0m\x1b[?2026l"
        );
    }

    #[test]
    fn without_colour_there_is_none() {
        let tones = [Tone::Plain, Tone::Strong, Tone::Faint, Tone::Accent, Tone::Alarm];
        assert!(tones.iter().all(|t| !code(*t, false).contains(";3")));
    }
}
