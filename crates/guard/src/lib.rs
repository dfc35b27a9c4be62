//! The guard (`tanist run`): a small supervisor that fences PostgreSQL when the agent fails.
//!
//! The guard is the parent of the postmaster and of the agent, so either can restart without the other. It
//! restarts an agent that exits or stops responding. It kills all server processes when the agent does not
//! renew its deadline in time, and when the postmaster exits, because orphaned backends could still
//! acknowledge commits.
//!
//! ```text
//!   guard ──┬── postmaster (PDEATHSIG: dies with the guard; a cgroup of its own)
//!           ├── agent      (says when to start, signal, kill; arms the deadline)
//!           └── proxy      (where the host has one; started again when it dies)
//! ```
//!
//! The guard never decides whether the server should run. To stay responsive it uses no async runtime and no
//! TLS, has threads only for logs and virtual IPs, and touches few files: its lock and socket, /proc, the
//! server's cgroup and, to start the server, the log and a stale `postmaster.pid`.
//!
//! [`run`] takes a [`GuardConfig`] and is the main loop. The agent reaches it through a [`client::Client`],
//! with the messages of [`protocol`]. The loop drives one module for each child (`server`, `agent`, `proxy`)
//! and for [`vip`], [`fault`], `shutdown` and `reexec`. Those build on [`tree`], [`activity`], [`cgroup`],
//! [`unit`](mod@unit) and [`sys`], which wrap the operating system.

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

use activity::shutdown::ShutdownWatch;
use agent::AgentSupervisor;
use fault::FaultInjector;
use log::log_line;
use protocol::{GuardCommand, GuardEvent, GuardResponse, GuardStatus};
use proxy::ProxySupervisor;
use reexec::{InheritedState, ReexecCheck};
use server::ServerSupervisor;
use shutdown::{Drain, DrainStep};
use socket::GuardSocket;
use vip::{VipConfig, VipHandle};

pub use agent::{FIRST_REQUEST_TIMEOUT, SILENCE_TIMEOUT};
pub use error::GuardError;
pub use lock::LOCK_FILE;
pub use server::log_file::ServerLog;
pub use server::socket_link::SocketLink;

/// The longest sleep of the main loop.
const LOOP_INTERVAL: Duration = Duration::from_millis(100);
/// If a loop iteration takes longer than this, the guard itself has stalled and could not read the agent's
/// requests.
const STALL_THRESHOLD: Duration = Duration::from_millis(200);
/// Interval at which SIGKILL is repeated while server processes remain.
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct GuardConfig {
    /// The member's directory. Only one guard may use it at a time.
    pub dir: PathBuf,
    /// The Unix socket to which the agent connects.
    pub socket: PathBuf,
    /// The data directory, which identifies the server's processes.
    pub pgdata: PathBuf,
    /// Program and arguments of the agent.
    pub agent: Vec<String>,
    /// Program and arguments of the proxy; empty for none.
    pub proxy: Vec<String>,
    /// The command that checks a new binary before the guard executes it; empty to skip the check.
    pub upgrade_check: Vec<String>,
    /// Whether drills may inject faults on this host.
    pub allow_drills: bool,
    /// The virtual IPs that this host holds while it is the primary.
    pub virtual_ips: Option<VipConfig>,
    /// The systemd unit in which the server runs. Without one, the postmaster is the guard's child.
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
    last_iteration: Instant,
    deadline_ms: Option<u64>,
    fired: bool,
    /// When to repeat SIGKILL, if server processes have survived it.
    next_kill: Option<Instant>,
    /// The deadline has passed, but `DeadlineFired` has not been sent yet because some server processes might
    /// still be running.
    unreported: bool,
    /// SIGTERM was received, and the agent and PostgreSQL still run.
    draining: Option<Drain>,
    /// PostgreSQL was told to stop.
    ending: Option<ShutdownWatch>,
    /// The guard executes the new binary as soon as the agent has exited.
    reexec_due: bool,
    upgrade_check: ReexecCheck,
}

/// Whether this guard has re-executed itself for an upgrade, in which case its server may already be running.
#[must_use]
pub fn is_reexecuted() -> bool {
    InheritedState::from_environment().guard != 0
}

/// Runs the guard until a signal stops it.
pub fn run(config: GuardConfig) -> Result<(), GuardError> {
    let unusable =
        |path: &PathBuf, e: std::io::Error| GuardError::Unusable { path: path.clone(), why: e.to_string() };
    let _lock = lock::take(&config.dir)?;
    sys::harden();
    let signals = sys::take_signals().map_err(|e| unusable(&config.dir, e))?;
    let inherited = InheritedState::from_environment();
    if inherited.guard == 0 {
        config.virtual_ips.as_ref().map_or(Ok(()), VipConfig::check).map_err(GuardError::Address)?;
    }
    let addresses =
        VipHandle::start(config.virtual_ips, inherited.address_ms).map_err(|e| unusable(&config.dir, e))?;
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
        last_iteration: Instant::now(),
        deadline_ms: inherited.deadline_ms,
        fired: inherited.fired,
        next_kill: None,
        unreported: false,
        draining: None,
        ending: None,
        reexec_due: false,
        upgrade_check: ReexecCheck::new(config.upgrade_check),
    };
    if inherited.guard == 0 {
        // If the previous guard was killed, its server might still be running.
        let _ = guard.kill_server();
        // A stale PID file can look valid, because containers reuse PIDs. Remove it now, since a single-user
        // backend may run before the first server start.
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
    /// Runs one iteration, and returns true when shutdown is complete. The deadline is checked first, because
    /// nothing is more urgent after the whole host was paused.
    fn turn(&mut self) -> bool {
        self.enforce_deadline();
        self.retry_kill();
        self.reap();
        self.faults.turn(&mut self.agent, &self.server, &self.pgdata);
        self.supervise_children();
        self.drain();
        if self.finish_shutdown() {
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

    /// Sleeps until an event arrives or the deadline passes, but at most for `LOOP_INTERVAL`.
    fn sleep(&self) {
        let fds = std::iter::once(self.signals.as_fd()).chain(self.socket.fds()).chain(self.server.fd());
        let mut fds: Vec<PollFd<'_>> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let left = self.deadline_ms.map_or(u64::MAX, |at| at.saturating_sub(sys::boottime_ms()));
        let turn = Duration::from_millis(left).min(LOOP_INTERVAL);
        // An interrupted poll only starts the next iteration early.
        let _ = poll(&mut fds, PollTimeout::try_from(turn).unwrap_or(PollTimeout::ZERO));
    }

    /// Kills the server if the deadline has passed. SIGKILL is repeated until all server processes have
    /// exited, even if the agent sets a new deadline. The agent is notified only after they have exited.
    fn enforce_deadline(&mut self) {
        if self.deadline_ms.is_none_or(|at| sys::boottime_ms() < at) {
            return;
        }
        self.deadline_ms = None;
        if !self.server.is_gone() {
            (self.fired, self.unreported) = (true, true);
            let killed = self.kill_server();
            let how = if killed.is_ok() { "killed" } else { "being killed" };
            log_line!("the agent's deadline has passed: the server is {how}");
        }
    }

    /// Kills all server processes. Later iterations retry for any that remain, and serve the agent in
    /// between.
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
            Ok(()) => self.finish_kill(),
            Err(why) => {
                log_line!("{why}; repeating SIGKILL until all processes have exited");
                self.next_kill = Some(Instant::now() + KILL_RETRY_INTERVAL);
            }
        }
        killed
    }

    fn finish_kill(&mut self) {
        self.next_kill = None;
        if std::mem::take(&mut self.unreported) {
            self.socket.send_event(&GuardEvent::DeadlineFired);
        }
    }

    fn retry_kill(&mut self) {
        if self.next_kill.is_none_or(|at| Instant::now() < at) {
            return;
        }
        self.server.send_kill();
        if self.server.is_gone() {
            log_line!("all PostgreSQL processes have exited");
            self.finish_kill();
        } else {
            self.next_kill = Some(Instant::now() + KILL_RETRY_INTERVAL);
        }
    }

    fn reap(&mut self) {
        if let Some(pid) = self.server.ended_in_unit() {
            self.ended(Pid::from_raw(pid), "ended in its unit".to_string());
        }
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, 0)) if self.upgrade_check.record_exit(pid.as_raw()) => {
                    self.reexec_due = true
                }
                Ok(WaitStatus::Exited(pid, code)) => self.ended(pid, format!("exited with {code}")),
                Ok(WaitStatus::Signaled(pid, signal, _)) => self.ended(pid, format!("killed by {signal}")),
                Ok(WaitStatus::StillAlive) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    fn ended(&mut self, pid: Pid, how: String) {
        let pid = pid.as_raw();
        if self.server.record_exit(pid) {
            log_line!("the postmaster ({pid}) {how}");
            // Orphaned backends could still acknowledge commits.
            let _ = self.fence_server();
            self.socket.send_event(&GuardEvent::PostmasterEnded { pid, how });
        } else if self.agent.record_exit(pid) {
            log_line!("the agent ({pid}) {how}");
            self.socket.disconnect();
            // Without a postmaster, a server in the data directory is one that `pg_upgrade` started.
            let server = self.server.postmaster().map(|_| self.server.pids()).unwrap_or_default();
            let spared: Vec<i32> =
                server.into_iter().chain(self.proxy.pid()).chain(self.upgrade_check.pid()).collect();
            agent::kill_orphans(&spared, || self.reap());
        } else if self.proxy.record_exit(pid) {
            log_line!("the proxy ({pid}) {how}");
        } else if self.upgrade_check.record_exit(pid) {
            reexec::refuse(&format!("'tanist run --check' {how}"));
        }
    }

    fn supervise_children(&mut self) {
        if self.last_iteration.elapsed() > STALL_THRESHOLD {
            self.agent.extend_timeout();
        }
        self.last_iteration = Instant::now();
        if self.ending.is_some() {
            return;
        }
        if self.draining.is_some() {
            return self.agent.supervise();
        }
        if std::mem::take(&mut self.reexec_due) {
            self.reexec();
        }
        if !self.reexec_due {
            self.agent.supervise();
            self.proxy.supervise();
        }
    }

    /// Executes the new binary once the agent has exited and no kill of the server is pending.
    fn reexec(&mut self) {
        if self.agent.pid().is_some() || self.next_kill.is_some() {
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
        let Err(why) = inherited.exec(self.agent.program());
        reexec::refuse(&why);
    }

    fn take_signal(&mut self) {
        while let Ok(Some(info)) = self.signals.read_signal() {
            let signal = i32::try_from(info.ssi_signo).ok().and_then(|n| Signal::try_from(n).ok());
            match signal {
                None | Some(Signal::SIGCHLD) => {}
                Some(Signal::SIGUSR2) => self.reexec_due |= self.upgrade_check.begin(),
                Some(Signal::SIGHUP) => {
                    self.proxy.reload();
                    // In a container, this is a request to reload everything. Elsewhere it may be a logout, which
                    // must not start an upgrade.
                    if std::process::id() == 1 {
                        self.reexec_due |= self.upgrade_check.begin();
                    }
                }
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

    /// Stops the agent and the server, with a fast shutdown or, if `immediate` is set, an immediate one.
    fn end(&mut self, immediate: bool) {
        self.agent.kill();
        self.proxy.end();
        self.socket.disconnect();
        let _ = self.server.signal(if immediate { Signal::SIGQUIT } else { Signal::SIGINT });
        self.draining = None;
        self.ending.get_or_insert_with(|| ShutdownWatch::new(shutdown::STALL_LIMIT));
    }

    fn finish_shutdown(&mut self) -> bool {
        let Some(stop) = &mut self.ending else { return false };
        if self.agent.pid().is_some() || self.server.postmaster().is_some() {
            let pids = self.server.pids();
            // Other members rely on the deadline only while this server could acknowledge a commit. Once it
            // cannot, clear the deadline, which would only interrupt the shutdown checkpoint.
            if shutdown::is_closed(&self.pgdata, &pids) {
                self.deadline_ms = None;
            }
            let Some(why) = stop.stall(&self.pgdata) else { return false };
            log_line!("PostgreSQL shutdown has stalled: killing the server, because {why}");
        }
        // Kill any orphans, or the whole server if its shutdown has stalled.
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
            // The request may have been in transit while the server was killed.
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
                // The previous server is gone. Cancel any pending SIGKILL, which would hit the new one.
                self.finish_kill();
                return Ok(GuardResponse::Started(pid));
            }
            GuardCommand::Fault(request) => self.faults.schedule(request)?,
            GuardCommand::Drill { runs } => self.faults.record_drill_heartbeat(runs),
            GuardCommand::WaitFor(what) => {
                self.draining.iter_mut().for_each(|d| d.record_answer(what, Instant::now()))
            }
        }
        Ok(GuardResponse::Done)
    }
}
