//! Supervises the proxy: restarts it when it exits, and otherwise leaves it alone, so that its clients stay
//! connected across restarts of the agent and the server.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::log::log_line;
use crate::sys;

/// The initial and the maximum restart delay in a crash loop.
const RESTART_DELAY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// A proxy that ran for this long is not in a crash loop.
const STABLE_UPTIME: Duration = Duration::from_secs(10);

pub(super) struct ProxySupervisor {
    /// Program and arguments; empty if the host has no proxy.
    command: Vec<String>,
    child: Option<(i32, Instant)>,
    /// The earliest time of the next start, and the delay for the start after that.
    next_start: (Instant, Duration),
}

impl ProxySupervisor {
    /// `held` is the pid of a proxy that was started before the guard re-executed itself.
    pub fn new(command: Vec<String>, held: Option<i32>) -> Self {
        Self {
            command,
            child: held.map(|pid| (pid, Instant::now())),
            next_start: (Instant::now(), RESTART_DELAY.0),
        }
    }

    pub fn pid(&self) -> Option<i32> {
        self.child.map(|(pid, _)| pid)
    }

    /// Records that `pid` has exited. If it was the proxy, schedules a restart and returns true.
    pub fn record_exit(&mut self, pid: i32) -> bool {
        let Some((_, started_at)) = self.child.take_if(|(own, _)| *own == pid) else { return false };
        let wait = if started_at.elapsed() > STABLE_UPTIME { RESTART_DELAY.0 } else { self.next_start.1 };
        self.next_start = (Instant::now() + wait, (wait * 2).min(RESTART_DELAY.1));
        true
    }

    /// Starts the proxy if it is configured, not running, and due for a start.
    pub fn supervise(&mut self) {
        if self.command.is_empty() || self.child.is_some() || Instant::now() < self.next_start.0 {
            return;
        }
        match sys::spawn_proxy(&self.command) {
            Ok(pid) => self.child = Some((pid, Instant::now())),
            Err(why) => {
                log_line!("TAN0505: could not start the proxy: {why}");
                self.next_start = (Instant::now() + RESTART_DELAY.1, RESTART_DELAY.1);
            }
        }
    }

    /// Tells the proxy to close its ports and to exit when its clients have finished their transactions.
    pub fn end(&self) {
        self.signal(Signal::SIGTERM);
    }

    /// Tells the proxy to read its configuration again.
    pub fn reload(&self) {
        self.signal(Signal::SIGHUP);
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }
}
