//! `/v1/vitals`: one member's current statistics. `/v1/vitals/history`: its recorded samples.
//!
//! Counters are cumulative and may reset when their process restarts. Clients compute rates from two
//! readings.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Current statistics of one member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeStats {
    /// Name of the member.
    pub node: String,
    /// Time of the measurement by the member's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// PostgreSQL statistics; null on a witness and while the server does not respond.
    pub server: Option<ServerStats>,
    /// Usage of the file system that holds the data directory.
    pub disk: Option<DiskStats>,
    /// Resource usage of the agent process.
    pub agent: ProcessStats,
    /// The member's view of the state store.
    pub store: StoreStats,
}

/// Statistics of a PostgreSQL server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerStats {
    /// Whether the server is in recovery.
    pub in_recovery: bool,
    /// The value of `server_version_num`.
    pub version: u32,
    /// Start time of the postmaster, in Unix milliseconds.
    pub started_ms: u64,
    /// Current WAL position, as a byte offset.
    pub wal_bytes: u64,
    /// Transactions committed in all databases since the last statistics reset.
    pub commits: u64,
    /// Transactions rolled back in all databases since the last statistics reset.
    pub rollbacks: u64,
    /// Rows read by scans (`tup_returned`).
    pub rows_read: u64,
    /// Rows inserted, updated and deleted.
    pub rows_written: u64,
    /// Number of client sessions.
    pub sessions: u32,
    /// The value of `max_connections`.
    pub sessions_max: u32,
    /// Number of client sessions that are executing a statement.
    pub active: u32,
    /// Number of client sessions that are waiting for a synchronous standby.
    pub waiting_for_sync: u32,
    /// Age of the oldest open transaction, in milliseconds; 0 if there is none.
    pub oldest_transaction_ms: u64,
    /// Time since the start of the last checkpoint or restartpoint, in milliseconds.
    pub checkpoint_age_ms: u64,
    /// Bytes of WAL since the last redo point, which crash recovery would replay.
    pub checkpoint_distance_bytes: u64,
    /// Size of all databases in bytes, refreshed at most once a minute; 0 until first measured.
    pub database_bytes: u64,
    /// Replication connections to this server.
    pub streams: Vec<ReplicationStats>,
    /// Replication slots on this server.
    pub slots: Vec<SlotStats>,
    /// The last checksum failure since the server started; null if there was none.
    #[serde(default)]
    pub checksum_failure: Option<ChecksumFailure>,
}

/// A page that did not match its checksum when PostgreSQL read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChecksumFailure {
    /// The database; null for the shared catalogs.
    pub database: Option<String>,
    /// The time, in Unix milliseconds.
    pub at_ms: u64,
}

/// One row of `pg_stat_replication`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicationStats {
    /// Name of the member, or the `application_name` of any other client.
    pub name: String,
    /// State of the WAL sender.
    pub state: String,
    /// Bytes of WAL not yet sent to the standby.
    pub sent_lag_bytes: u64,
    /// Bytes of WAL not yet written by the standby.
    pub write_lag_bytes: u64,
    /// Bytes of WAL not yet flushed by the standby.
    pub flush_lag_bytes: u64,
    /// Bytes of WAL not yet replayed by the standby.
    pub replay_lag_bytes: u64,
    /// `write_lag`, in milliseconds; null if no WAL was written recently.
    pub write_lag_ms: Option<f64>,
    /// `flush_lag`, in milliseconds; null if no WAL was written recently.
    pub flush_lag_ms: Option<f64>,
    /// `replay_lag`, in milliseconds; null if no WAL was written recently.
    pub replay_lag_ms: Option<f64>,
}

/// One replication slot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SlotStats {
    /// Name of the slot.
    pub name: String,
    /// `physical` or `logical`.
    pub kind: String,
    /// Whether the slot is in use.
    pub active: bool,
    /// Bytes of WAL retained for the slot.
    pub retained_bytes: u64,
    /// `wal_status`: `reserved`, `extended`, `unreserved` or `lost`; empty before PostgreSQL 13.
    pub wal_status: String,
}

/// Usage of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskStats {
    /// Bytes available to unprivileged users.
    pub free_bytes: u64,
    /// Size of the file system, in bytes.
    pub total_bytes: u64,
    /// Size of the WAL segments, in bytes.
    pub wal_bytes: u64,
}

/// Resource usage of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProcessStats {
    /// Resident set size, in bytes.
    pub resident_bytes: u64,
    /// User and system CPU time since the process started, in seconds.
    pub cpu_seconds: f64,
    /// Start time of the process, in Unix milliseconds.
    pub started_ms: u64,
    /// Number of times that the main loop was delayed by more than 100 ms.
    pub late_turns: u64,
}

/// One member's view of the state store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StoreStats {
    /// The Raft leader, which need not be the primary; `etcd` with an external store.
    pub leader: Option<String>,
    /// Names of the voting members.
    pub voters: Vec<String>,
    /// Number of commands applied.
    pub applied: u64,
    /// Duration of the last write to disk, in milliseconds.
    pub write_ms: f64,
    /// The error that prevents this member from writing to the store, and so from voting.
    pub trouble: Option<String>,
}

/// The statistics that one agent has recorded since it started, for at most 24 hours.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StatsHistory {
    /// One window per resolution, finest first. Empty if the member has no samples, does not exist, is
    /// unreachable, or runs a version that records none.
    pub windows: Vec<StatsWindow>,
}

/// Time series at one resolution. Each element is the maximum of the samples in its interval, or null if there
/// were none. A series without any sample is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StatsWindow {
    /// Start of the first interval, in Unix milliseconds; a multiple of `step_ms`.
    pub start_ms: u64,
    /// Length of each interval, in milliseconds.
    pub step_ms: u64,
    /// 1 if the cluster was not writable, the term changed, or this agent could not reach the primary;
    /// otherwise 0.
    pub not_writable: Vec<Option<f32>>,
    /// Commit rate, while this member was the primary.
    pub commits_per_second: Vec<Option<f32>>,
    /// Flush lag of the synchronous quorum in milliseconds, while this member was the primary.
    pub commit_wait_ms: Vec<Option<f32>>,
    /// Rate of rows read on this member.
    pub rows_read_per_second: Vec<Option<f32>>,
    /// Number of client sessions on this member.
    pub sessions: Vec<Option<f32>>,
    /// Rate of WAL written by the primary. Other members estimate it from heartbeats.
    pub wal_bytes_per_second: Vec<Option<f32>>,
    /// Replay lag in bytes, by standby. Members other than the primary estimate it from heartbeats.
    pub replay_lag_bytes: BTreeMap<String, Vec<Option<f32>>>,
}
