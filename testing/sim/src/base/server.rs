//! A model of a PostgreSQL data directory and its processes, limited to what the protocol relies on.
//!
//! - The checkpointer's copy of `synchronous_standby_names` determines whether commits wait.
//! - Each walsender releases commits according to its own copy.
//! - A walreceiver keeps receiving and acknowledging while replay is paused.
//! - Written WAL survives a crash, and flushed WAL survives a power loss.
//! - Unacknowledged commits become visible after recovery.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cluster::report::{Progress, ServerState};
use cluster::{Lineage, MemberId, SyncRule, Term, Timeline};

use super::clock::Micros;
use super::network::HostIndex;
use super::staging::Staging;
use super::wal::Wal;

/// `synchronous_standby_names`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SyncStandbyNames {
    /// A name that matches no standby, so that every commit waits.
    #[default]
    Placeholder,
    /// A synchronous replication rule from the cluster state. A rule without standbys is the empty string.
    Set(SyncRule),
}

impl SyncStandbyNames {
    /// Whether the setting is empty, so that commits wait for no standby.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(self, SyncStandbyNames::Set(rule) if rule.is_leader_only())
    }

    /// The synchronous replication rule, if it lists at least one standby.
    #[must_use]
    pub fn rule(&self) -> Option<&SyncRule> {
        match self {
            SyncStandbyNames::Set(rule) if !rule.is_leader_only() => Some(rule),
            SyncStandbyNames::Set(_) | SyncStandbyNames::Placeholder => None,
        }
    }
}

/// A process of a server that may be stopped by a signal or killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    /// Accepts connections and forwards SIGHUP to its children.
    Postmaster,
    /// Every ordinary session.
    Backend,
    /// All walsenders.
    Walsender,
    Walreceiver,
    /// Replays WAL.
    Startup,
    /// Runs checkpoints and maintains `sync_standbys_defined`.
    Checkpointer,
}

/// A session that waits for its commit to be acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct CommitWaiter {
    /// The number of WAL records that must be flushed.
    pub count: usize,
    pub write: u32,
    pub client: usize,
    /// The proxy connection, or `None` for a direct client.
    pub conn: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct WalReceiver {
    pub stream: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Server {
    pub state: ServerState,
    pub wal: Wal,
    /// How many records are replayed.
    pub replayed: usize,
    /// System identifier; 0 for an empty directory.
    pub sysid: u64,
    /// Increases at every start and exit, so that events for earlier processes can be ignored.
    pub generation: u32,
    /// Whether `standby.signal` exists.
    pub signal_file: bool,
    /// `synchronous_standby_names` in the configuration file.
    pub names: SyncStandbyNames,
    /// `synchronous_standby_names` as new backends see it.
    pub names_live: SyncStandbyNames,
    /// Whether backends wait at all: the checkpointer's `sync_standbys_defined`.
    pub defined: bool,
    /// The upstream host and its term in the configuration file.
    pub upstream: Option<(HostIndex, Term)>,
    /// `upstream` as the startup process last read it.
    pub upstream_live: Option<(HostIndex, Term)>,
    /// The term whose replication credential is on disk.
    pub credential: Option<Term>,
    pub receiver: Option<WalReceiver>,
    pub replay_paused: bool,
    /// When a delayed standby will replay next, and up to which record.
    pub replay_due: Option<(Micros, usize)>,
    /// Processes that a signal has stopped.
    pub stopped: BTreeSet<Process>,
    /// The outgoing stream of each active replication slot.
    pub senders: BTreeMap<MemberId, u64>,
    /// Sessions that wait for standbys.
    pub waiting: VecDeque<CommitWaiter>,
    /// Sessions that wait for the local WAL flush.
    pub flushing: VecDeque<CommitWaiter>,
    /// The timeline in the control file, which `pg_rewind` reads.
    pub checkpointed: Timeline,
    pub shutting_down: bool,
    /// When WAL was last received.
    pub heard_at: Micros,
    /// Whether a WAL flush is in progress.
    pub syncing: bool,
    /// The generation number of the server run whose backends outlived their postmaster; 0 if there is none.
    pub orphans: u32,
    /// The postmaster has reloaded and is still signaling its children.
    pub signalling: bool,
    /// SIGHUP came while the postmaster was stopped.
    pub hup_pending: bool,
    /// The walreceiver is to be restarted when replay next runs out of WAL.
    pub restart_owed: bool,
    /// The timeline and term that the agent has prepared for the next promotion.
    pub reserved: Option<(Timeline, Term)>,
    /// The server was promoted manually, without an election.
    pub by_user: bool,
    pub backlog: Backlog,
    pub obstacles: BTreeSet<Obstacle>,
    /// The extensions whose library is not installed.
    pub missing_extensions: Vec<String>,
    pub defect: Option<Defect>,
    /// The server last exited because recovery failed.
    pub recovery_failed: bool,
    pub staging: Staging,
}

/// A property of the host that makes a working standby a poor primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// The server refuses logins, and so its promotion never completes.
    Logins,
    /// Its promotion fails for a reason that no probe shows.
    Promotion,
    /// The host's libraries sort text differently.
    Collation,
}

/// A condition that prevents a server from working as a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// A required directory is missing on the host, so recovery and `CheckClone` fail.
    Directory,
    /// The primary rejects the standby's replication connections.
    Login,
    /// A clone passes its preliminary check, but the base backup fails.
    Copy,
    /// Recovery fails until the standby is re-cloned.
    Damage,
    /// The primary no longer has the WAL that the standby needs.
    Gap,
    /// Replay is paused until the standby restarts with the primary's limits, such as `max_connections`.
    Limits,
    /// A rewind succeeds, but changes nothing.
    Rewind,
    /// The server does not start with an upgraded directory.
    Version,
}

impl Server {
    /// Whether the postmaster runs.
    #[must_use]
    pub fn runs(&self) -> bool {
        !matches!(self.state, ServerState::Down | ServerState::Empty)
    }

    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.state == ServerState::Primary
    }

    /// Whether `process` runs and is not stopped.
    #[must_use]
    pub fn works(&self, process: Process) -> bool {
        self.runs() && !self.stopped.contains(&process)
    }

    pub(crate) fn has_any(&self, obstacles: &[Obstacle]) -> bool {
        obstacles.iter().any(|obstacle| self.obstacles.contains(obstacle))
    }

    /// Creates a data directory with one record on timeline 1.
    pub fn initdb(&mut self, sysid: u64, id: u32) {
        let generation = self.generation + 1;
        *self =
            Server { state: ServerState::Down, sysid, generation, signal_file: true, ..Server::default() };
        self.wal.lineage = Lineage::initdb();
        self.checkpointed = self.wal.lineage.timeline;
        self.wal.append(id, None);
        self.wal.sync();
        self.replayed = self.wal.records.len();
    }

    /// Ends all processes and keeps the files. The caller must close the replication streams.
    pub fn vanish(&mut self) {
        if self.state != ServerState::Empty {
            self.state = ServerState::Down;
        }
        self.generation += 1;
        self.stopped.clear();
        self.obstacles.remove(&Obstacle::Limits);
        self.replay_paused = false;
        self.waiting.clear();
        self.flushing.clear();
        self.receiver = None;
        self.shutting_down = false;
        self.syncing = false;
        self.defined = true;
        (self.by_user, self.reserved) = (false, None);
        (self.signalling, self.hup_pending, self.restart_owed) = (false, false, false);
    }

    /// Discards unflushed WAL, as a power loss can. `kept` is the minimum number of records to keep.
    pub fn lose_unsynced(&mut self, kept: usize) {
        self.wal.truncate(self.wal.flushed.max(kept));
        self.replayed = self.replayed.min(self.wal.records.len());
    }

    /// Completes startup by replaying all local WAL and loading the settings.
    pub fn recover(&mut self) {
        if let Some(from) = self.wal.half_streamed.take() {
            // Recovery prefers the new timeline's incomplete segment, so it never reads the rest of the old
            // one.
            self.wal.truncate(from);
        }
        self.wal.sync();
        self.replayed = self.wal.records.len();
        self.names_live = self.names.clone();
        self.defined = !self.names.is_empty();
        self.upstream_live = self.upstream;
        self.state = ServerState::Standby;
    }

    /// Opens timeline `next` as primary.
    pub fn promote(&mut self, next: Timeline, id: u32) {
        self.wal.sync();
        self.replayed = self.wal.records.len();
        self.wal.switch(next);
        self.wal.append(id, None);
        self.wal.sync();
        self.state = ServerState::Primary;
        self.signal_file = false;
        self.upstream_live = None;
        self.receiver = None;
        self.replay_paused = false;
        self.replayed = self.wal.records.len();
    }

    /// Whether the server is still replaying a backlog of local WAL.
    pub(crate) fn replays(&self, now: Micros) -> bool {
        matches!(self.state, ServerState::Starting | ServerState::Standby) && now < self.backlog.replayed_at
    }

    /// The recovery progress that a probe reports.
    pub(crate) fn work(&self, now: Micros) -> Option<Progress> {
        let advances = self.replays(now) && self.receiver.is_none() && self.works(Process::Startup);
        advances.then(|| Progress { what: "recovery".into(), percent: None, detail: String::new() })
    }
}

/// The durations of slow work on a large database.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The replay time after each start, until the next checkpoint or restartpoint.
    pub redo: Micros,
    /// When the running server will have replayed its WAL.
    pub replayed_at: Micros,
    /// The additional duration of the next checkpoint.
    pub checkpoint: Micros,
    /// The additional duration of the next rewind, clone or `pg_upgrade`.
    pub copy: Micros,
}
