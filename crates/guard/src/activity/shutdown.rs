//! Tells whether a fast shutdown of the server has stalled.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Activity, Worker, title};
use crate::tree;

/// The interval between searches for a process that blocks the shutdown.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Watches a fast shutdown, whose checkpoint grows with `shared_buffers`, as does the time that sessions take to exit.
#[derive(Debug)]
pub struct ShutdownWatch {
    checkpointer: Activity,
    limit: Duration,
    began: Instant,
    next_search: Instant,
    /// The processes of the first search that have not exited. Later ones only refuse new connections.
    remaining: Option<BTreeSet<i32>>,
    /// The PID and title of each process in the last search. A title includes the awaited LSN.
    titles: Vec<(i32, String)>,
}

impl ShutdownWatch {
    /// Begins to watch a shutdown that may go without progress for `limit`.
    pub fn new(limit: Duration) -> Self {
        Self {
            titles: Vec::new(),
            began: Instant::now(),
            next_search: Instant::now() + SEARCH_INTERVAL / 2,
            remaining: None,
            checkpointer: Activity::of(Worker::Checkpointer),
            limit,
        }
    }

    /// Why the shutdown of the server in `pgdata` has stalled, if it has.
    ///
    /// A background worker with its own handler for SIGTERM, such as pg_cron's launcher, keeps waiting for a
    /// synchronous standby. The shutdown checkpoint then never begins, although an earlier, spread checkpoint
    /// can keep the checkpointer busy for most of `checkpoint_timeout`.
    pub fn stall(&mut self, pgdata: &Path) -> Option<String> {
        let is_idle = self.checkpointer.idle_time(pgdata) >= self.limit;
        if is_idle || Instant::now() >= self.next_search {
            self.next_search = Instant::now() + SEARCH_INTERVAL;
            let pids: BTreeSet<i32> = tree::pids(pgdata).into_iter().collect();
            let remaining = self.remaining.get_or_insert_with(|| pids.clone());
            let has_shrunk = !remaining.is_subset(&pids);
            remaining.retain(|pid| pids.contains(pid));
            let titles = pids.into_iter().filter_map(|pid| Some((pid, title(pid)?))).collect();
            let before = std::mem::replace(&mut self.titles, titles);
            let mut unchanged = self.titles.iter().filter(|process| before.contains(process));
            if self.began.elapsed() >= self.limit
                && let Some(name) = unchanged.find_map(|(_, title)| commit_waiter(title))
            {
                return Some(format!("'{name}' is waiting for a synchronous standby"));
            }
            if has_shrunk {
                self.checkpointer.note_progress();
                return None;
            }
        }
        is_idle.then(|| "no process exits, and the checkpointer makes no progress".to_string())
    }
}

/// The name in a process title such as "postgres: pg_cron launcher waiting for 0/A2DDC88".
fn commit_waiter(title: &str) -> Option<&str> {
    let (name, awaited) = title.strip_prefix("postgres: ")?.rsplit_once(" waiting for ")?;
    awaited.contains('/').then_some(name.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_for_an_lsn_is_a_wait_for_a_standby() {
        assert_eq!(
            commit_waiter("postgres: pg_cron launcher  waiting for 0/A2DDC88 "),
            Some("pg_cron launcher")
        );
        assert_eq!(commit_waiter("postgres: startup waiting for 000000020000000A0000001F "), None);
    }
}
