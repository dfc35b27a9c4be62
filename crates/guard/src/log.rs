//! A log on stderr or stdout that drops lines instead of blocking.
//!
//! Logging must never stop or delay the guard. `eprintln!` panics on a full disk or a closed pipe, and blocks
//! if the reader stalls. A write to a hung disk blocks even if `poll` reports the file as writable, so a
//! dedicated thread does all writing.

mod json;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow};
use os::sync::Mutex;

pub use json::JsonEntry;

/// The capacity of the queue. Further lines are dropped.
const LINES_MAX: usize = 512;
/// How long an exiting process waits for its queued lines to be written.
const LAST_LINES_LIMIT: Duration = Duration::from_millis(500);
/// The stack of a logging thread can be small, because lines are on the heap.
pub(crate) const STACK_BYTES: usize = 128 * 1024;
/// The number of lines that are queued but not yet written.
static WAITING: AtomicUsize = AtomicUsize::new(0);
/// The end of this log, if the process has asked to keep it.
static RECENT: Mutex<Option<VecDeque<u8>>> = Mutex::new(None);
const RECENT_BYTES_MAX: usize = 128 << 10;
static STDOUT: AtomicBool = AtomicBool::new(false);
static JSON: AtomicBool = AtomicBool::new(false);

/// A writable pipe accepts this many bytes without blocking (`PIPE_BUF`).
pub const LINE_BYTES_MAX: usize = 4096;

/// Marks the end of a truncated line.
const CUT: &[u8] = b" [...]\n";

/// Logs a line. Takes the same arguments as `eprintln!`.
macro_rules! log_line {
    ($($words:tt)*) => { $crate::log::write(&format!($($words)*)) };
}
pub(super) use log_line;

/// Sets the destination and the format of this process's log.
pub fn configure(stdout: bool, json: bool) {
    STDOUT.store(stdout, Ordering::Relaxed);
    JSON.store(json, Ordering::Relaxed);
}

/// Keeps the end of this process's log in memory. In a container, it cannot be read back otherwise.
pub fn keep_recent() {
    *RECENT.lock() = Some(VecDeque::new());
}

/// The lines that [`keep_recent`] has kept.
#[must_use]
pub fn recent() -> String {
    String::from_utf8_lossy(&Vec::from(RECENT.lock().clone().unwrap_or_default())).into_owned()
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

/// Whether the queue has room for a line from PostgreSQL's log. Half of the queue is reserved for the guard's
/// own lines.
pub(crate) fn has_room() -> bool {
    WAITING.load(Ordering::Relaxed) < LINES_MAX / 2
}

/// Logs an entry in the configured format. As text, it consists of the source and the message.
pub fn write_entry(entry: JsonEntry<'_>) {
    // The guard logs rarely, so every line gets the syslog priority "notice".
    let priority = if is_journal() { "<5>" } else { "" };
    let line = if is_json() {
        entry.into_line()
    } else {
        format!("{priority}{}: {}\n", entry.source, entry.message)
    };
    // There is nowhere to report a failure to log.
    let _ = LossyLog.write(line.as_bytes());
}

/// Whether stderr is the systemd journal. `JOURNAL_STREAM` stays set after a redirection, so its device and
/// inode are compared with those of stderr.
#[must_use]
pub fn is_journal() -> bool {
    static IS: OnceLock<bool> = OnceLock::new();
    let is_stderr = |named| {
        rustix::fs::fstat(std::io::stderr()).is_ok_and(|s| format!("{}:{}", s.st_dev, s.st_ino) == named)
    };
    *IS.get_or_init(|| std::env::var("JOURNAL_STREAM").is_ok_and(is_stderr))
}

/// A writer that never blocks: it drops a line if the queue is full.
#[derive(Clone, Copy, Debug)]
pub struct LossyLog;

impl Write for LossyLog {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        if let Some(writer) = writer() {
            WAITING.fetch_add(1, Ordering::Relaxed);
            if writer.try_send(truncate_line(bytes).into_owned()).is_err() {
                WAITING.fetch_sub(1, Ordering::Relaxed);
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Waits briefly for the queue to drain. Call this before the process exits.
pub fn wait_until_written() {
    let began = Instant::now();
    while WAITING.load(Ordering::Relaxed) > 0 && began.elapsed() < LAST_LINES_LIMIT {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The queue of the writer thread, which starts on first use; `None` if it could not start.
fn writer() -> Option<&'static SyncSender<Vec<u8>>> {
    static WRITER: OnceLock<Option<SyncSender<Vec<u8>>>> = OnceLock::new();
    let begin = || {
        let (to, from) = sync_channel(LINES_MAX);
        let thread = std::thread::Builder::new().name("log".to_string()).stack_size(STACK_BYTES);
        // The thread must not receive signals, so it inherits a mask that blocks them all.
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
        if let Some(recent) = &mut *RECENT.lock() {
            while recent.len() + line.len() > RECENT_BYTES_MAX {
                while recent.pop_front().is_some_and(|byte| byte != b'\n') {}
            }
            recent.extend(&line);
        }
        if is_stdout() {
            put_on_stdout(&line);
        } else {
            put(&line);
        }
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Writes a line to stdout. Waits for the reader so that a burst is not lost; lines are dropped only when the
/// queue is full. No lock is needed: the pipe write is atomic, so lines of several processes do not mix.
fn put_on_stdout(mut line: &[u8]) {
    let stdout = std::io::stdout();
    while !line.is_empty() {
        let _ = poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
        let Ok(written @ 1..) = rustix::io::write(&stdout, line) else { return };
        line = &line[written..];
    }
}

fn put(line: &[u8]) {
    // The lock keeps other threads from filling the pipe between the poll and the write.
    let mut stderr = std::io::stderr().lock();
    let mut fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    let ready = poll(&mut fds, PollTimeout::ZERO).is_ok_and(|n| n > 0);
    if ready && fds[0].revents() == Some(PollFlags::POLLOUT) {
        let _ = stderr.write_all(line);
    }
}

/// Truncates a line to `LINE_BYTES_MAX` at a character boundary, and keeps the final newline.
fn truncate_line(bytes: &[u8]) -> Cow<'_, [u8]> {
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
    fn long_line_is_truncated_and_keeps_its_newline() {
        let whole = format!("{}\n", "x".repeat(LINE_BYTES_MAX - 1));
        assert_eq!(*truncate_line(whole.as_bytes()), *whole.as_bytes());
        for pad in 0..3 {
            // Vary the padding so that the length limit falls on each byte of a three-byte character.
            let long = format!("{}{}\n", "x".repeat(pad), "\u{20AC}".repeat(LINE_BYTES_MAX));
            let cut = truncate_line(long.as_bytes()).into_owned();
            assert!(cut.len() <= LINE_BYTES_MAX && cut.len() > LINE_BYTES_MAX - 10);
            let text = String::from_utf8(cut).expect("cut between characters");
            assert_eq!((text.matches('\n').count(), text.ends_with(" [...]\n")), (1, true));
        }
    }
}
