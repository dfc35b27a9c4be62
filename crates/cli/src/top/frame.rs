//! One frame of `top`: the dashboard's five answers, in the same order.
//!
//! Can we write; what would the next failure cost; every server; what happened and
//! why; how it is doing. Where the window is small, the first answers stay longest.
//!
//! A pure function of what is known, the size and the moment: reads no clock, asks
//! nobody, and shows `-` for what nobody told.

use api::Status;
use api::history::Entry;
use api::verbs::{Notice, Problem};

use super::cells::{Line, Tone};
use super::pulse::Pulse;
use super::{doing, events, servers};
use crate::output::{self, Clock, summary};

/// Smallest window that shows anything.
pub const WIDTH_MIN: usize = 40;
pub const HEIGHT_MIN: usize = 8;
/// After so long without an answer what is shown may be over.
pub const BLIND_MS: u64 = 4_000;
/// Lines that what happened should have, its heading among them.
const EVENTS_WANTED: usize = 5;
/// How much may be left away, step by step.
const THRIFT_MAX: u8 = 5;
/// Problems shown with what to do; the rest is counted.
const PROBLEMS_MAX: usize = 3;
/// Restarts under way and plans shown.
const UPKEEP_MAX: usize = 3;

/// All that a frame shows.
#[derive(Clone, Debug)]
pub struct Scene {
    /// Now, and the zone.
    pub clock: Clock,
    /// What was told last, and when it was, Unix milliseconds.
    pub status: Option<Status>,
    pub heard_ms: u64,
    /// Why nobody was heard yet.
    pub trouble: String,
    /// What happened, oldest first.
    pub events: Vec<Entry>,
    /// How it is doing.
    pub pulse: Pulse,
    /// A running drill.
    pub drill: Option<Notice>,
    /// So many of the newest events are scrolled past.
    pub back: usize,
    /// The keys are explained.
    pub help: bool,
    /// What is about to be done, until it is confirmed.
    pub asked: Option<String>,
    /// What came of the last key.
    pub said: Option<String>,
    /// Only ASCII: the terminal's locale knows no more.
    pub plain: bool,
    /// The last line tells the keys.
    pub keys: bool,
}

impl Scene {
    /// Nothing is known yet.
    pub fn new(clock: Clock, plain: bool) -> Scene {
        Scene {
            heard_ms: clock.now_ms,
            clock,
            status: None,
            trouble: "Asking the agents.".to_string(),
            events: Vec::new(),
            pulse: Pulse::default(),
            drill: None,
            back: 0,
            help: false,
            asked: None,
            said: None,
            plain,
            keys: true,
        }
    }

    fn is_blind(&self) -> bool {
        self.clock.now_ms.saturating_sub(self.heard_ms) > BLIND_MS
    }
}

/// The frame: at most `height` lines of at most `width` characters.
pub fn frame(scene: &Scene, width: usize, height: usize) -> Vec<Line> {
    if width < WIDTH_MIN || height < HEIGHT_MIN {
        return vec![Line::of("too small: 40x8 at least", Tone::Plain).fit(width)];
    }
    let foot = foot(scene, width);
    let room = height.saturating_sub(foot.len());
    let mut lines = match &scene.status {
        Some(status) => {
            let fits = |thrift: &u8| above(scene, status, width, room, *thrift);
            (0..THRIFT_MAX).find_map(|t| fits(&t).filter(|l| l.len() <= room)).unwrap_or_else(|| {
                let mut all = above(scene, status, width, room, THRIFT_MAX).unwrap_or_default();
                all.truncate(room);
                all
            })
        }
        None => paragraph(&scene.trouble, width, room, Tone::Strong),
    };
    lines.resize(room, Line::default());
    lines.extend(foot);
    lines.into_iter().map(|line| line.fit(width)).collect()
}

/// All but the foot; `None` if too little would be left for what happened.
fn above(scene: &Scene, status: &Status, width: usize, room: usize, thrift: u8) -> Option<Vec<Line>> {
    let mut lines = answers(scene, status, width, thrift);
    let blank = || (thrift == 0).then(Line::default);
    lines.extend(blank());
    lines.extend(servers::table(scene, status, width, thrift));
    lines.extend(blank());
    let doing = if scene.help { Vec::new() } else { doing::measures(scene, width, thrift) };
    let left = room.checked_sub(lines.len() + doing.len() + usize::from(thrift == 0));
    let left = if thrift < THRIFT_MAX { left.filter(|l| *l >= EVENTS_WANTED)? } else { left.unwrap_or(0) };
    let mut middle = if scene.help { help() } else { events::rows(scene, width, left) };
    middle.resize(left, Line::default());
    lines.extend(middle);
    lines.extend(blank());
    lines.extend(doing);
    // What may be over is not shown as if it were now.
    let said_first = usize::from(thrift < 2) + 1;
    if scene.is_blind() {
        lines = lines
            .into_iter()
            .enumerate()
            .map(|(i, l)| if i < said_first { l } else { l.toned(Tone::Faint) })
            .collect();
    }
    Some(lines)
}

/// The first two answers, and what is wrong.
fn answers(scene: &Scene, status: &Status, width: usize, thrift: u8) -> Vec<Line> {
    let (clock, mut lines) = (&scene.clock, Vec::new());
    if thrift < 2 {
        let now = format!("{} {} ", clock.time(clock.now_ms), clock.zone(clock.now_ms));
        let title = Line::of(" tanist ", Tone::Accent).add(&status.cluster, Tone::Plain);
        lines.push(title.flush(&now, width, Tone::Faint));
    }
    if scene.is_blind() {
        let (at, lasts) = (clock.time(scene.heard_ms), clock.since(scene.heard_ms));
        let words = format!("No agent answers since {at}, for {lasts}. What stands below was known then.");
        lines.extend(paragraph(&words, width, 2, Tone::Alarm));
    }
    let tone = if status.writable { Tone::Strong } else { Tone::Alarm };
    lines.extend(paragraph(&summary::headline(status, clock), width, 2, tone));
    if thrift < 3 && !status.why.is_empty() {
        lines.extend(paragraph(
            &format!("Why: {}.", status.why),
            width,
            if thrift == 0 { 2 } else { 1 },
            Tone::Faint,
        ));
    }
    let at_risk = status.outlook.at_risk_bytes > 0;
    if let Some(words) = summary::outlook(status) {
        lines.extend(paragraph(&words, width, 2, if at_risk { Tone::Alarm } else { Tone::Plain }));
    }
    if let Some(d) = scene.drill.as_ref().filter(|d| d.verdict.is_none()) {
        let words = format!("Drill {} runs, step {} of {}: {}.", d.plan, d.at, d.of, d.step);
        lines.extend(paragraph(&words, width, 1, Tone::Accent));
    }
    let upkeep = summary::operations(status, clock);
    let shown = if thrift == 0 { UPKEEP_MAX } else { 1 };
    lines.extend(upkeep.iter().take(shown).flat_map(|words| paragraph(words, width, 1, Tone::Accent)));
    lines.extend(problems(status, width, thrift));
    lines
}

/// What is wrong, and what to do.
fn problems(status: &Status, width: usize, thrift: u8) -> Vec<Line> {
    let (shown, tall) = if thrift < 2 { (PROBLEMS_MAX, 3) } else { (1, if thrift < 4 { 2 } else { 1 }) };
    let one = |p: &Problem| {
        let (what, advice) = summary::problem(status, p);
        let what = what.map_or(String::new(), |w| w + " ");
        paragraph(&format!("! {what}{advice}"), width, tall, Tone::Plain)
    };
    let mut lines: Vec<Line> = status.problems.iter().take(shown).flat_map(one).collect();
    if let Some(more @ 1..) = status.problems.len().checked_sub(shown) {
        lines.extend(paragraph(
            &format!("! {more} more: 'tanist status' has them all."),
            width,
            1,
            Tone::Plain,
        ));
    }
    lines
}

/// Wrapped text with a margin, at most `tall` lines, the last one with a mark where it goes on.
pub fn paragraph(text: &str, width: usize, tall: usize, tone: Tone) -> Vec<Line> {
    let inner = width.saturating_sub(2);
    if text.chars().count() <= inner {
        return vec![Line::of(&format!(" {text}"), tone)];
    }
    // The first line begins two columns before the others.
    let mut lines = output::wrap(text, inner.saturating_sub(2));
    if lines.len() > tall {
        lines.truncate(tall);
        lines.iter_mut().last().into_iter().for_each(|l| l.push_str(".."));
    }
    let indent = |i: usize| if i == 0 { " " } else { "   " };
    lines.iter().enumerate().map(|(i, l)| Line::of(&format!("{}{l}", indent(i)), tone)).collect()
}

/// What is asked or was said, and the keys.
fn foot(scene: &Scene, width: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    if let Some(asked) = &scene.asked {
        lines.extend(paragraph(asked, width, 4, Tone::Strong));
    } else if let Some(said) = &scene.said {
        lines.extend(paragraph(said, width, 3, Tone::Strong));
    }
    if !scene.keys {
        return lines;
    }
    let paused = scene.status.as_ref().is_some_and(|s| s.paused);
    let keys: &[(&str, &str)] = match (&scene.asked, scene.help) {
        (Some(_), _) => &[("y", "do it"), ("any other key", "leave it")],
        (None, true) => &[("?", "back"), ("q", "quit")],
        (None, false) if paused => &KEYS_PAUSED,
        (None, false) => &KEYS,
    };
    let add = |line: Line, (key, deed): &(&str, &str)| {
        line.add(&format!(" {key}"), Tone::Accent).add(&format!(" {deed} "), Tone::Faint)
    };
    lines.push(keys.iter().fold(Line::default(), add));
    lines
}

const KEYS: [(&str, &str); 5] =
    [("q", "quit"), ("up/down", "history"), ("s", "switch over"), ("p", "pause"), ("?", "help")];
const KEYS_PAUSED: [(&str, &str); 5] =
    [("q", "quit"), ("up/down", "history"), ("s", "switch over"), ("p", "resume"), ("?", "help")];

fn help() -> Vec<Line> {
    const ROWS: [(&str, &str); 10] = [
        ("up, down, PgUp, PgDn", "older and newer events; Home: the newest"),
        ("s", "a planned switchover: says what it would do, then asks"),
        ("p", "automatic failover off, or on again; asks first"),
        ("q, Esc, Ctrl-C", "quit; the cluster does not notice"),
        ("lag", "WAL that a standby lacks; each block is ten times more"),
        ("behind", "how old what it shows is"),
        ("acks", "commits may wait for its acknowledgement"),
        ("commits, WAL", "of the leader, a second; rows read: of all servers"),
        ("-", "not known now"),
        ("status, history", "verbs that print the same, to keep or to send"),
    ];
    let row = |(what, means): &(&str, &str)| {
        Line::of(" ", Tone::Plain).cell(what, 21, Tone::Accent).add(means, Tone::Plain)
    };
    ROWS.iter().map(row).collect()
}
