//! What an agent tells every other agent, ten times a second and on change.
//!
//! One message serves as heartbeat, vote and probe result. It holds facts about
//! its sender only; orders travel as agreed state. The durable part is sent
//! only after it is on disk: persist, then speak.

mod checks;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::fleet::observation::FleetObservation;
use crate::protocol::election_state::ElectionState;
use crate::protocol::lineage::Lineage;
use crate::standby_cluster::SourceProbe;
use crate::state::LEVEL;
use crate::types::{Lsn, MemberId, NodeId, Position, StoreId, Term};

pub use checks::{Checkup, ReportedProblem, VolumeCondition, VolumeContents, VolumeFault};

/// In `ServerReport::pending_restart`, before the name of a slot that the server has no copy of yet.
pub const UNCOPIED_SLOT: &str = "logical slot";

/// One agent's account of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Who speaks.
    pub member: MemberId,
    /// Random number of this agent process.
    pub boot: u64,
    /// How long this agent process has run, in milliseconds: of those it never
    /// heard it can say no more than that.
    pub up_ms: u64,
    /// Counts this process's reports, so an overtaken one can be dropped.
    pub seq: u64,
    /// Newest term and revision of the agreed state that the sender has seen.
    pub term_seen: Term,
    /// See `term_seen`.
    pub revision_seen: u64,
    /// For each other node: milliseconds since the sender last heard it.
    pub hears: BTreeMap<NodeId, u64>,
    /// The sender misses the leader of this term (C-23), for so many milliseconds.
    pub misses: Option<Suspicion>,
    /// The sender follows a leader, whose PostgreSQL has shown no sign of life (WAL, an
    /// answer on its port) for so many milliseconds. It is looked at only once it has been
    /// silent for longer than an idle stream is.
    pub leader_server_silent_ms: Option<u64>,
    /// The sender's durable promises.
    pub vows: ElectionState,
    /// Answer to the current term's recruiting, once the ack path is cut.
    pub recruited: Option<RecruitReply>,
    /// Whether the sender's WAL is known to hold every commit that it has acknowledged.
    #[serde(default, skip_serializing_if = "WalTrust::is_verified")]
    pub wal: WalTrust,
    /// The sender leads, and asks for read grants (C-19).
    pub asks: Option<GrantRound>,
    /// The newest round of read grants that the sender granted to the leader.
    pub grant: Option<Grant>,
    /// The sender's server; `None` on a witness.
    pub server: Option<ServerReport>,
    /// In a standby cluster, the sender's last look at the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceProbe>,
    /// What only a leader knows.
    pub leading: Option<LeaderReport>,
    /// Long work under way, for people to see.
    pub progress: Option<Progress>,
    /// The sender has just resigned because no standby reached its PostgreSQL: it is to be
    /// elected only if nobody else can be.
    pub yields: bool,
    /// Why the sender killed its own server before it resigned the current term, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed_because: Option<String>,
    /// The sender must rebuild its directory or restart its server, and wants out of the commit
    /// rule first (C-10).
    pub wants_out: bool,
    /// What the sender's build understands (`state::LEVEL`).
    pub level: u32,
    /// The sender's version of Tanist, for people.
    pub build: String,
    /// The store that the sender's state comes from.
    pub store: StoreId,
    /// What an observer sees of instances of RDS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rds: Option<Box<FleetObservation>>,
    /// The sender has a CPU limit, so the kernel can stall it as a whole, whatever the priority of its agent.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub cpu_limited: bool,
    /// The sender's volumes that fail or are nearly full.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeFault>,
    /// The result of the sender's last periodic checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkup: Option<Box<Checkup>>,
}

impl Report {
    /// Whether a server, role or database setting lets sessions commit without waiting for a standby.
    #[must_use]
    pub fn has_weak_commits(&self) -> bool {
        self.checkup.iter().flat_map(|checkup| &checkup.problems).any(|found| found.code == "TAN0760")
    }

    /// The first word of an agent that knows nothing yet and hears nobody.
    #[must_use]
    pub fn first(member: MemberId) -> Self {
        Self {
            member,
            boot: 0,
            up_ms: 0,
            seq: 0,
            term_seen: Term(0),
            revision_seen: 0,
            hears: BTreeMap::new(),
            misses: None,
            leader_server_silent_ms: None,
            vows: ElectionState::default(),
            recruited: None,
            wal: WalTrust::Verified,
            asks: None,
            grant: None,
            server: None,
            source: None,
            leading: None,
            progress: None,
            yields: false,
            killed_because: None,
            wants_out: false,
            level: LEVEL,
            build: String::new(),
            store: StoreId::default(),
            rds: None,
            volumes: Vec::new(),
            checkup: None,
            cpu_limited: false,
        }
    }
}

/// "I miss the leader."
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// Of which term.
    pub term: Term,
    /// For how long it has been silent.
    pub silent_ms: u64,
}

/// A member's answer to a recruiting term: promise fsynced, ack path cut, and
/// only then the position was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecruitReply {
    /// The term that is promised.
    pub term: Term,
    /// Where the WAL ends; `None` if it can't be told, which blocks but never discovers.
    pub position: Option<Position>,
    /// The history that this position lies on.
    pub lineage: Lineage,
    /// How far the WAL has been replayed.
    pub replay: Lsn,
}

/// Whether a member's WAL may be an older copy of what it once had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WalTrust {
    /// It holds everything that the member has acknowledged.
    #[default]
    Verified,
    /// A restore can't be ruled out, as after a reboot.
    Unverified,
    /// Its files were replaced.
    Restored,
}

impl WalTrust {
    fn is_verified(&self) -> bool {
        *self == Self::Verified
    }
}

/// "May I say for `valid_ms` that nobody leads after me?", of a leader to everybody (C-19).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantRound {
    /// The term that it leads.
    pub term: Term,
    /// Counts the rounds of this agent process.
    pub round: u64,
    /// For how long, from before it asked, in milliseconds.
    pub valid_ms: u64,
}

/// "For so long I won't help to elect anybody else."
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// In which term.
    pub term: Term,
    /// The agent process that asked: a round of another says nothing to it.
    pub boot: u64,
    /// Its round.
    pub round: u64,
}

/// What PostgreSQL is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerState {
    /// There is no data directory that could be started.
    Empty,
    /// Not running.
    #[default]
    Down,
    /// Running, not yet taking connections.
    Starting,
    /// In recovery.
    Standby,
    /// Asked to promote, still in recovery.
    Promoting,
    /// Out of recovery.
    Primary,
}

/// The sender's server, as last probed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerReport {
    /// What it is doing.
    pub state: ServerState,
    /// System identifier; 0 while there is none.
    pub sysid: u64,
    /// As in `server_version_num`, 150018; 0 while unknown.
    pub version: u32,
    /// The history it is on.
    pub lineage: Lineage,
    /// End of the WAL it has: flushed when primary, received or replayed when standby.
    pub end: Lsn,
    /// How far it has replayed; equals `end` on a primary.
    pub replay: Lsn,
    /// Replay is paused, by an operator or because of `limits_too_low`.
    pub replay_paused: bool,
    /// PostgreSQL has paused replay because the primary has a higher limit, such as `max_connections`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub limits_too_low: bool,
    /// Milliseconds since the last replayed commit, 0 when caught up.
    pub replay_lag_ms: u64,
    /// A walreceiver streams, from this leader's term.
    pub streaming: Option<Term>,
    /// From whose server, where that can be told: the leader's, or another standby's.
    pub upstream: Option<NodeId>,
    /// Pid of the postmaster; 0 when down.
    pub postmaster_pid: u32,
    /// As in `server_version_num`, of the programs that the next start takes; 0 while unknown.
    pub installed: u32,
    /// Settings that wait for a restart (`pg_settings.pending_restart`).
    pub pending_restart: Vec<String>,
    /// Among them are limits that fall, and none that rise: the leader's restart has to come first.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub limit_falls: bool,
    /// The leader's logical slots (PostgreSQL 17 and newer) of which it has no copy that would
    /// outlast a promotion.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsynced_slots: Vec<String>,
    /// Why it can't be started or reached, in one sentence.
    pub trouble: Option<String>,
    /// It is slow because its own processes compete for the CPU. A timeout then proves no fault.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub overloaded: bool,
    /// No client can commit, and a server process is stuck in the kernel. This counts as a failed volume.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub stuck_in_kernel: bool,
    /// On a primary, why a test login or commit fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_failure: Option<Box<ReportedProblem>>,
    /// It is down and must not be tried or made anew before an operator has looked:
    /// the directory is another major version's, say.
    pub unfit: bool,
    /// Conditions of a running server that need an operator. Each begins with its error code and
    /// ends with its remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The recovery or shutdown that it is in, for as long as that advances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work: Option<Progress>,
    /// It is down because its recovery found the data or the WAL unusable.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub recovery_failed: bool,
}

impl ServerReport {
    /// Whether an operator has paused replay. A restart would end the pause.
    #[must_use]
    pub fn is_paused_by_operator(&self) -> bool {
        self.replay_paused && !self.limits_too_low
    }

    /// The name of a logical slot that would be lost if this server came to lead.
    #[must_use]
    pub fn lacking_slot(&self) -> Option<&str> {
        let uncopied = self.pending_restart.iter().find_map(|waits| waits.strip_prefix(UNCOPIED_SLOT));
        uncopied.map(str::trim).or(self.unsynced_slots.first().map(String::as_str))
    }

    /// It lacks these logical slots and no others. `synced`: PostgreSQL copies them, and no restart.
    pub fn set_lacking_slots(&mut self, names: impl Iterator<Item = String>, synced: bool) {
        self.pending_restart.retain(|waits| !waits.starts_with(UNCOPIED_SLOT));
        self.unsynced_slots.clear();
        if synced {
            self.unsynced_slots.extend(names);
        } else {
            self.pending_restart.extend(names.map(|name| alloc::format!("{UNCOPIED_SLOT} {name}")));
        }
    }
}

/// What only the sender's being leader lets it know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The term it leads.
    pub term: Term,
    /// Its barrier is proven and it takes writes.
    pub writable: bool,
    /// The rule in force on every walsender.
    pub rule_in_force: u64,
    /// A checkpoint has completed since promotion, so `pg_rewind` may read it.
    pub checkpointed: bool,
    /// End of flushed WAL.
    pub end: Lsn,
    /// The standbys that stream from it.
    pub standbys: Vec<StandbyProgress>,
    /// Backends that wait for a standby's acknowledgement.
    pub waiters: u32,
    /// It is about to shut down for a switchover, or has.
    pub handing_over: bool,
    /// All WAL before this position has been archived; `None` if archiving is off or it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<Lsn>,
    /// Present while the running server archives to the backup repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archiving: Option<Box<ArchiveReport>>,
}

/// The progress of WAL archiving on the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveReport {
    /// When this server last archived a file, in Unix milliseconds.
    pub last_ms: Option<u64>,
    /// Whether the last attempt failed.
    pub failing: bool,
    /// The size of the completed segments that wait to be archived.
    pub pending_bytes: u64,
    /// A new primary lacked unarchived segments before this position. A former primary may still have them.
    pub missing_before: Option<Lsn>,
}

impl LeaderReport {
    /// Whether this member streams from the leader's server and replied to it less than
    /// `limit_ms` milliseconds ago.
    #[must_use]
    pub fn hears(&self, member: &MemberId, limit_ms: u64) -> bool {
        let row = self.standbys.iter().find(|p| p.member == *member);
        row.is_some_and(|p| p.streaming && p.reply_age_ms < limit_ms)
    }
}

/// One row of `pg_stat_replication`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyProgress {
    /// Who streams.
    pub member: MemberId,
    /// `state = 'streaming'`, through the member's own slot.
    pub streaming: bool,
    /// `sent_lsn`.
    pub sent: Lsn,
    /// `write_lsn`.
    pub write: Lsn,
    /// `flush_lsn`: what it has acknowledged.
    pub flush: Lsn,
    /// `replay_lsn`.
    pub replay: Lsn,
    /// Milliseconds since its last reply.
    pub reply_age_ms: u64,
    /// `replay_lag` in milliseconds.
    pub replay_lag_ms: u64,
}

/// Long work, for people to see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// What is being done: clone, rewind, catch-up, shutdown.
    pub what: String,
    /// How far, in percent, where it can be told.
    pub percent: Option<u8>,
    /// In words.
    pub detail: String,
}

/// What a `Progress` is called while a standby is fed from the WAL archive.
pub const FROM_ARCHIVE: &str = "archive";
