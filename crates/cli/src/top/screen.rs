//! The terminal while `top` has it: taken as a whole, and given back as it was on
//! every way out, also when we panic.
//!
//! Everything is written in one piece a frame. A terminal that is gone shows
//! itself as an error of writing, or by SIGHUP; either ends us.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use crossterm::terminal;
use tokio::sync::mpsc;

use super::cells::Line;
use super::paint;
use crate::output::terminal::size;

/// Another screen, no cursor; and back.
const TAKE: &str = "\x1b[?1049h\x1b[?25l\x1b[2J";
const GIVE_BACK: &str = "\x1b[?2026l\x1b[0m\x1b[?25h\x1b[?1049l";
/// Keys that may wait; more are those of somebody who leans on the keyboard.
const KEYS_MAX: usize = 16;
/// Between two looks at whether somebody still wants keys.
const LOOK: Duration = Duration::from_millis(250);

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
    shown: Option<Vec<Line>>,
    size: (usize, usize),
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
    /// Takes the terminal.
    pub fn take() -> io::Result<Screen> {
        let before = std::panic::take_hook();
        // A message on the other screen would vanish with it.
        std::panic::set_hook(Box::new(move |why| {
            give_back();
            before(why);
        }));
        terminal::enable_raw_mode()?;
        TAKEN.store(true, Ordering::Relaxed);
        let screen = Screen { shown: None, size: size(), colour: wants_colour() };
        send(TAKE)?;
        Ok(screen)
    }

    /// Its width and height.
    pub fn size(&self) -> (usize, usize) {
        self.size
    }

    /// Its size changed: whatever it shows now is not what we drew.
    pub fn measure(&mut self) {
        (self.size, self.shown) = (size(), None);
    }

    /// Shows a frame.
    ///
    /// # Errors
    /// The terminal is gone.
    pub fn show(&mut self, frame: Vec<Line>) -> io::Result<()> {
        send(&paint::changes(self.shown.as_deref(), &frame, self.colour))?;
        self.shown = Some(frame);
        Ok(())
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
        let _ = send(GIVE_BACK);
        let _ = terminal::disable_raw_mode();
    }
}

fn send(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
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
            let event = match event::poll(LOOK) {
                Ok(true) => event::read(),
                Ok(false) => continue,
                Err(why) => Err(why),
            };
            // Without keys there is no way to quit: the channel that closes then ends us.
            let Ok(event) = event else {
                failures += 1;
                std::thread::sleep(LOOK);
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
        Event::Key(_) | Event::FocusGained | Event::FocusLost | Event::Mouse(_) => return None,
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
