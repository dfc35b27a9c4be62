//! Faults on request, for drills: what the world does to a host, done by the
//! one process that always knows which pids are whose.
//!
//! Off unless the host's configuration allows drills. Each fault is bounded in
//! time, and begins a moment after it was asked for, so that the one who asked
//! hears that it will. One that is `watched` also ends when the drill that
//! wanted it has fallen silent: whoever was killed undoes nothing.

pub mod network;

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::agent::AgentSupervisor;
use crate::cgroup::throttle;
use crate::log::say;
use crate::protocol::{Fault, FaultRequest};
use crate::server::ServerSupervisor;

/// Longest that a fault may last.
const TIME_MS_MAX: u64 = 60_000;
/// A drill that was not heard of for so long is over, and so is what it had done.
const DRILL_SILENCE: Duration = Duration::from_secs(5);
/// Between the answer and the fault.
const NOTICE: Duration = Duration::from_millis(100);

pub(super) struct FaultInjector {
    allowed: bool,
    due: Option<(Instant, FaultRequest)>,
    held: Vec<ActiveFault>,
    /// When a running drill was last heard of.
    drill: Option<Instant>,
}

/// A fault that lasts.
struct ActiveFault {
    until: Instant,
    watched: bool,
    effect: FaultEffect,
}

enum FaultEffect {
    /// Who stands still: at most agent and postmaster.
    Frozen(i32),
    Cut,
    Slow(throttle::DiskThrottle),
}

impl FaultInjector {
    pub fn new(allowed: bool) -> Self {
        Self { allowed, due: None, held: Vec::new(), drill: None }
    }

    /// Takes note of one, or says why not.
    pub fn order(&mut self, request: FaultRequest) -> Result<(), String> {
        if !self.allowed {
            return Err("TAN0503: this host's configuration does not allow drills; \
                set allow_drills = true and restart 'tanist run'"
                .to_string());
        }
        if request.ms > TIME_MS_MAX {
            return Err(format!("fault duration {} ms exceeds the maximum of {TIME_MS_MAX} ms", request.ms));
        }
        if self.due.is_some() {
            return Err("another fault is already pending".to_string());
        }
        self.record_drill_heartbeat(true);
        self.due = Some((Instant::now() + NOTICE, request));
        Ok(())
    }

    /// A drill runs, or says that it is over.
    pub fn record_drill_heartbeat(&mut self, runs: bool) {
        self.drill = runs.then(Instant::now);
    }

    /// Begins what is due, ends what has lasted.
    pub fn turn(&mut self, agent: &mut AgentSupervisor, server: &ServerSupervisor, pgdata: &Path) {
        let now = Instant::now();
        let silent = self.drill.is_none_or(|at| at.elapsed() > DRILL_SILENCE);
        self.held.retain_mut(|held| {
            // A pid that is nobody's any more is not ours to wake.
            let known = |pid| agent.pid() == Some(pid) || server.postmaster() == Some(pid);
            if matches!(held.effect, FaultEffect::Frozen(pid) if !known(pid)) {
                return false;
            }
            let left = held.watched && silent;
            if left {
                say!("lost contact with the drill: ending its fault");
            }
            let over = left || now >= held.until;
            if over {
                held.end();
            }
            !over
        });
        if let Some((_, request)) = self.due.take_if(|(at, ..)| now >= *at) {
            say!("injecting fault {:?} for a drill ({} ms)", request.fault, request.ms);
            self.begin(request, agent, server, pgdata);
        }
    }

    /// Ends all of them: the guard goes.
    pub fn end(&mut self) {
        self.held.iter_mut().for_each(ActiveFault::end);
        self.held.clear();
    }

    fn begin(
        &mut self,
        request: FaultRequest,
        agent: &mut AgentSupervisor,
        server: &ServerSupervisor,
        pgdata: &Path,
    ) {
        let time = Duration::from_millis(request.ms);
        match request.fault {
            Fault::FreezeAgent => self.freeze(agent.pid(), &request),
            Fault::FreezePostmaster => self.freeze(server.postmaster(), &request),
            Fault::KillAgent => {
                agent.kill();
                agent.delay_restart(time);
            }
            Fault::KillPostmaster => {
                let _ = server.signal(Signal::SIGKILL);
            }
            Fault::KillNode => {
                agent.kill();
                server.send_kill();
                let _ = kill(Pid::this(), Signal::SIGKILL);
            }
            Fault::CutNetwork => {
                self.hold(&request, network::cut(request.ms, request.spared).map(|()| FaultEffect::Cut))
            }
            Fault::SlowDisk => {
                let slow = server.postmaster().ok_or("no postmaster is running".to_string());
                let slow = slow.and_then(|pid| throttle::slow(pgdata, pid, &server.pids()));
                self.hold(&request, slow.map(FaultEffect::Slow));
            }
        }
    }

    fn freeze(&mut self, pid: Option<i32>, request: &FaultRequest) {
        let Some(pid) = pid else { return };
        self.held.retain(|held| !matches!(held.effect, FaultEffect::Frozen(other) if other == pid));
        let frozen = kill(Pid::from_raw(pid), Signal::SIGSTOP).map(|()| FaultEffect::Frozen(pid));
        self.hold(request, frozen.map_err(|e| e.to_string()));
    }

    fn hold(&mut self, request: &FaultRequest, made: Result<FaultEffect, String>) {
        let until = Instant::now() + Duration::from_millis(request.ms);
        match made {
            Ok(effect) => self.held.push(ActiveFault { until, watched: request.watched, effect }),
            Err(why) => say!("could not inject fault {:?}: {why}", request.fault),
        }
    }
}

impl ActiveFault {
    fn end(&mut self) {
        match &mut self.effect {
            FaultEffect::Frozen(pid) => {
                let _ = kill(Pid::from_raw(*pid), Signal::SIGCONT);
            }
            FaultEffect::Cut => network::restore(),
            FaultEffect::Slow(slow) => slow.end(),
        }
    }
}
