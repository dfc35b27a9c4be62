//! One simulated host: its guard, agent, persistent election state, server, disk and clocks.

use std::collections::VecDeque;
use std::time::Duration;

use cluster::command::Kind;
use cluster::report::{RecruitReply, ServerState, WalTrust};
use cluster::{ElectionState, NodeId, Term, Time};
use failover::LocalState;
use failover::{Controller, ControllerEvent};

use super::action::RunningAction;
use crate::base::clock::Clock;
use crate::base::disk::Disk;
use crate::base::server::Server;

/// An agent process: the real controller and the state of the modeled I/O layer.
#[derive(Debug)]
pub struct Agent {
    pub controller: Controller,
    /// Increases with each process, so that events for earlier ones can be ignored.
    pub generation: u32,
    /// The process exists.
    pub runs: bool,
    /// The process is frozen, as by SIGSTOP.
    pub stopped: bool,
    /// Events that arrived while the process was frozen.
    pub inbox: VecDeque<ControllerEvent>,
    pub running: Option<RunningAction>,
    /// When the main loop last ran, by the host's clock.
    pub loop_ran_at: Time,
    /// The sleep time that the main loop chose when it last ran.
    pub tick: Duration,
    /// When the agent last sent a report.
    pub report_sent_at: Time,
    /// When the primary's last report arrived.
    pub led: Time,
    /// When the agent last renewed the guard's deadline.
    pub armed: Time,
    /// When the pending disk check began.
    pub writes_since: Option<Time>,
    /// The controller has been notified of a stalled disk.
    pub stalled: bool,
    /// The latest deadline sent to the guard, whether confirmed or not.
    pub until: Option<Time>,
    /// When the agent last probed the primary's server.
    pub primary_probed_at: Time,
    /// A store read is in progress, or finished too recently to start another.
    pub reading: bool,
    /// The revision of the cluster state that was last delivered to the controller.
    pub revision: u64,
    /// The number of the current loop timer. Older timers are ignored.
    pub turn: u64,
    /// The number of the current probe timer.
    pub probe: u64,
}

impl Agent {
    /// Creates a new controller, with the generation as its boot ID. Without a new boot ID, peers would
    /// discard its reports as stale.
    pub(crate) fn begin_generation(
        &mut self,
        name: &NodeId,
        kind: Kind,
        generation: u32,
        promises: ElectionState,
    ) {
        self.generation = generation;
        self.controller =
            Controller::new(LocalState::new(name.clone(), u64::from(generation), kind, promises));
    }
}

/// The guard's process (`tanist run`).
#[derive(Clone, Debug, Default)]
pub struct Guard {
    /// The process is frozen, as by SIGSTOP.
    pub stopped: bool,
    /// When the agent last contacted the guard, by the host's clock.
    pub heard: Time,
    /// When the guard kills the server.
    pub deadline: Option<Time>,
    /// The number of the current timer. Older timers are ignored.
    pub timer: u64,
}

/// Facts about a host that are recorded only for the invariants.
#[derive(Clone, Debug, Default)]
pub struct GhostState {
    /// The index and ID of the last record that this standby acknowledged.
    pub acked: Option<(usize, u32)>,
    /// The newest term for which the agent reported its WAL position.
    pub reported: Term,
    /// The terms in which the agent promoted the server.
    pub promoted: Vec<Term>,
    /// The term in which the server last became a primary, even manually.
    pub leads: Term,
    /// For each recent `BeginTerm`, the local times at which the suspicion began and the request was sent.
    pub asked: Vec<(Time, Time)>,
    /// The position and ID of a commit after a manual promotion, until an operator gives it up.
    pub manual_commit: Option<(usize, u32)>,
    /// The agent must not suspect the primary before this time, because its own loop was delayed.
    pub late_until: Time,
}

/// The state with which `agent::monitor::stamp` detects a replaced data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamp {
    pub trust: WalTrust,
    /// The directory was replaced since the last check.
    pub replaced: bool,
    /// The generation of the agent process that last checked the data directory.
    pub checked_by: u32,
}

#[derive(Debug)]
pub struct Host {
    pub name: NodeId,
    pub kind: Kind,
    /// Powered on.
    pub up: bool,
    /// All processes are frozen, as in a paused virtual machine.
    pub paused: bool,
    pub clock: Clock,
    pub disk: Disk,
    /// The agent's election state on disk.
    pub promises: ElectionState,
    pub agent: Agent,
    pub guard: Guard,
    pub server: Server,
    /// The copy with which the `restore` fault replaces the server.
    pub snapshot: Option<Server>,
    pub stamp: Stamp,
    pub ghost: GhostState,
}

impl Host {
    /// A host with nothing on its disk, its agent just started.
    #[must_use]
    pub fn new(name: NodeId, kind: Kind) -> Host {
        let promises = ElectionState::default();
        let facts = LocalState::new(name.clone(), 1, kind, promises.clone());
        let agent = Agent {
            controller: Controller::new(facts),
            generation: 1,
            runs: true,
            stopped: false,
            inbox: VecDeque::new(),
            running: None,
            loop_ran_at: Time::default(),
            tick: Duration::ZERO,
            report_sent_at: Time::default(),
            led: Time::default(),
            armed: Time::default(),
            writes_since: None,
            stalled: false,
            until: None,
            primary_probed_at: Time::default(),
            reading: false,
            revision: 0,
            turn: 0,
            probe: 0,
        };
        Host {
            name,
            kind,
            up: true,
            paused: false,
            clock: Clock::default(),
            disk: Disk::default(),
            promises,
            agent,
            guard: Guard::default(),
            server: Server { state: ServerState::Empty, ..Server::default() },
            snapshot: None,
            stamp: Stamp::default(),
            ghost: GhostState::default(),
        }
    }

    /// A new agent process that knows only what is on disk.
    pub fn restart_agent(&mut self, now: Time) {
        let a = &mut self.agent;
        a.begin_generation(&self.name, self.kind, a.generation + 1, self.promises.clone());
        a.running = None;
        a.inbox.clear();
        a.revision = 0;
        (a.runs, a.stopped, a.reading, a.until) = (true, false, false, None);
        (a.writes_since, a.stalled) = (None, false);
        (a.loop_ran_at, a.report_sent_at, a.led) = (now, Time::default(), Time::default());
        (a.armed, a.primary_probed_at, a.tick) = (Time::default(), Time::default(), Duration::ZERO);
        self.guard.heard = now;
        self.ghost.late_until = Time::default();
    }

    /// Ends the agent and the guard, and discards their memory.
    pub fn lose_processes(&mut self) {
        self.agent.runs = false;
        self.agent.running = None;
        self.agent.inbox.clear();
        self.agent.generation += 1;
        self.guard.deadline = None;
        self.guard.stopped = false;
    }

    /// Simulates the agent's check for a WAL directory that was restored from a copy
    /// (`agent::monitor::stamp`).
    pub(crate) fn check_stamp(&mut self) -> ControllerEvent {
        let first =
            std::mem::replace(&mut self.stamp.checked_by, self.agent.generation) != self.agent.generation;
        let replaced = std::mem::take(&mut self.stamp.replaced);
        let own = self.agent.controller.view(Time::default(), 0).me.wal.trust();
        if replaced {
            self.stamp.trust = WalTrust::Restored;
        } else if !first && own == WalTrust::Verified {
            self.stamp.trust = own;
        }
        ControllerEvent::WalChecked((first || replaced).then_some(self.stamp.trust))
    }

    /// Whether the agent can run now.
    #[must_use]
    pub fn is_awake(&self) -> bool {
        self.up && !self.paused && self.agent.runs && !self.agent.stopped
    }

    /// Whether the guard can run now.
    #[must_use]
    pub fn guards(&self) -> bool {
        self.up && !self.paused && !self.guard.stopped
    }

    /// The WAL position that this host reports for the election of `term`.
    #[must_use]
    pub fn position(&self, term: Term) -> RecruitReply {
        let wal = &self.server.wal;
        let state = self.agent.controller.view(Time::default(), 0).state;
        let lineage = crate::base::mutation::position_lineage(wal);
        let position = state.position_of(&lineage, crate::base::mutation::position_owner(wal), wal.end());
        let replay = if self.server.backlog.redo > 0 { cluster::Lsn::ZERO } else { wal.end() };
        RecruitReply { term, position, lineage, replay }
    }

    /// The next transaction ID according to the replayed WAL.
    pub fn xid_replayed(&self) -> u64 {
        let wal = &self.server.wal;
        3 + wal.records.iter().take(self.server.replayed).filter(|r| r.begins().is_some()).count() as u64
    }
}
