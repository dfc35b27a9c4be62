//! The fourth answer: what happened and why, the newest first.

use super::cells::{Line, Tone};
use super::frame::Scene;
use crate::output;

/// From this width on the term has a column of its own.
const WITH_TERM: usize = 76;

/// A heading, and events in as many lines as there are.
pub fn rows(scene: &Scene, width: usize, tall: usize) -> Vec<Line> {
    let Some(room) = tall.checked_sub(1).filter(|r| *r > 0) else { return Vec::new() };
    let all = scene.events.len();
    let back = scene.back.min(all.saturating_sub(1));
    let newest_first = || scene.events.iter().rev().skip(back).take(room);
    let wide = newest_first().map(|e| scene.clock.brief(e.at_ms).len()).max().unwrap_or(0);
    let term =
        if width >= WITH_TERM { newest_first().map(|e| digits(e.term) + 7).max().unwrap_or(0) } else { 0 };
    let indent = 1 + wide + 2 + term;
    let (mut lines, mut shown, mut before) = (Vec::new(), 0, None);
    for event in newest_first() {
        let mut text = output::wrap(&event.what, width.saturating_sub(indent + 1)).into_iter();
        let at = format!(" {:<wide$}  ", scene.clock.brief(event.at_ms));
        let began = term > 0 && before != Some(event.term);
        let began = if began { format!("term {}", event.term) } else { String::new() };
        let first = Line::of(&at, Tone::Faint).add(&format!("{began:<term$}"), Tone::Accent);
        lines.push(first.add(&text.next().unwrap_or_default(), Tone::Plain));
        lines.extend(text.map(|more| Line::of(&format!("{:indent$}{more}", ""), Tone::Plain)));
        (shown, before) = (shown + 1, Some(event.term));
        if lines.len() >= room {
            break;
        }
    }
    lines.truncate(room);
    let place = match all {
        0 => "nothing yet ".to_string(),
        _ => format!("{}-{} of {all} ", back + 1, back + shown),
    };
    let heading = Line::of(" What happened, the newest first", Tone::Accent);
    lines.insert(0, heading.flush(&place, width, Tone::Faint));
    lines
}

fn digits(n: u64) -> usize {
    n.to_string().len()
}
