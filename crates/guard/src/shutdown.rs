//! The stages of an orderly stop, and what each one waits for.
//!
//! ```text
//!   SIGTERM ─▶ switchover (primary only) ─▶ proxy drains ─▶ PostgreSQL's fast shutdown
//!   SIGINT, SIGQUIT ─────────────────────────────────────▶ PostgreSQL's fast shutdown
//! ```
//! The agent runs during the first two stages and says what is worth waiting for. The guard
//! knows nothing about roles, and does not wait for an agent that does not answer.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::activity;
use crate::protocol::ShutdownWait;

/// How long the agent's last answer is valid, and how long its first answer may take.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// The agent is told about the stop again this often, because it may have been restarted.
const REPEAT: Duration = Duration::from_millis(500);
/// How long to wait for the proxy to exit. It closes its remaining clients after 30 s, so a proxy that takes
/// longer is hung.
const DRAIN_LIMIT: Duration = Duration::from_secs(35);
/// PostgreSQL is killed when its shutdown has made no progress for this long.
pub(super) const STALL_LIMIT: Duration = Duration::from_secs(10);

/// The stages before PostgreSQL is stopped: switchover and drain.
pub(super) struct Drain {
    began: Instant,
    announced: Option<Instant>,
    answer: Option<(ShutdownWait, Instant)>,
    proxy_signalled: Option<Instant>,
}

/// What the guard does next during a `Drain`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DrainStep {
    Wait,
    SignalProxy,
    StopServer,
}

impl Drain {
    pub fn new(now: Instant) -> Self {
        Self { began: now, announced: None, answer: None, proxy_signalled: None }
    }

    /// Whether the agent should be told about the stop now.
    pub fn must_announce(&mut self, now: Instant) -> bool {
        let due = self.announced.is_none_or(|at| now - at >= REPEAT);
        if due {
            self.announced = Some(now);
        }
        due
    }

    pub fn record_answer(&mut self, answer: ShutdownWait, now: Instant) {
        self.answer = Some((answer, now));
    }

    /// The next step of the shutdown. `agent_is_up` means that an agent is running and has contacted the
    /// guard.
    pub fn next(&mut self, now: Instant, agent_is_up: bool, proxy_runs: bool) -> DrainStep {
        let wait_for = match self.answer {
            Some((answer, at)) if now - at < ANSWER_LIMIT => answer,
            None if agent_is_up && now - self.began < ANSWER_LIMIT => return DrainStep::Wait,
            Some(_) | None => ShutdownWait::Clients,
        };
        match (wait_for, self.proxy_signalled) {
            (ShutdownWait::Switchover, _) => DrainStep::Wait,
            (ShutdownWait::Clients, None) if proxy_runs => {
                self.proxy_signalled = Some(now);
                DrainStep::SignalProxy
            }
            (ShutdownWait::Clients, Some(at)) if proxy_runs && now - at < DRAIN_LIMIT => DrainStep::Wait,
            (ShutdownWait::Clients | ShutdownWait::Nothing, _) => DrainStep::StopServer,
        }
    }
}

/// Whether the server can no longer answer a query or acknowledge a commit: the postmaster has
/// begun its shutdown, which is irreversible, and no client backend or WAL receiver is left.
pub(super) fn is_closed(pgdata: &Path, pids: &[i32]) -> bool {
    // The eighth line is the postmaster's status (LOCK_FILE_LINE_PM_STATUS in pidfile.h).
    let pid_file = std::fs::read_to_string(pgdata.join("postmaster.pid")).unwrap_or_default();
    let stopping = pid_file.lines().nth(7).is_some_and(|status| status.trim() == "stopping");
    let postmaster = pid_file.lines().next().and_then(|pid| pid.parse::<i32>().ok());
    let harmless = |pid: &i32| Some(*pid) == postmaster || title(*pid).is_some_and(|t| !may_acknowledge(&t));
    stopping && postmaster.is_some_and(|pid| pids.contains(&pid)) && pids.iter().all(harmless)
}

/// Whether this is the title of a WAL receiver or a client backend. A backend's title is `USER DATABASE
/// HOST(PORT) ACTIVITY`, or has `[local]` as its host.
fn may_acknowledge(title: &str) -> bool {
    let has_client = title.split(' ').any(|word| word == "[local]" || word.ends_with(')'));
    title.starts_with("walreceiver") || (has_client && !title.starts_with("walsender "))
}

/// The process title without `postgres: ` and the cluster name.
fn title(pid: i32) -> Option<String> {
    Some(activity::title(pid)?.rsplit(": ").next()?.trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock() -> impl Fn(u64) -> Instant {
        let start = Instant::now();
        move |seconds| start + Duration::from_secs(seconds)
    }

    #[test]
    fn shutdown_drains_the_proxy_after_the_switchover_however_long_that_takes() {
        let at = clock();
        let mut drain = Drain::new(at(0));
        assert_eq!(drain.next(at(0), true, true), DrainStep::Wait);
        for second in 0..1000 {
            drain.record_answer(ShutdownWait::Switchover, at(second));
            assert_eq!(drain.next(at(second), true, true), DrainStep::Wait);
        }
        drain.record_answer(ShutdownWait::Clients, at(1000));
        assert_eq!(drain.next(at(1000), true, true), DrainStep::SignalProxy);
        assert_eq!(drain.next(at(1020), true, true), DrainStep::Wait);
        assert_eq!(drain.next(at(1021), true, false), DrainStep::StopServer);
        assert_eq!(drain.next(at(1040), true, true), DrainStep::StopServer, "the proxy hangs");
    }

    #[test]
    fn shutdown_does_not_wait_if_the_agent_is_silent_or_the_cluster_has_no_primary() {
        let at = clock();
        assert_eq!(Drain::new(at(0)).next(at(0), false, false), DrainStep::StopServer);
        let mut drain = Drain::new(at(0));
        assert_eq!(drain.next(at(4), true, false), DrainStep::StopServer);
        drain.record_answer(ShutdownWait::Switchover, at(4));
        assert_eq!(drain.next(at(8), true, true), DrainStep::SignalProxy);
        drain.record_answer(ShutdownWait::Nothing, at(9));
        assert_eq!(drain.next(at(9), true, true), DrainStep::StopServer);
    }

    #[test]
    fn only_client_backends_and_wal_receivers_can_acknowledge_commits() {
        for title in ["app shop 10.0.0.4(51234) COMMIT", "archiver shop [local] idle", "walreceiver"] {
            assert!(may_acknowledge(title), "{title}");
        }
        for title in ["checkpointer", "archiver last was 0001", "walsender r 10.0.0.2(4) streaming 0/3"] {
            assert!(!may_acknowledge(title), "{title}");
        }
    }
}
