//! What the guard says to people: lines on stderr or stdout that are dropped rather than
//! waited for.
//!
//! A full disk, a reader that is gone or one that has stopped reading must not
//! end or delay the process that everything on this host hangs from: `eprintln!`
//! panics in the first two cases and waits for ever in the third. And a disk that
//! hangs keeps whoever writes to it in a sleep that nothing ends, though the file
//! says that it takes more: so a thread writes, which does nothing else.

mod json;

use std::borrow::Cow;
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow};

pub use json::JsonEntry;

/// Lines that wait for a log which takes none at the moment; more are dropped.
const LINES_MAX: usize = 512;
/// Longest that the end of a process waits for its last lines.
const LAST_LINES_LIMIT: Duration = Duration::from_millis(500);
/// Room on the stack of who writes: a line is on the heap.
pub(crate) const STACK_BYTES: usize = 128 * 1024;
/// Lines that were handed over and are not written yet.
static WAITING: AtomicUsize = AtomicUsize::new(0);
static STDOUT: AtomicBool = AtomicBool::new(false);
static JSON: AtomicBool = AtomicBool::new(false);

/// Longest line: a pipe that is writable takes this much without waiting (PIPE_BUF).
pub const LINE_BYTES_MAX: usize = 4096;

/// The end of a line that was longer.
const CUT: &[u8] = b" [...]\n";

/// Says a line, as `eprintln!` does.
macro_rules! say {
    ($($words:tt)*) => { $crate::log::write(&format!($($words)*)) };
}
pub(super) use say;

/// Sets the destination and the format of this process's log.
pub fn configure(stdout: bool, json: bool) {
    STDOUT.store(stdout, Ordering::Relaxed);
    JSON.store(json, Ordering::Relaxed);
}

/// Whether the log goes to stdout instead of stderr.
#[must_use]
pub fn is_stdout() -> bool {
    STDOUT.load(Ordering::Relaxed)
}

/// Whether log lines are JSON.
#[must_use]
pub fn is_json() -> bool {
    JSON.load(Ordering::Relaxed)
}

/// Logs a message of the guard. One that starts with an error code is an error.
pub fn write(words: &str) {
    let level = if words.starts_with("TAN") { "error" } else { "info" };
    write_entry(JsonEntry { level, source: "guard", message: words.to_string(), ..JsonEntry::default() });
}

/// Whether a line of PostgreSQL may be queued. Half of the queue is reserved for the guard's own lines.
pub(crate) fn has_room() -> bool {
    WAITING.load(Ordering::Relaxed) < LINES_MAX / 2
}

/// Logs an entry in the configured format. As text, it consists of the source and the message.
pub fn write_entry(entry: JsonEntry<'_>) {
    // The guard says little, and all of it is worth a notice.
    let priority = if is_journal() { "<5>" } else { "" };
    let line = if is_json() {
        entry.into_line()
    } else {
        format!("{priority}{}: {}\n", entry.source, entry.message)
    };
    // What can't be written is lost; there is nobody to tell.
    let _ = LossyLog.write(line.as_bytes());
}

/// Whether stderr is the journal: systemd names its device and inode, as the variable outlives a redirection.
#[must_use]
pub fn is_journal() -> bool {
    static IS: OnceLock<bool> = OnceLock::new();
    let is_stderr = |named| {
        rustix::fs::fstat(std::io::stderr()).is_ok_and(|s| format!("{}:{}", s.st_dev, s.st_ino) == named)
    };
    *IS.get_or_init(|| std::env::var("JOURNAL_STREAM").is_ok_and(is_stderr))
}

/// The log, for whoever must not stand still because a log does: what it does not
/// take at once is dropped.
#[derive(Clone, Copy, Debug)]
pub struct LossyLog;

impl Write for LossyLog {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if let Some(writer) = writer() {
            WAITING.fetch_add(1, Ordering::Relaxed);
            if writer.try_send(at_most_a_line(bytes).into_owned()).is_err() {
                WAITING.fetch_sub(1, Ordering::Relaxed);
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Waits a little until all that was said is written, at the end of a process.
pub fn wait_until_written() {
    let began = Instant::now();
    while WAITING.load(Ordering::Relaxed) > 0 && began.elapsed() < LAST_LINES_LIMIT {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Where lines are handed over; `None` where the system has no thread for us.
fn writer() -> Option<&'static SyncSender<Vec<u8>>> {
    static WRITER: OnceLock<Option<SyncSender<Vec<u8>>>> = OnceLock::new();
    let begin = || {
        let (to, from) = sync_channel(LINES_MAX);
        let thread = std::thread::Builder::new().name("log".to_string()).stack_size(STACK_BYTES);
        // Signals are the other thread's: this one is born with all of them blocked.
        let before = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK).ok();
        let began = thread.spawn(move || put_all(&from));
        if let Some(before) = before {
            let _ = before.thread_set_mask();
        }
        began.ok().map(|_| to)
    };
    WRITER.get_or_init(begin).as_ref()
}

fn put_all(lines: &Receiver<Vec<u8>>) {
    for line in lines {
        if is_stdout() {
            put_on_stdout(&line);
        } else {
            put(&line);
        }
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits for the reader, so that a burst is not lost; the queue then fills and drops. It takes no lock, and
/// a pipe accepts the line whole, so the lines of several processes do not mix.
fn put_on_stdout(mut line: &[u8]) {
    let stdout = std::io::stdout();
    while !line.is_empty() {
        let _ = poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
        let Ok(written @ 1..) = rustix::io::write(&stdout, line) else { return };
        line = &line[written..];
    }
}

fn put(line: &[u8]) {
    // Held over both, so that nobody else takes the room that was seen.
    let mut stderr = std::io::stderr().lock();
    let mut fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    let ready = poll(&mut fds, PollTimeout::ZERO).is_ok_and(|n| n > 0);
    if ready && fds[0].revents() == Some(PollFlags::POLLOUT) {
        let _ = stderr.write_all(line);
    }
}

/// Cut short where it is too long, at a character's end, and still a line of its own.
fn at_most_a_line(bytes: &[u8]) -> Cow<'_, [u8]> {
    if bytes.len() <= LINE_BYTES_MAX {
        return Cow::Borrowed(bytes);
    }
    let mut end = LINE_BYTES_MAX - CUT.len();
    while end > 0 && bytes.get(end).is_some_and(|b| b & 0xC0 == 0x80) {
        end -= 1;
    }
    Cow::Owned([&bytes[..end], CUT].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_too_long_is_cut_short_and_ends() {
        let whole = format!("{}\n", "x".repeat(LINE_BYTES_MAX - 1));
        assert_eq!(*at_most_a_line(whole.as_bytes()), *whole.as_bytes());
        for pad in 0..3 {
            // Characters of three bytes, so that a cut falls on each of their bytes.
            let long = format!("{}{}\n", "x".repeat(pad), "\u{20AC}".repeat(LINE_BYTES_MAX));
            let cut = at_most_a_line(long.as_bytes()).into_owned();
            assert!(cut.len() <= LINE_BYTES_MAX && cut.len() > LINE_BYTES_MAX - 10);
            let text = String::from_utf8(cut).expect("cut between characters");
            assert_eq!((text.matches('\n').count(), text.ends_with(" [...]\n")), (1, true));
        }
    }
}
