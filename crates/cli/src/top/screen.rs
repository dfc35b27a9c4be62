//! The terminal while `top` has it: taken as a whole, and given back as it was on
//! every way out, also when we panic.
//!
//! Everything is written in one piece a frame. A terminal that is gone shows
//! itself as an error of writing, or by SIGHUP; either ends us.
//!
//! ratatui's `Terminal` is not used: it draws nothing on a terminal that reports no size, its `clear`
//! waits for a cursor report, and its destructor panics after a hangup.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use crossterm::terminal;
use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::Buffer;
use ratatui::style::{Color, Modifier};
use tokio::sync::mpsc;

/// Another screen, no cursor; and back.
const TAKE: &str = "\x1b[?1049h\x1b[?25l\x1b[2J";
const GIVE_BACK: &str = "\x1b[?2026l\x1b[0m\x1b[?25h\x1b[?1049l";
/// Keys that may wait; more are those of somebody who leans on the keyboard.
const KEYS_MAX: usize = 16;
/// Interval at which the key reader checks that it is still needed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Looks that may fail before there are no keys any more.
const FAILURES_MAX: u32 = 20;

static TAKEN: AtomicBool = AtomicBool::new(false);

/// What people do to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Quit,
    Escape,
    Letter(char),
    Up,
    Down,
    PageUp,
    PageDown,
    Home,
    /// The window has another size.
    Resized,
}

/// The terminal, ours until this is dropped.
pub struct Screen {
    shown: Option<Buffer>,
    colour: bool,
}

/// Whether there is a terminal that can show frames.
pub fn is_there() -> bool {
    let dumb = std::env::var_os("TERM").is_none_or(|t| t.is_empty() || t == "dumb");
    io::stdin().is_terminal() && io::stdout().is_terminal() && !dumb
}

/// Whether the locale says that the terminal knows ASCII only; without a word it is taken to know more.
pub fn is_plain() -> bool {
    let says = |name: &&str| std::env::var(name).ok().filter(|v| !v.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].iter().find_map(says);
    locale.is_some_and(|l| !l.to_lowercase().replace('-', "").contains("utf8"))
}

impl Screen {
    pub fn take() -> io::Result<Self> {
        let before = std::panic::take_hook();
        // A message on the other screen would vanish with it.
        std::panic::set_hook(Box::new(move |why| {
            give_back();
            before(why);
        }));
        terminal::enable_raw_mode()?;
        TAKEN.store(true, Ordering::Relaxed);
        let screen = Self { shown: None, colour: wants_colour() };
        send(TAKE.as_bytes())?;
        Ok(screen)
    }

    /// Makes the next frame a full redraw, as after a resize.
    pub fn invalidate(&mut self) {
        self.shown = None;
    }

    /// Shows a frame. Fails if the terminal is gone.
    pub fn show(&mut self, mut frame: Buffer) -> io::Result<()> {
        if !self.colour {
            remove_colour(&mut frame);
        }
        send(&changes(self.shown.as_ref(), &frame)?)?;
        self.shown = Some(frame);
        Ok(())
    }
}

/// The bytes that turn `old` into `new`, as one synchronized update so that nothing flickers.
pub fn changes(old: Option<&Buffer>, new: &Buffer) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if old == Some(new) {
        return Ok(bytes);
    }
    let mut backend = CrosstermBackend::new(&mut bytes);
    crossterm::queue!(backend, terminal::BeginSynchronizedUpdate)?;
    let cells = match old.filter(|old| old.area == new.area) {
        Some(old) => old.diff(new),
        None => backend.clear().map(|()| Buffer::empty(new.area).diff(new))?,
    };
    backend.draw(cells.into_iter())?;
    crossterm::queue!(backend, terminal::EndSynchronizedUpdate)?;
    Ok(bytes)
}

/// Replaces the alarm colour by reverse video, and the accent by bold.
pub fn remove_colour(frame: &mut Buffer) {
    for cell in frame.content.iter_mut().filter(|cell| cell.fg != Color::Reset) {
        cell.modifier = if cell.fg == Color::Red { Modifier::REVERSED } else { Modifier::BOLD };
        cell.fg = Color::Reset;
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        give_back();
    }
}

fn give_back() {
    if TAKEN.swap(false, Ordering::Relaxed) {
        // If it is gone, nobody needs it back.
        let _ = send(GIVE_BACK.as_bytes());
        let _ = terminal::disable_raw_mode();
    }
}

fn send(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}

/// <https://no-color.org>: set and not empty means none.
fn wants_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty())
}

/// Keys, from a thread of their own: reading a terminal blocks.
pub fn keys() -> mpsc::Receiver<Key> {
    let (to, keys) = mpsc::channel(KEYS_MAX);
    std::thread::spawn(move || {
        let mut failures = 0;
        while !to.is_closed() && failures < FAILURES_MAX {
            let event = match event::poll(POLL_INTERVAL) {
                Ok(true) => event::read(),
                Ok(false) => continue,
                Err(why) => Err(why),
            };
            // Without keys there is no way to quit: the channel that closes then ends us.
            let Ok(event) = event else {
                failures += 1;
                std::thread::sleep(POLL_INTERVAL);
                continue;
            };
            // Full: that key is one too many, but a new size is never lost for long, as each frame asks for it.
            let _ = key(&event).map(|key| to.try_send(key));
        }
    });
    keys
}

fn key(event: &Event) -> Option<Key> {
    let key = match event {
        Event::Resize(..) => return Some(Key::Resized),
        Event::Key(key) if key.kind != KeyEventKind::Release => key,
        _ => return None,
    };
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    Some(match key.code {
        KeyCode::Char('c' | 'd') if control => Key::Quit,
        KeyCode::Char('l') if control => Key::Resized,
        KeyCode::Char(letter) if !control => Key::Letter(letter),
        KeyCode::Esc => Key::Escape,
        KeyCode::Up => Key::Up,
        KeyCode::Down => Key::Down,
        KeyCode::PageUp => Key::PageUp,
        KeyCode::PageDown => Key::PageDown,
        KeyCode::Home => Key::Home,
        _ => return None,
    })
}
