//! Why the server ended, in its own words, and for how long that is worth telling.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use cluster::report::{ServerReport, ServerState};
use os::sync::Mutex;

use crate::blocking::off_loop;
use crate::error::Error;
use crate::instance::Instance;

/// Bytes at the end of a server's log that are looked through.
const TAIL: u64 = 8192;
/// What the last start of a server begins with in its log; 11 says only the second.
const BEGINS: [&str; 2] = ["starting PostgreSQL", "listening on Unix socket"];

/// What went wrong last, in words.
#[derive(Debug, Default)]
struct LastFailure {
    of_the_server: Option<String>,
    of_a_file: Option<String>,
    /// The server's last run ended because recovery found the data unusable.
    recovery_failed: bool,
}

/// Remembers why the server or an action last failed, until the server works again.
pub struct FailureTracker {
    pg: Arc<Instance>,
    last: Mutex<LastFailure>,
}

impl FailureTracker {
    pub(crate) fn new(pg: Arc<Instance>) -> Self {
        Self { pg, last: Mutex::default() }
    }

    /// Why a start failed.
    pub(crate) fn start_failure(&self) -> Error {
        let tail = tail(&self.pg.site.log);
        let telling = |l: &&str| {
            ["FATAL", "PANIC", "could not bind", "Address already in use"].iter().any(|w| l.contains(w))
        };
        let mut lines: Vec<&str> =
            tail.lines().filter(telling).filter(|line| !is_of_a_session(line)).collect();
        // Each attempt repeats the message of the one before.
        lines.dedup_by_key(|line| line.rsplit(":  ").next());
        let said = lines[lines.len().saturating_sub(3)..].join("; ");
        if said.contains("Address already in use") {
            return Error::PortTaken { port: self.pg.port(), said };
        }
        let silent = "the server exited immediately without logging an error";
        Error::StartFailed(if said.is_empty() { silent.to_string() } else { said })
    }

    /// Takes note of how an action ended. A full disk fails it before the server is started, whose log has no room
    /// for a word either: probes tell of that until the next action has ended.
    pub fn note_action(&self, failed: Option<&Error>) {
        let of_a_file = failed.filter(|why| matches!(why, Error::Os(os::Error::File { .. })));
        self.last.lock().of_a_file = of_a_file.map(Error::to_string);
    }

    /// Takes note of how a rewind or a clone ended. Probes tell of a failure until one succeeds.
    pub fn note_rebuild(&self, failed: Option<&Error>) {
        *self.last.lock() =
            LastFailure { of_the_server: failed.map(Error::to_string), ..LastFailure::default() };
    }

    pub(crate) fn set_failure(&self, why: String) {
        self.last.lock().of_the_server = Some(why);
    }

    /// A server that has gone down by itself may have said why.
    pub(crate) async fn look_for_panic(&self) {
        let log = self.pg.site.log.clone();
        let Ok(tail) = off_loop(move || Ok(tail(&log))).await else { return };
        let recovery = recovery_failure_in(&tail).map(Error::StartFailed);
        let mut failure = self.last.lock();
        failure.recovery_failed = recovery.as_ref().is_some_and(Error::is_of_the_data);
        // The log is older than a failed rewind or clone, and older news.
        if failure.of_the_server.is_none() {
            failure.of_the_server = panic_in(&tail).or(recovery.map(|why| why.to_string()));
        }
    }

    /// Tells why it failed last until it does its work again: one that is started over and over
    /// is between two failures most of the time.
    pub(crate) fn recall_failure(&self, server: &mut ServerReport) {
        let works = match server.state {
            ServerState::Primary => server.trouble.is_none(),
            ServerState::Standby => server.streaming.is_some(),
            ServerState::Empty | ServerState::Down | ServerState::Starting | ServerState::Promoting => false,
        };
        let mut failure = self.last.lock();
        server.recovery_failed = failure.recovery_failed && server.state == ServerState::Down;
        if works {
            *failure = LastFailure::default();
        } else if !server.unfit
            && let Some(why) = failure.of_a_file.as_ref().or(failure.of_the_server.as_ref())
        {
            server.trouble = Some(why.clone());
        }
    }
}

/// Its last bytes; of a log that can't be read, nothing.
fn tail(log: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL)))?;
        let mut bytes = Vec::new();
        file.take(TAIL).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
}

/// The last PANIC since the last start. Whatever else a server says when it ends, it also says
/// when it is told to.
fn panic_in(tail: &str) -> Option<String> {
    let said = last_run(tail).lines().rev().find_map(|l| l.split_once("PANIC:"))?.1.trim();
    Some(format!("the server exited: {said}"))
}

/// The error with which the startup process ended in the last run. One that was killed says nothing.
fn recovery_failure_in(tail: &str) -> Option<String> {
    let (before, after) = last_run(tail).rsplit_once("startup process (PID ")?;
    let how = after.lines().next()?;
    if !how.contains("exit code 1") && !how.contains("signal 6") {
        return None;
    }
    let message = |line| ["PANIC:", "FATAL:"].iter().find_map(|level| str::split_once(line, level));
    let mut messages = before.lines().rev().filter(|line| !is_of_a_session(line)).filter_map(message);
    messages.next().map(|(_, said)| said.trim().to_string())
}

/// Sessions that are refused or ended say so whatever the cause.
fn is_of_a_session(line: &str) -> bool {
    ["FATAL:  the database system is", "FATAL:  terminating"].iter().any(|words| line.contains(words))
}

fn last_run(tail: &str) -> &str {
    BEGINS.iter().filter_map(|words| tail.rfind(words)).max().map_or(tail, |at| &tail[at..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2026-12-22 17:04:28 UTC [7] LOG:  starting PostgreSQL 15.18 (Debian)\n\
        2026-12-22 17:04:29 UTC [9] PANIC:  could not write to file \"pg_wal/xlogtemp.9\": No space left on device\n\
        2026-12-22 17:04:29 UTC [7] LOG:  database system is shut down\n";

    #[test]
    fn a_panic_is_told_until_the_next_start() {
        let why = "the server exited: could not write to file \"pg_wal/xlogtemp.9\": No space left on device";
        assert_eq!(panic_in(LOG).as_deref(), Some(why));
        assert_eq!(panic_in(&format!("{LOG}x [8] LOG:  starting PostgreSQL 15.18\n")), None);
    }

    #[test]
    fn recovery_has_failed_only_if_the_startup_process_ended_with_an_error() {
        let log = |how: &str| {
            format!(
                "[9] PANIC:  WAL contains references to invalid pages\n[12] FATAL:  the database system is starting up\n\
                 [7] LOG:  startup process (PID 9) {how}\n"
            )
        };
        let said = recovery_failure_in(&log("was terminated by signal 6: Aborted"));
        assert_eq!(said.as_deref(), Some("WAL contains references to invalid pages"));
        assert_eq!(recovery_failure_in(&log("was terminated by signal 9: Killed")), None);
        assert_eq!(recovery_failure_in(LOG), None);
    }

    #[test]
    fn only_the_end_of_a_log_is_read() {
        let log = std::env::temp_dir().join(format!("tanist-tail-{}", std::process::id()));
        std::fs::write(&log, "x".repeat(20_000) + "end").unwrap();
        let read = tail(&log);
        std::fs::remove_file(&log).unwrap();
        assert!(read.len() == 8192 && read.ends_with("xend"), "{}", read.len());
        assert_eq!(tail(Path::new("/nowhere/at/all")), "");
    }
}
