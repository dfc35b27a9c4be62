//! Extracts the cause of a server failure from its log, and reports it until the server works again.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use cluster::report::{ServerReport, ServerState};
use os::sync::Mutex;

use crate::blocking::off_loop;
use crate::error::Error;
use crate::instance::Instance;

/// How many bytes at the end of the server log are searched.
const TAIL_BYTES: u64 = 8192;
/// Log messages that mark a server start. PostgreSQL 11 logs only the second.
const START_MESSAGES: [&str; 2] = ["starting PostgreSQL", "listening on Unix socket"];

#[derive(Debug, Default)]
struct LastFailure {
    server_error: Option<String>,
    rebuild_error: Option<String>,
    file_error: Option<String>,
    /// The server's last run ended because recovery found the data unusable.
    recovery_failed: bool,
}

impl LastFailure {
    fn describe(&self) -> Option<String> {
        match (&self.file_error, &self.server_error, &self.rebuild_error) {
            // The agent tries the old directory again between clones, and that must not hide why they fail.
            (None, Some(start), Some(rebuild)) => {
                Some(format!("{start}; the last rewind or clone also failed: {rebuild}"))
            }
            (Some(why), ..) | (None, Some(why), None) | (None, None, Some(why)) => Some(why.clone()),
            (None, None, None) => None,
        }
    }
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
        let is_error = |l: &&str| {
            ["FATAL", "PANIC", "could not bind", "Address already in use"].iter().any(|w| l.contains(w))
        };
        let mut lines: Vec<&str> =
            tail.lines().filter(is_error).filter(|line| !is_session_message(line)).collect();
        // Repeated start attempts log the same message, so drop the duplicates.
        lines.dedup_by_key(|line| line.rsplit(":  ").next());
        let said = lines[lines.len().saturating_sub(3)..].join("; ");
        if said.contains("Address already in use") {
            return Error::PortTaken { port: self.pg.port(), said };
        }
        let silent = "the server exited immediately without logging an error";
        Error::StartFailed(if said.is_empty() { silent.to_string() } else { said })
    }

    /// Records an action's file error, which probes report until the next action ends. On a full disk an
    /// action fails before the server starts, so the server log shows nothing.
    pub fn note_action(&self, failed: Option<&Error>) {
        let file_error = failed.filter(|why| matches!(why, Error::Os(os::Error::File { .. })));
        self.last.lock().file_error = file_error.map(Error::to_string);
    }

    /// Records the result of a rewind or clone. Probes report a failure until a later attempt succeeds.
    pub fn note_rebuild(&self, failed: Option<&Error>) {
        *self.last.lock() =
            LastFailure { rebuild_error: failed.map(Error::to_string), ..LastFailure::default() };
    }

    pub(crate) fn set_failure(&self, why: String) {
        self.last.lock().server_error = Some(why);
    }

    /// Searches the log for the reason why the server exited unexpectedly.
    pub(crate) async fn look_for_panic(&self) {
        let log = self.pg.site.log.clone();
        let Ok(tail) = off_loop(move || Ok(tail(&log))).await else { return };
        let recovery = recovery_failure_in(&tail).map(Error::StartFailed);
        let mut failure = self.last.lock();
        failure.recovery_failed = recovery.as_ref().is_some_and(Error::is_data_fault);
        // A recorded rewind or clone failure is more recent than the log.
        if failure.server_error.is_none() && failure.rebuild_error.is_none() {
            failure.server_error = panic_in(&tail).or(recovery.map(|why| why.to_string()));
        }
    }

    /// Adds the last failure to the report until the server works again. Otherwise most reports of a server
    /// in a crash loop would show no error.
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
            && let Some(why) = failure.describe()
        {
            server.trouble = Some(why);
        }
    }
}

/// The end of the log; empty if the log cannot be read.
fn tail(log: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(log)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
}

/// The last PANIC logged since the server last started. Other exit messages are ignored, because a requested
/// shutdown logs them too.
fn panic_in(tail: &str) -> Option<String> {
    let said = last_run(tail).lines().rev().find_map(|l| l.split_once("PANIC:"))?.1.trim();
    Some(format!("the server exited: {said}"))
}

/// The error with which the startup process exited in the last run; `None` if the process was killed.
fn recovery_failure_in(tail: &str) -> Option<String> {
    let (before, after) = last_run(tail).rsplit_once("startup process (PID ")?;
    let how = after.lines().next()?;
    if !how.contains("exit code 1") && !how.contains("signal 6") {
        return None;
    }
    let message = |line| ["PANIC:", "FATAL:"].iter().find_map(|level| str::split_once(line, level));
    let mut messages = before.lines().rev().filter(|line| !is_session_message(line)).filter_map(message);
    messages.next().map(|(_, said)| said.trim().to_string())
}

/// Whether the line only reports a rejected or terminated session, which says nothing about the cause.
fn is_session_message(line: &str) -> bool {
    ["FATAL:  the database system is", "FATAL:  terminating"].iter().any(|words| line.contains(words))
}

fn last_run(tail: &str) -> &str {
    START_MESSAGES.iter().filter_map(|words| tail.rfind(words)).max().map_or(tail, |at| &tail[at..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2026-12-22 17:04:28 UTC [7] LOG:  starting PostgreSQL 15.18 (Debian)\n\
        2026-12-22 17:04:29 UTC [9] PANIC:  could not write to file \"pg_wal/xlogtemp.9\": No space left on device\n\
        2026-12-22 17:04:29 UTC [7] LOG:  database system is shut down\n";

    #[test]
    fn panic_is_reported_until_the_next_start() {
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
