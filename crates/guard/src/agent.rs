//! The agent, as the guard holds it: a child that is started again when it dies,
//! and killed when it falls silent, unless it is only waiting for a CPU.
//!
//! Knows nothing of what the agent does.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::log::say;
use crate::{sys, tree};

/// An agent that says nothing for so long is killed (A of C-28), unless it has asked for more time.
pub const SILENCE_TIMEOUT: Duration = Duration::from_millis(1000);
/// Longest that an agent may take to its first word: reading certificates, and
/// asking PostgreSQL's programs for their version, on a host that is very busy.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Extra time for a silent agent that is waiting for a CPU. A new one would need more CPU time to start.
const STARVATION_LIMIT: Duration = Duration::from_secs(60);
/// Waits before an agent that keeps dying is started again: the first, and the longest.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// An agent that lived so long is not in a crash loop and is started again at once.
const STEADY: Duration = Duration::from_secs(10);
/// Longest that programs which a dead agent was running are waited for.
const SWEEP_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct AgentSupervisor {
    command: Vec<String>,
    child: Option<AgentProcess>,
    /// Not before then, and how long the next wait will be.
    again: (Instant, Duration),
}

struct AgentProcess {
    pid: i32,
    born: Instant,
    heard: Option<Instant>,
    /// Not inherited by the next agent, which may be a version that never sets it.
    silence_timeout: Duration,
    /// When the current silence was first examined, and the agent's CPU time then.
    sample: Option<(Instant, Duration)>,
    starved_at: Option<Instant>,
    killed: bool,
}

impl AgentProcess {
    /// Whether it wants a CPU and gets little. A stopped or deadlocked agent wants none, and one in an
    /// endless loop gets plenty.
    fn is_starved(&mut self) -> bool {
        let used = tree::cpu_time(self.pid);
        let (since, used_before) = *self.sample.get_or_insert((Instant::now(), used));
        used.saturating_sub(used_before) <= since.elapsed() / 4 && tree::is_runnable(self.pid)
    }
}

impl AgentSupervisor {
    pub fn new(command: Vec<String>) -> Self {
        Self { command, child: None, again: (Instant::now(), AGAIN.0) }
    }

    /// What is started: also the next version of the guard.
    pub fn program(&self) -> &str {
        self.command.first().map_or("", String::as_str)
    }

    pub fn pid(&self) -> Option<i32> {
        self.child.as_ref().map(|c| c.pid)
    }

    /// Whether it runs and has contacted the guard.
    pub fn is_up(&self) -> bool {
        self.child.as_ref().is_some_and(|c| c.heard.is_some() && !c.killed)
    }

    /// It has said something.
    pub fn record_request(&mut self) {
        if let Some(child) = &mut self.child {
            (child.heard, child.sample) = (Some(Instant::now()), None);
        }
    }

    /// Never below `SILENCE_TIMEOUT`: the agent's requests are paced for that, whatever the timing.
    pub fn set_silence_timeout(&mut self, ms: Option<u64>) {
        if let Some(child) = &mut self.child {
            child.silence_timeout = Duration::from_millis(ms.unwrap_or(0)).max(SILENCE_TIMEOUT);
        }
    }

    /// The guard itself was held up, so what it has not heard means nothing.
    pub fn extend_timeout(&mut self) {
        if self.child.as_ref().is_some_and(|c| c.heard.is_some()) {
            self.record_request();
        }
    }

    pub fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            // It is reaped, and started again, on the next turn.
            let _ = kill(Pid::from_raw(child.pid), Signal::SIGKILL);
            child.killed = true;
        }
    }

    /// It is not started again for so long.
    pub fn delay_restart(&mut self, time: Duration) {
        self.again.0 = self.again.0.max(Instant::now() + time);
    }

    /// Whether `pid` was the agent, which has ended.
    pub fn is_over(&mut self, pid: i32) -> bool {
        let Some(child) = self.child.take_if(|c| c.pid == pid) else { return false };
        let steady = child.born.elapsed() > STEADY;
        let wait = if steady { Duration::ZERO } else { self.again.1 };
        let next = if steady { AGAIN.0 } else { (wait * 2).min(AGAIN.1) };
        self.again = (self.again.0.max(Instant::now() + wait), next);
        true
    }

    /// Kills one that is silent, starts one where there is none.
    pub fn keep(&mut self) {
        match &self.child {
            Some(child) => {
                let limit = if child.heard.is_some() { child.silence_timeout } else { FIRST_REQUEST_TIMEOUT };
                self.check_liveness(limit, child.heard.unwrap_or(child.born));
            }
            None if Instant::now() >= self.again.0 => self.start(),
            None => {}
        }
    }

    fn check_liveness(&mut self, limit: Duration, since: Instant) {
        let silent = since.elapsed();
        let Some(child) = self.child.as_mut().filter(|c| !c.killed && silent > limit / 2) else { return };
        if child.is_starved() {
            child.starved_at = Some(Instant::now());
        }
        // After it gets a CPU, it needs a moment to send its next request.
        let excused = child.starved_at.is_some_and(|at| at.elapsed() < SILENCE_TIMEOUT / 2);
        if silent > limit + if excused { STARVATION_LIMIT } else { Duration::ZERO } {
            say!("the agent has not responded for {limit:?}: killing it");
            self.kill();
        }
    }

    fn start(&mut self) {
        match sys::spawn_agent(&self.command) {
            Ok(pid) => {
                self.child = Some(AgentProcess {
                    pid,
                    born: Instant::now(),
                    heard: None,
                    silence_timeout: SILENCE_TIMEOUT,
                    sample: None,
                    starved_at: None,
                    killed: false,
                });
            }
            Err(why) => {
                say!("TAN0501: could not start the agent: {why}");
                self.again = (Instant::now() + AGAIN.1, AGAIN.1);
            }
        }
    }
}

/// Kills what a dead agent left running (a clone, a rewind): the next one would
/// begin the same in the same directory. They are ours now, as orphans go to
/// the guard; `spared` are the server's.
pub(super) fn sweep(spared: &[i32], mut reap: impl FnMut()) {
    let began = Instant::now();
    let mut said = false;
    loop {
        let left: Vec<i32> = tree::children().into_iter().filter(|p| !spared.contains(p)).collect();
        if left.is_empty() {
            return;
        }
        if began.elapsed() > SWEEP_LIMIT {
            say!("processes {left:?} of the previous agent are still running {SWEEP_LIMIT:?} after SIGKILL");
            return;
        }
        if !std::mem::replace(&mut said, true) {
            say!("killing orphaned processes {left:?} of the previous agent");
        }
        for pid in left {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(1));
        reap();
    }
}
