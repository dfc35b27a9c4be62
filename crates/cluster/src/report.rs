//! The report that each agent sends to all others, periodically and on every change.
//!
//! One message serves as heartbeat, vote and probe result. It only describes its sender and never gives
//! orders. Promises appear in it only after they have been flushed to disk.

mod abbreviation;
mod checks;
mod damage;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::fleet::observation::FleetObservation;
use crate::protocol::election_state::ElectionState;
use crate::protocol::lineage::Lineage;
use crate::standby_cluster::{LinkSessions, SourceProbe};
use crate::state::LEVEL;
use crate::types::problem::in_report;
use crate::types::{
    CodedError, Lsn, MemberId, NodeId, Position, Problem, ProblemKey, StoreId, Term, Timeline,
};

pub use abbreviation::{Abbreviation, HistoryPrefix};
pub use checks::{
    Checkup, Examination, Outage, ReplayConflict, VolumeCondition, VolumeContents, VolumeFault,
};
pub use damage::{CopyCondition, Damage, DamageKind};

/// The prefix, in `ServerReport::pending_restart`, of a logical slot that has not been copied yet.
pub const UNCOPIED_SLOT: &str = "logical slot";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub member: MemberId,
    /// A random ID of the agent process.
    pub boot: u64,
    /// The agent's uptime. It cannot have observed another member's silence for longer than this.
    pub up_ms: u64,
    /// A sequence number within one `boot`, so that reordered reports can be dropped.
    pub seq: u64,
    /// The term of the newest cluster state that the sender has seen.
    pub term_seen: Term,
    pub revision_seen: u64,
    /// Milliseconds since the sender last received a report from each other member.
    pub hears: BTreeMap<NodeId, u64>,
    /// Set while the sender suspects that the primary has failed.
    #[serde(rename = "misses")]
    pub suspects: Option<Suspicion>,
    /// How long the primary's PostgreSQL has neither sent WAL to the sender nor answered on its port. The
    /// port is probed only when the WAL stream has been silent for longer than is normal for an idle one.
    pub leader_server_silent_ms: Option<u64>,
    /// The sender's persistent election state.
    #[serde(rename = "vows")]
    pub promises: ElectionState,
    /// The sender's answer for the current election, once it has stopped acknowledging WAL.
    pub recruited: Option<RecruitReply>,
    /// Whether the sender's WAL is known to hold every commit that it has acknowledged.
    #[serde(default, skip_serializing_if = "WalTrust::is_verified")]
    pub wal: WalTrust,
    /// The newest position that the sender knows a primary to have acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Position>,
    /// The primary's current request that standbys stay out of elections, so that it can issue read leases.
    #[serde(rename = "asks")]
    pub grant_request: Option<GrantRound>,
    /// The sender's promise to stay out of elections, in reply to the primary's newest `grant_request`.
    pub grant: Option<Grant>,
    /// The sender's server; `None` on a witness.
    pub server: Option<ServerReport>,
    /// In a standby cluster, the sender's last probe of the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceProbe>,
    /// Present only in the primary's report.
    pub leading: Option<LeaderReport>,
    /// A long-running action, for display.
    pub progress: Option<Progress>,
    /// The sender has just resigned because no standby could reach its PostgreSQL. It should be re-elected
    /// only if there is no other candidate.
    pub yields: bool,
    /// Why the sender killed its own server before stepping down as this term's primary, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed_because: Option<String>,
    /// The sender asks to leave the synchronous standbys, so that it can rebuild or restart its server.
    pub wants_out: bool,
    /// The highest compatibility level that the sender's build supports.
    pub level: u32,
    /// The sender's Tanist version, for display.
    pub build: String,
    /// The store that the sender's state comes from.
    pub store: StoreId,
    /// An observer's view of the RDS instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rds: Option<Box<FleetObservation>>,
    /// The sender runs under a CPU limit, so the kernel can throttle all of its processes, including the
    /// agent, regardless of priority.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub cpu_limited: bool,
    /// The sender's volumes that fail or are nearly full.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeFault>,
    /// The result of the sender's last periodic checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkup: Option<Box<Checkup>>,
    /// What other members may omit from the timeline histories in their reports to the sender.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_history: Option<HistoryPrefix>,
    /// Set only while the report is in transit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abbreviation: Option<Box<Abbreviation>>,
    /// This member's work for cluster-wide operations. Each `what` is an `OperationKind`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<Progress>,
    /// Present if this member is configured to send notifications.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notified: Option<Box<Notified>>,
    /// The sender's peer address at `revision_seen`, for members whose cluster state is older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Why the sender cannot write to the state store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_error: Option<String>,
    /// The outage that the sender sees, or has just seen end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Box<Outage>>,
    /// The virtual IPs in the sender's configuration, and whether its host has each at the moment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub virtual_ips: BTreeMap<String, bool>,
    /// The names in `ClusterState::routers` that do not report to the sender.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_routers: Vec<String>,
}

impl Report {
    /// Whether the member is fetching WAL for an election.
    #[must_use]
    pub fn is_fetching_wal(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.what == FAST_FORWARD)
    }

    /// The timeline histories in this report. Their order is part of the protocol between agents.
    pub fn histories_mut(&mut self) -> impl Iterator<Item = &mut Lineage> {
        let server = self.server.iter_mut().map(|server| &mut server.lineage);
        server
            .chain(self.recruited.iter_mut().map(|reply| &mut reply.lineage))
            .chain(&mut self.promises.resigned_lineage)
            .chain(self.source.iter_mut().flatten().map(|source| &mut source.lineage))
    }

    /// The extensions that would fail with the sender as the primary.
    #[must_use]
    pub fn missing_extensions(&self) -> &[String] {
        self.server.as_ref().map_or(&[], |server| &server.missing_extensions)
    }

    /// Whether a server, role or database setting lets sessions commit without waiting for a standby.
    #[must_use]
    pub fn has_weak_commits(&self) -> bool {
        self.checkup.iter().flat_map(|checkup| &checkup.problems).any(|found| found.code == "TAN0760")
    }

    /// Whether the server would fail to start, because a library in `shared_preload_libraries` is missing.
    #[must_use]
    pub fn lacks_preload_library(&self) -> bool {
        self.checkup.iter().flat_map(|checkup| &checkup.problems).any(|found| found.code == "TAN0756")
    }

    /// The report of an agent that has just started and has observed nothing.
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
            suspects: None,
            leader_server_silent_ms: None,
            promises: ElectionState::default(),
            recruited: None,
            wal: WalTrust::Verified,
            acknowledged: None,
            grant_request: None,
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
            known_history: None,
            jobs: Vec::new(),
            notified: None,
            address: None,
            store_error: None,
            outage: None,
            virtual_ips: BTreeMap::new(),
            silent_routers: Vec::new(),
            abbreviation: None,
        }
    }
}

/// A member's claim that the primary of `term` has been unreachable for `silent_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    pub term: Term,
    pub silent_ms: u64,
}

/// A member's answer for the election of `term`. The member has flushed its promise and stopped acknowledging
/// WAL before reading the position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecruitReply {
    pub term: Term,
    /// The end of the WAL. With `None`, the answer only proves that the member has stopped acknowledging.
    pub position: Option<Position>,
    /// The timeline history of `position`.
    pub lineage: Lineage,
    /// How far the WAL has been replayed.
    pub replay: Lsn,
}

/// Whether a member's WAL might have been replaced by an older copy, such as a disk snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WalTrust {
    /// The WAL holds everything that the member has acknowledged.
    #[default]
    Verified,
    /// A restore from a snapshot cannot be ruled out, as after a reboot.
    Unverified,
    /// The WAL files were replaced.
    Restored,
}

impl WalTrust {
    fn is_verified(&self) -> bool {
        *self == Self::Verified
    }
}

/// WAL that a member has stored but can no longer read. It may hold acknowledged commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalDamage {
    /// The end of the last record before the damage.
    pub at: Lsn,
    /// The WAL is known to have reached this position.
    pub reached: Lsn,
    /// The timeline of `reached`.
    pub timeline: Timeline,
}

/// The primary's request that standbys stay out of elections for a while, so that it can issue read leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantRound {
    pub term: Term,
    /// The sequence number of this request within the primary's agent process.
    pub round: u64,
    /// The lease duration, counted from a moment before this request was sent.
    pub valid_ms: u64,
}

/// A standby's promise to stay out of elections for the duration of a `GrantRound`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub term: Term,
    /// The `Report::boot` of the primary's agent, since round numbers start again after a restart.
    pub boot: u64,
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
    pub state: ServerState,
    /// System identifier; 0 while there is none.
    pub sysid: u64,
    /// As in `server_version_num`, 150018; 0 while unknown.
    pub version: u32,
    pub lineage: Lineage,
    /// The end of the WAL: flushed on a primary, received or replayed on a standby.
    pub end: Lsn,
    /// Set if more WAL was stored than can be read. `end` is then the end of the readable part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_damage: Option<WalDamage>,
    /// The server is down, and nothing was committed on its newest timeline.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub timeline_has_no_commits: bool,
    /// The server is down, and last ran outside recovery.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub ran_as_primary: bool,
    /// The replay position; equals `end` on a primary.
    pub replay: Lsn,
    /// Replay is paused, by an operator or because of `limits_too_low`.
    pub replay_paused: bool,
    /// PostgreSQL has paused replay because the primary has a higher limit, such as `max_connections`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub limits_too_low: bool,
    /// Replay waits for a session on this standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_conflict: Option<Box<ReplayConflict>>,
    /// Planned work is about to stop this standby or needs its replay, so it should get no new readers.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_draining: bool,
    /// Milliseconds since the last replayed commit, 0 when caught up.
    pub replay_lag_ms: u64,
    /// The term in which the walreceiver is streaming, if it is.
    pub streaming: Option<Term>,
    /// The member from which the server streams, if known.
    pub upstream: Option<NodeId>,
    /// Pid of the postmaster; 0 when down.
    pub postmaster_pid: u32,
    /// The `server_version_num` of the binaries that the next start will use; 0 while unknown.
    pub installed: u32,
    /// Settings that wait for a restart (`pg_settings.pending_restart`).
    pub pending_restart: Vec<String>,
    /// The pending settings lower a parameter in `policy::LIMITS`, such as `max_connections`, and raise none
    /// of them. The primary must therefore restart first.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub limit_falls: bool,
    /// A rewind or a clone left this standby without logical slots (before PostgreSQL 17), and a restart would now
    /// copy one.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub restart_restores_slots: bool,
    /// This standby runs with a higher limit than configured, such as `max_connections`. It has replayed the
    /// primary's change to the lower value, so a restart would now apply that value.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub restart_lowers_limits: bool,
    /// The primary's logical slots (PostgreSQL 17 and newer) that a promotion of this server would lose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsynced_slots: Vec<String>,
    /// The extensions that some database has, but whose library is not installed on this host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_extensions: Vec<String>,
    /// Why this server could not serve the applications if it were promoted, for example because it refuses
    /// logins. The last result stands while the server is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_serve: Option<String>,
    /// This host's libraries sort text differently from those with which the indexes were built.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub sorts_differently: bool,
    /// This member can serve reads, but its promotion would fail or leave writers without a server.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub cannot_lead: bool,
    /// Why the server cannot be started or reached.
    pub trouble: Option<String>,
    /// The server is slow because its own processes compete for the CPU, so a timeout proves no fault.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub overloaded: bool,
    /// No client can commit, and a server process is stuck in the kernel. This counts as a failed volume.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub stuck_in_kernel: bool,
    /// On a primary, why a test login or commit fails.
    #[serde(default, skip_serializing_if = "Option::is_none", serialize_with = "in_report::optional")]
    pub write_failure: Option<Box<Problem>>,
    /// The server must not be started or re-cloned until an operator intervenes, for example because the data
    /// directory belongs to another major version.
    pub unfit: bool,
    /// Conditions of a running server that need an operator. Each begins with its error code and
    /// ends with its remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<CodedError>,
    /// The server's recovery or shutdown, for as long as it makes progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work: Option<Progress>,
    /// The server is down because recovery found the data or the WAL unusable.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub recovery_failed: bool,
    /// The ID of the cutover for which the data directory is reserved. The server is then reported as down and must
    /// not be started, whatever `pg_upgrade` does in the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub frozen: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftovers: Option<Box<Leftovers>>,
    /// What verifications have found. Damage also sets `cannot_serve`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Box<CopyCondition>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub links: Option<Box<LinkSessions>>,
}

/// What major upgrades and restores in place have left for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leftovers {
    /// The space that removing the replaced data directories would free.
    pub replaced_bytes: u64,
    /// The work that remains in the databases, in sentences. Only the primary reports it.
    pub tasks: Vec<String>,
    /// The logical slots that a failed operation has lost.
    pub lost_slots: Vec<String>,
}

impl ServerReport {
    /// Whether the data is damaged, or differs from another member's without a majority.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_in_doubt)
    }

    /// Whether an operator has paused replay. A restart would end the pause.
    #[must_use]
    pub fn is_paused_by_operator(&self) -> bool {
        self.replay_paused && !self.limits_too_low
    }

    /// The name of a logical slot that would be lost if this server were promoted.
    #[must_use]
    pub fn lacking_slot(&self) -> Option<&str> {
        let uncopied = self.pending_restart.iter().find_map(|waits| waits.strip_prefix(UNCOPIED_SLOT));
        uncopied.map(str::trim).or(self.unsynced_slots.first().map(String::as_str))
    }

    /// Replaces the list of logical slots that this server lacks. They go into `unsynced_slots` if PostgreSQL
    /// synchronizes slots itself (`synced`), and into `pending_restart` otherwise.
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

/// The part of a report that only the primary sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    pub term: Term,
    /// The standbys have acknowledged a WAL record written after the promotion, and the server accepts
    /// writes.
    pub writable: bool,
    /// The number of the `SyncRule` that every walsender has applied.
    pub rule_in_force: u64,
    /// A checkpoint has completed since the promotion, so `pg_rewind` can use this server as its source.
    pub checkpointed: bool,
    /// End of flushed WAL.
    pub end: Lsn,
    pub standbys: Vec<StandbyProgress>,
    /// Backends that wait for a standby's acknowledgement.
    pub waiters: u32,
    /// The primary is about to shut down for a switchover, or has done so.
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
    /// When this server became the primary, it lacked some unarchived segments before this position. A former
    /// primary might still have them.
    pub missing_before: Option<Lsn>,
}

impl LeaderReport {
    /// Whether `member` streams from the primary and has replied within `limit_ms`.
    #[must_use]
    pub fn hears(&self, member: &MemberId, limit_ms: u64) -> bool {
        let row = self.standbys.iter().find(|p| p.member == *member);
        row.is_some_and(|p| p.streaming && p.reply_age_ms < limit_ms)
    }
}

/// One row of `pg_stat_replication`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyProgress {
    pub member: MemberId,
    /// `state = 'streaming'`, through the member's own slot.
    pub streaming: bool,
    pub sent: Lsn,
    pub write: Lsn,
    /// The WAL position that the standby has acknowledged (`flush_lsn`).
    pub flush: Lsn,
    pub replay: Lsn,
    /// Milliseconds since the standby's last reply.
    pub reply_age_ms: u64,
    /// `replay_lag` in milliseconds.
    pub replay_lag_ms: u64,
    /// The bytes per second that the standby has recently replayed, as the controller has measured them.
    #[serde(default)]
    pub replay_rate: u64,
}

/// What the operator has been told, as far as one member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notified {
    /// Increases with each delivered message.
    pub sequence: u64,
    /// The problems that were reported and not resolved.
    pub open: BTreeSet<ProblemKey>,
    /// The history has been reported up to this revision.
    pub revision: u64,
    /// This member's last delivery has just failed, so another should try.
    pub yields: bool,
}

/// The progress of a long-running action, for display.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// What is being done: clone, rewind, catch-up, shutdown.
    pub what: String,
    pub percent: Option<u8>,
    pub detail: String,
}

impl Progress {
    /// The progress of a candidate that fetches WAL up to `to` from `holder`.
    #[must_use]
    pub fn of_fetch(holder: &NodeId, to: Lsn, percent: Option<u8>) -> Self {
        Self { what: FAST_FORWARD.into(), percent, detail: alloc::format!("WAL up to {to} from {holder}") }
    }
}

/// The value of `Progress::what` while a standby reads from the WAL archive.
pub const FROM_ARCHIVE: &str = "archive";
/// The value of `Progress::what` while a candidate fetches WAL for an election.
const FAST_FORWARD: &str = "fast-forward";
