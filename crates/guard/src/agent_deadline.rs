//! The agent keeps the guard's deadline, too.
//!
//! A guard that is stopped (SIGSTOP, a debugger, a page that a hung disk does not
//! give back) kills nobody at the deadline, and in async nothing but that deadline
//! fences a leader that is cut off. Its agent, which may run on, kills then.

use std::path::Path;
use std::time::Duration;

use crate::client::Client;
use crate::{sys, tree};

/// Between two looks while the deadline is past: the guard may come to a stand later.
const LOOK: Duration = Duration::from_millis(250);

/// Kills the server in `pgdata` whenever the deadline passes while `guard` owes an
/// answer. For the agent, as a thread of its own: it never returns as long as the
/// process lives.
pub fn keep(guard: &Client, pgdata: &Path) {
    loop {
        guard.alarm.wait();
        if is_due(guard, pgdata) {
            tracing::error!(
                "the guard is stalled and its deadline has passed; the agent is killing PostgreSQL"
            );
            let gone = tree::kill_all(pgdata);
            tracing::info!(gone, "the server was killed");
        }
        std::thread::sleep(LOOK);
    }
}

/// Whether the agent has to kill what runs in `pgdata`. Where nothing runs any more there
/// is nothing to end: a guard that has just killed the server, say, may owe the answer yet.
#[must_use]
pub fn is_due(guard: &Client, pgdata: &Path) -> bool {
    guard.deadline_ms().is_some_and(|at| at <= sys::boottime_ms())
        && guard.is_waited_for()
        && tree::is_alive(pgdata)
}
