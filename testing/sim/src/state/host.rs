//! One host: a guard, an agent with its durable promises, a server, a disk, clocks.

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

/// The agent's process: the code that ships, and what its shell keeps.
#[derive(Debug)]
pub struct Agent {
    /// The thinking part.
    pub controller: Controller,
    /// Counts its processes; what belongs to an earlier one is void.
    pub life: u32,
    /// The process exists.
    pub runs: bool,
    /// A signal has stopped it.
    pub stopped: bool,
    /// What came in while it was stopped.
    pub inbox: VecDeque<ControllerEvent>,
    /// The action under way.
    pub running: Option<RunningAction>,
    /// When its loop last turned, by the host's clock.
    pub turned: Time,
    /// How long it meant to wait then.
    pub tick: Duration,
    /// When it last spoke.
    pub spoke: Time,
    /// When it last heard the leader.
    pub led: Time,
    /// When it last handed the guard a deadline.
    pub armed: Time,
    /// Since when a byte that it wrote is not on disk.
    pub writes_since: Option<Time>,
    /// It has told its loop that the disk hangs.
    pub stalled: bool,
    /// The newest deadline that it meant for the guard.
    pub until: Option<Time>,
    /// When it last looked at the leader's server.
    pub looked: Time,
    /// A read of the store is under way, or was a moment ago.
    pub reading: bool,
    /// Revision last handed to the controller.
    pub revision: u64,
    /// Only the newest timer of each kind counts.
    pub turn: u64,
    /// See `turn`.
    pub probe: u64,
}

impl Agent {
    /// Thinks anew, knowing `vows`. Each life has a number of its own, or others would take
    /// what it says for old news of an earlier one (the real agent's is drawn).
    pub(crate) fn begin_life(&mut self, name: &NodeId, kind: Kind, life: u32, vows: ElectionState) {
        self.life = life;
        self.controller = Controller::new(LocalState::new(name.clone(), u64::from(life), kind, vows));
    }
}

/// The guard's process (`tanist run`).
#[derive(Clone, Debug, Default)]
pub struct Guard {
    /// A signal has stopped it.
    pub stopped: bool,
    /// When it last heard the agent, by the host's clock.
    pub heard: Time,
    /// When it kills the server.
    pub deadline: Option<Time>,
    /// Only the newest timer counts.
    pub timer: u64,
}

/// What really happened on a host, for the invariants alone.
#[derive(Clone, Debug, Default)]
pub struct GhostState {
    /// The last record that it acknowledged to a leader: its place and its number.
    pub acked: Option<(usize, u32)>,
    /// The newest term that it reported to be recruited for.
    pub reported: Term,
    /// The terms in which its server was promoted.
    pub promoted: Vec<Term>,
    /// In which term its server last became primary, by whatever way.
    pub leads: Term,
    /// Since when it missed the leader and when it asked for a term, by its clock, the last times.
    pub asked: Vec<(Time, Time)>,
    /// When it last asked for a change of the rule.
    pub rule_asked: crate::base::clock::Micros,
    /// Until when its agent, whose loop ran late, must suspect nobody.
    pub late_until: Time,
}

/// What `agent::monitor::stamp` keeps in the host's memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamp {
    /// How far the WAL is trusted.
    pub trust: WalTrust,
    /// The directory was replaced since the last check.
    pub replaced: bool,
    /// The life of the agent that checked last.
    pub checked_by: u32,
}

/// A host.
#[derive(Debug)]
pub struct Host {
    /// Its name.
    pub name: NodeId,
    /// What it is.
    pub kind: Kind,
    /// Powered on.
    pub up: bool,
    /// Everything on it stands still (a virtual machine that is paused).
    pub paused: bool,
    /// Its clocks.
    pub clock: Clock,
    /// Its disk.
    pub disk: Disk,
    /// What its agent has on that disk.
    pub vows: ElectionState,
    /// Its agent.
    pub agent: Agent,
    /// Its guard.
    pub guard: Guard,
    /// Its server.
    pub server: Server,
    /// The copy that a restore puts in its place.
    pub snapshot: Option<Server>,
    /// What shows a restore.
    pub stamp: Stamp,
    /// For the invariants.
    pub ghost: GhostState,
}

impl Host {
    /// A host with nothing on its disk, its agent just started.
    #[must_use]
    pub fn new(name: NodeId, kind: Kind) -> Host {
        let vows = ElectionState::default();
        let facts = LocalState::new(name.clone(), 1, kind, vows.clone());
        let agent = Agent {
            controller: Controller::new(facts),
            life: 1,
            runs: true,
            stopped: false,
            inbox: VecDeque::new(),
            running: None,
            turned: Time::default(),
            tick: Duration::ZERO,
            spoke: Time::default(),
            led: Time::default(),
            armed: Time::default(),
            writes_since: None,
            stalled: false,
            until: None,
            looked: Time::default(),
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
            vows,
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
        a.begin_life(&self.name, self.kind, a.life + 1, self.vows.clone());
        a.running = None;
        a.inbox.clear();
        a.revision = 0;
        (a.runs, a.stopped, a.reading, a.until) = (true, false, false, None);
        (a.writes_since, a.stalled) = (None, false);
        (a.turned, a.spoke, a.led) = (now, Time::default(), Time::default());
        (a.armed, a.looked, a.tick) = (Time::default(), Time::default(), Duration::ZERO);
        self.guard.heard = now;
        self.ghost.late_until = Time::default();
    }

    /// Agent and guard are gone, with all that they knew and had in hand.
    pub fn lose_processes(&mut self) {
        self.agent.runs = false;
        self.agent.running = None;
        self.agent.inbox.clear();
        self.agent.life += 1;
        self.guard.deadline = None;
        self.guard.stopped = false;
    }

    /// One check of the WAL directory (`agent::monitor::stamp`).
    pub(crate) fn check_stamp(&mut self) -> ControllerEvent {
        let first = std::mem::replace(&mut self.stamp.checked_by, self.agent.life) != self.agent.life;
        let replaced = std::mem::take(&mut self.stamp.replaced);
        let own = self.agent.controller.view(Time::default(), 0).me.wal.trust();
        if replaced {
            self.stamp.trust = WalTrust::Restored;
        } else if !first && own == WalTrust::Verified {
            self.stamp.trust = own;
        }
        ControllerEvent::WalChecked((first || replaced).then_some(self.stamp.trust))
    }

    /// Whether its agent can act now.
    #[must_use]
    pub fn is_awake(&self) -> bool {
        self.up && !self.paused && self.agent.runs && !self.agent.stopped
    }

    /// Whether its guard can act now.
    #[must_use]
    pub fn guards(&self) -> bool {
        self.up && !self.paused && !self.guard.stopped
    }

    /// The answer to a recruiting term, as read now (C-1).
    #[must_use]
    pub fn position(&self, term: Term) -> RecruitReply {
        let wal = &self.server.wal;
        let state = &self.agent.controller.view(Time::default(), 0).state.elections;
        let owner = crate::base::mutation::position_owner(wal);
        let position =
            cluster::lineage::term_of(owner, state).map(|term| cluster::Position::new(term, wal.end()));
        let replay = if self.server.backlog.redo > 0 { cluster::Lsn::ZERO } else { wal.end() };
        RecruitReply { term, position, lineage: crate::base::mutation::position_lineage(wal), replay }
    }

    /// The next transaction id as far as replay has come.
    pub fn xid_replayed(&self) -> u64 {
        let wal = &self.server.wal;
        3 + wal.records.iter().take(self.server.replayed).filter(|r| r.begins().is_some()).count() as u64
    }
}
