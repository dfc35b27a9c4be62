//! The guard: the small process that may kill, and is nobody's client.
//!
//! `tanist run` is this loop. It is the parent of the postmaster and of the
//! agent, so either may be restarted without the other. It restarts an agent
//! that died or fell silent, and kills the server's whole tree when the
//! deadline that the agent armed passes unarmed (protocol decision 6, C-25),
//! and when the postmaster ends, as what it leaves may still acknowledge.
//! What would not die is struck again until nothing is left.
//!
//! ```text
//!   guard ──┬── postmaster (PDEATHSIG: dies with the guard; a cgroup of its own)
//!           ├── agent      (says when to start, signal, kill; arms the deadline)
//!           └── proxy      (where the host has one; started again when it dies)
//! ```
//! No async runtime, no threads but those for the logs and for a virtual address, no TLS; of files it touches its lock, its socket,
//! /proc, the server's cgroup and, at a start, what that needs: the log, a stale
//! `postmaster.pid`. Where drills are allowed it also does what `fault` says.
//! Never decides whether the server should run.
//!
//! [`run`] takes a [`GuardConfig`] and is the loop. The agent reaches it through a [`client::Client`], with the
//! messages of [`protocol`]. The loop drives one module for each child (`server`, `agent`, `proxy`) and for
//! [`vip`], [`fault`], `shutdown` and `reexec`. Those build on [`tree`], [`activity`], [`cgroup`], [`unit`](mod@unit)
//! and [`sys`], which wrap the operating system.

pub mod activity;
mod agent;
pub mod agent_deadline;
pub mod cgroup;
pub mod client;
mod error;
pub mod fault;
mod lock;
pub mod log;
mod notify;
pub mod protocol;
mod proxy;
mod reexec;
mod server;
mod shutdown;
mod socket;
pub mod sys;
pub mod tree;
pub mod unit;
pub mod vip;

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use agent::AgentSupervisor;
use fault::FaultInjector;
use log::say;
use protocol::{GuardCommand, GuardEvent, GuardResponse, GuardStatus};
use proxy::ProxySupervisor;
use reexec::{InheritedState, ReexecCheck};
use server::ServerSupervisor;
use shutdown::{Drain, DrainStep, ServerStop};
use socket::GuardSocket;
use vip::{VipConfig, VipHandle};

pub use agent::{FIRST_REQUEST_TIMEOUT, SILENCE_TIMEOUT};
pub use error::GuardError;
pub use lock::LOCK_FILE;
pub use server::log_file::ServerLog;
pub use server::socket_link::SocketLink;

/// The loop looks at everything at least this often.
const TURN: Duration = Duration::from_millis(100);
/// A turn that took longer held up the guard itself: it heard nobody meanwhile.
const HELD_UP: Duration = Duration::from_millis(200);
/// Between two blows at a server that would not die.
const AGAIN: Duration = Duration::from_millis(500);

/// What a guard guards.
#[derive(Clone, Debug)]
pub struct GuardConfig {
    /// The node's directory, of which there is one guard.
    pub dir: PathBuf,
    /// Where the agent reaches it.
    pub socket: PathBuf,
    /// The data directory, by which the server's processes are known.
    pub pgdata: PathBuf,
    /// Program and arguments of the agent.
    pub agent: Vec<String>,
    /// Program and arguments of the proxy; empty for none.
    pub proxy: Vec<String>,
    /// Program and arguments that tell whether the next version could run here; empty for none.
    pub trial: Vec<String>,
    /// Whether faults may be made here on request.
    pub allow_drills: bool,
    /// Addresses that this host has while its server leads.
    pub floating: Option<VipConfig>,
    /// The unit in which the server runs; without one it is our child.
    pub unit: Option<unit::Unit>,
    /// PostgreSQL's log, which the guard rotates and may forward.
    pub server_log: Option<ServerLog>,
    /// A link to PostgreSQL's socket, which exists from the server's start until the guard exits.
    pub socket_link: Option<SocketLink>,
}

struct Guard {
    socket: GuardSocket,
    signals: SignalFd,
    agent: AgentSupervisor,
    proxy: ProxySupervisor,
    server: ServerSupervisor,
    addresses: VipHandle,
    pgdata: PathBuf,
    socket_link: Option<SocketLink>,
    faults: FaultInjector,
    turned: Instant,
    deadline_ms: Option<u64>,
    fired: bool,
    /// Something of the server would not die yet: when it is struck next.
    dying: Option<Instant>,
    /// A deadline has fired and something of the server may still live.
    unreported: bool,
    /// SIGTERM was received, and the agent and PostgreSQL still run.
    draining: Option<Drain>,
    /// PostgreSQL was told to stop.
    ending: Option<ServerStop>,
    /// The agent ends, and then this becomes the next version.
    reexec_due: bool,
    trial: ReexecCheck,
}

/// Whether this process was already a guard before its last `exec`, so that a server may be running under it.
#[must_use]
pub fn is_reexecuted() -> bool {
    InheritedState::from_before().guard != 0
}

/// Guards until it is told to end by a signal.
///
/// # Errors
/// When another does, or its lock or socket can't be made.
pub fn run(config: GuardConfig) -> Result<(), GuardError> {
    let unusable =
        |path: &PathBuf, e: std::io::Error| GuardError::Unusable { path: path.clone(), why: e.to_string() };
    let _lock = lock::take(&config.dir)?;
    sys::harden();
    let signals = sys::take_signals().map_err(|e| unusable(&config.dir, e))?;
    let inherited = InheritedState::from_before();
    if inherited.guard == 0 {
        config.floating.as_ref().map_or(Ok(()), VipConfig::check).map_err(GuardError::Address)?;
    }
    let addresses =
        VipHandle::keep(config.floating, inherited.address_ms).map_err(|e| unusable(&config.dir, e))?;
    let socket = GuardSocket::listen(&config.socket).map_err(|e| unusable(&config.socket, e))?;
    let mut server = ServerSupervisor::new(&config.pgdata, &config.dir, config.unit);
    server.adopt(inherited.postmaster);
    let mut guard = Guard {
        socket,
        signals,
        agent: AgentSupervisor::new(config.agent),
        proxy: ProxySupervisor::new(config.proxy, inherited.proxy),
        server,
        addresses,
        pgdata: config.pgdata,
        socket_link: config.socket_link,
        faults: FaultInjector::new(config.allow_drills),
        turned: Instant::now(),
        deadline_ms: inherited.deadline_ms,
        fired: inherited.fired,
        dying: None,
        unreported: false,
        draining: None,
        ending: None,
        reexec_due: false,
        trial: ReexecCheck::new(config.trial),
    };
    if inherited.guard == 0 {
        // A server of a guard that was killed may have outlived it.
        let _ = guard.kill_server();
        // Pids repeat in a container, and a single-user backend may run before the first start.
        tree::remove_stale_pid_file(&guard.pgdata);
    } else if inherited.postmaster.is_some() {
        guard.socket_link.iter().for_each(SocketLink::create);
    }
    let log_thread = config.server_log.map(ServerLog::start);
    let mut notify = notify::SystemdNotifier::from_environment();
    while !guard.turn() {
        if let Some(notify) = &mut notify {
            notify.turn(guard.state());
        }
    }
    guard.faults.end();
    guard.addresses.end();
    guard.server.leave();
    guard.socket_link.iter().for_each(SocketLink::remove);
    if let Some(thread) = log_thread {
        thread.finish();
    }
    let _ = std::fs::remove_file(&config.socket);
    log::wait_until_written();
    Ok(())
}

impl Guard {
    /// One turn; true when everything has ended. The deadline comes first:
    /// after a pause of the whole host nothing is more urgent.
    fn turn(&mut self) -> bool {
        self.enforce_deadline();
        self.retry_kill();
        self.reap();
        self.faults.turn(&mut self.agent, &self.server, &self.pgdata);
        self.keep_agent();
        self.drain();
        if self.is_over() {
            return true;
        }
        self.sleep();
        self.take_signal();
        self.socket.accept(self.agent.pid());
        self.listen();
        false
    }

    fn state(&self) -> notify::ServiceState {
        match (self.agent.pid(), self.server.postmaster()) {
            _ if self.ending.is_some() => notify::ServiceState::Stopping,
            _ if self.draining.is_some() => notify::ServiceState::Draining,
            (Some(_), Some(_)) => notify::ServiceState::Running,
            (Some(_), None) => notify::ServiceState::NoServer,
            (None, _) => notify::ServiceState::NoAgent,
        }
    }

    /// Until something happens, the deadline, or the end of the turn.
    fn sleep(&self) {
        let fds = std::iter::once(self.signals.as_fd()).chain(self.socket.fds()).chain(self.server.fd());
        let mut fds: Vec<PollFd<'_>> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let left = self.deadline_ms.map_or(u64::MAX, |at| at.saturating_sub(sys::boottime_ms()));
        let turn = Duration::from_millis(left).min(TURN);
        // An interrupted sleep is a short one.
        let _ = poll(&mut fds, PollTimeout::try_from(turn).unwrap_or(PollTimeout::ZERO));
    }

    /// A deadline has done its work when nothing is left of the server, and not before:
    /// only then is it told, and until then the server is struck again and again,
    /// whatever the agent arms meanwhile.
    fn enforce_deadline(&mut self) {
        if self.deadline_ms.is_none_or(|at| sys::boottime_ms() < at) {
            return;
        }
        self.deadline_ms = None;
        if !self.server.is_gone() {
            (self.fired, self.unreported) = (true, true);
            let killed = self.kill_server();
            let how = if killed.is_ok() { "killed" } else { "being killed" };
            say!("the agent's deadline has passed: the server is {how}");
        }
    }

    /// Kills the server's tree. What would not die at once is struck again on later
    /// turns, with an ear for the agent between.
    fn kill_server(&mut self) -> Result<(), String> {
        self.addresses.leave();
        let killed = self.server.kill();
        self.record_kill(killed)
    }

    /// As `kill_server`, without waiting for the server's memory to be freed.
    fn fence_server(&mut self) -> Result<(), String> {
        self.addresses.leave();
        let fenced = self.server.fence();
        self.record_kill(fenced)
    }

    fn record_kill(&mut self, killed: Result<(), String>) -> Result<(), String> {
        match &killed {
            Ok(()) => self.is_killed(),
            Err(why) => {
                say!("{why}; repeating SIGKILL until all processes have exited");
                self.dying = Some(Instant::now() + AGAIN);
            }
        }
        killed
    }

    fn is_killed(&mut self) {
        self.dying = None;
        if std::mem::take(&mut self.unreported) {
            self.socket.send_event(&GuardEvent::DeadlineFired);
        }
    }

    fn retry_kill(&mut self) {
        if self.dying.is_none_or(|at| Instant::now() < at) {
            return;
        }
        self.server.send_kill();
        if self.server.is_gone() {
            say!("all PostgreSQL processes have exited");
            self.is_killed();
        } else {
            self.dying = Some(Instant::now() + AGAIN);
        }
    }

    fn reap(&mut self) {
        if let Some(pid) = self.server.ended_in_unit() {
            self.ended(Pid::from_raw(pid), "ended in its unit".to_string());
        }
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, 0)) if self.trial.is_over(pid.as_raw()) => self.reexec_due = true,
                Ok(WaitStatus::Exited(pid, code)) => self.ended(pid, format!("exited with {code}")),
                Ok(WaitStatus::Signaled(pid, signal, _)) => self.ended(pid, format!("killed by {signal}")),
                Ok(WaitStatus::StillAlive) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    fn ended(&mut self, pid: Pid, how: String) {
        let pid = pid.as_raw();
        if self.server.is_over(pid) {
            say!("the postmaster ({pid}) {how}");
            // What it left are orphans, which may still acknowledge (finding 3).
            let _ = self.fence_server();
            self.socket.send_event(&GuardEvent::PostmasterEnded { pid, how });
        } else if self.agent.is_over(pid) {
            say!("the agent ({pid}) {how}");
            self.socket.hang_up();
            let spared: Vec<i32> =
                self.server.pids().into_iter().chain(self.proxy.pid()).chain(self.trial.pid()).collect();
            agent::sweep(&spared, || self.reap());
        } else if self.proxy.is_over(pid) {
            say!("the proxy ({pid}) {how}");
        } else if self.trial.is_over(pid) {
            reexec::refuse(&format!("'tanist run --check' {how}"));
        }
    }

    fn keep_agent(&mut self) {
        if self.turned.elapsed() > HELD_UP {
            self.agent.extend_timeout();
        }
        self.turned = Instant::now();
        if self.ending.is_some() {
            return;
        }
        if self.draining.is_some() {
            return self.agent.keep();
        }
        if std::mem::take(&mut self.reexec_due) {
            self.reexec();
        }
        if !self.reexec_due {
            self.agent.keep();
            self.proxy.keep();
        }
    }

    /// Becomes the next version once nothing is under way that this one has to see to.
    fn reexec(&mut self) {
        if self.agent.pid().is_some() || self.dying.is_some() {
            self.agent.kill();
            self.reexec_due = true;
            return;
        }
        let inherited = InheritedState {
            guard: std::process::id(),
            postmaster: self.server.postmaster(),
            proxy: self.proxy.pid(),
            deadline_ms: self.deadline_ms,
            fired: self.fired,
            address_ms: self.addresses.until_ms(),
        };
        log::wait_until_written();
        let Err(why) = inherited.become_next(self.agent.program());
        reexec::refuse(&why);
    }

    fn take_signal(&mut self) {
        while let Ok(Some(info)) = self.signals.read_signal() {
            let signal = i32::try_from(info.ssi_signo).ok().and_then(|n| Signal::try_from(n).ok());
            match signal {
                None | Some(Signal::SIGCHLD) => {}
                Some(Signal::SIGUSR2) => self.reexec_due |= self.trial.begin(),
                // A container receives SIGHUP as a request to reload.
                Some(Signal::SIGHUP) if std::process::id() == 1 => self.reexec_due |= self.trial.begin(),
                Some(_) if self.draining.is_some() || self.ending.is_some() => self.end(true),
                Some(Signal::SIGTERM) => self.draining = Some(Drain::new(Instant::now())),
                Some(_) => self.end(false),
            }
        }
    }

    /// After SIGTERM: waits for the agent's switchover, then for the proxy's clients.
    fn drain(&mut self) {
        let Some(drain) = &mut self.draining else { return };
        let now = Instant::now();
        if drain.must_announce(now) {
            self.socket.send_event(&GuardEvent::Stopping);
        }
        match drain.next(now, self.agent.is_up(), self.proxy.pid().is_some()) {
            DrainStep::Wait => {}
            DrainStep::SignalProxy => self.proxy.end(),
            DrainStep::StopServer => self.end(false),
        }
    }

    /// Stops the agent and the server: a fast shutdown, or in a hurry an immediate one.
    fn end(&mut self, hurry: bool) {
        self.agent.kill();
        self.proxy.end();
        self.socket.hang_up();
        let _ = self.server.signal(if hurry { Signal::SIGQUIT } else { Signal::SIGINT });
        self.draining = None;
        self.ending.get_or_insert_with(ServerStop::new);
    }

    fn is_over(&mut self) -> bool {
        let Some(stop) = &mut self.ending else { return false };
        if self.agent.pid().is_some() || self.server.postmaster().is_some() {
            let pids = self.server.pids();
            // Other members rely on the deadline for as long as this server could acknowledge a
            // commit. After that it would only interrupt the shutdown checkpoint.
            if shutdown::is_closed(&self.pgdata, &pids) {
                self.deadline_ms = None;
            }
            if !stop.has_stalled(&self.pgdata) {
                return false;
            }
            say!("PostgreSQL shutdown has stalled: killing the server");
        }
        // What is left when the postmaster is gone, or would not go.
        let _ = self.kill_server();
        self.reap();
        true
    }

    fn listen(&mut self) {
        for request in self.socket.requests() {
            self.agent.record_request();
            let answer = request.ask.and_then(|command| self.handle_request(command));
            self.socket.answer(request.number, answer.unwrap_or_else(GuardResponse::Failed));
        }
    }

    fn handle_request(&mut self, command: GuardCommand) -> Result<GuardResponse, String> {
        match command {
            GuardCommand::Hello => {}
            GuardCommand::Arm { deadline_ms, silence_ms } => {
                self.deadline_ms = deadline_ms;
                self.agent.set_silence_timeout(silence_ms);
            }
            // A word that was on its way while the server was killed is for nobody.
            GuardCommand::Hold(lease) if self.server.running_postmaster() != Some(lease.postmaster) => {
                return Err("the postmaster is no longer running".to_string());
            }
            GuardCommand::Hold(lease) => self.addresses.hold(&lease)?,
            GuardCommand::Status => {
                return Ok(GuardResponse::Status(GuardStatus {
                    postmaster: self.server.running_postmaster(),
                    deadline_ms: self.deadline_ms,
                    fired: std::mem::take(&mut self.fired),
                }));
            }
            GuardCommand::Signal { signal } => {
                let signal = Signal::try_from(signal).map_err(|e| e.to_string())?;
                self.server.signal(signal)?;
            }
            GuardCommand::Kill => {
                let killed = self.kill_server();
                self.reap();
                killed?;
            }
            GuardCommand::Fence => self.fence_server()?,
            GuardCommand::Start(start) => {
                let pid = self.server.start(&start)?;
                self.socket_link.iter().for_each(SocketLink::create);
                // Nothing was left of the one before: this one is not to be struck.
                self.is_killed();
                return Ok(GuardResponse::Started(pid));
            }
            GuardCommand::Fault(request) => self.faults.order(request)?,
            GuardCommand::Drill { runs } => self.faults.record_drill_heartbeat(runs),
            GuardCommand::WaitFor(what) => {
                self.draining.iter_mut().for_each(|d| d.record_answer(what, Instant::now()))
            }
        }
        Ok(GuardResponse::Done)
    }
}
