//! `/v1/vitals`: what one member measures of itself, when asked.
//!
//! Facts of its own host, server and agent, and nothing that is agreed: that is
//! `status`. Counters only grow while the process lives that counts them; rates
//! are made by whoever looks twice.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The document.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeStats {
    /// Whose.
    pub node: String,
    /// When it was measured, Unix milliseconds by this host's clock.
    pub at_ms: u64,
    /// Its PostgreSQL; `None` on a witness, and while it does not answer.
    pub server: Option<ServerStats>,
    /// Where its data is.
    pub disk: Option<DiskStats>,
    /// The agent's own process.
    pub agent: ProcessStats,
    /// Its part of the store.
    pub store: StoreStats,
}

/// What PostgreSQL says of itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerStats {
    /// It is a standby.
    pub in_recovery: bool,
    /// As in `server_version_num`.
    pub version: u32,
    /// Since when the postmaster runs, Unix milliseconds.
    pub started_ms: u64,
    /// End of its WAL as a number: grows with what is written.
    pub wal_bytes: u64,
    /// Transactions committed since its statistics began, of all databases.
    pub commits: u64,
    /// And rolled back.
    pub rollbacks: u64,
    /// Rows that queries fetched.
    pub rows_read: u64,
    /// Rows inserted, updated and deleted.
    pub rows_written: u64,
    /// Sessions of clients.
    pub sessions: u32,
    /// `max_connections`.
    pub sessions_max: u32,
    /// Of the sessions, those that run a statement.
    pub active: u32,
    /// Of those, the ones that wait for a standby's acknowledgement.
    pub waiting_for_sync: u32,
    /// Age of the oldest open transaction, in milliseconds; 0 without one.
    pub oldest_transaction_ms: u64,
    /// Time since the last checkpoint (on a standby: restartpoint) began, in milliseconds.
    pub checkpoint_age_ms: u64,
    /// WAL written since its redo point: what a crash would have to replay.
    pub checkpoint_distance_bytes: u64,
    /// Size of all databases, as of the last minute or so; 0 until it is known.
    pub database_bytes: u64,
    /// Who streams from it.
    pub streams: Vec<ReplicationStats>,
    /// Its replication slots.
    pub slots: Vec<SlotStats>,
}

/// One row of `pg_stat_replication`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicationStats {
    /// The member, by its name; for anybody else `application_name`.
    pub name: String,
    /// `state`.
    pub state: String,
    /// WAL that was not sent yet, in bytes; and so on, each counted from the end of the WAL.
    pub sent_lag_bytes: u64,
    /// Not written there yet.
    pub write_lag_bytes: u64,
    /// Not flushed there yet: what a failover to it would lack.
    pub flush_lag_bytes: u64,
    /// Not replayed there yet.
    pub replay_lag_bytes: u64,
    /// `write_lag`, in milliseconds; `None` while nothing was written for a while.
    pub write_lag_ms: Option<f64>,
    /// `flush_lag`.
    pub flush_lag_ms: Option<f64>,
    /// `replay_lag`.
    pub replay_lag_ms: Option<f64>,
}

/// One replication slot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SlotStats {
    /// Its name.
    pub name: String,
    /// `physical` or `logical`.
    pub kind: String,
    /// Somebody uses it.
    pub active: bool,
    /// WAL that is kept for it, in bytes.
    pub retained_bytes: u64,
    /// `wal_status`: `reserved`, `extended`, `unreserved` or `lost`; empty before PostgreSQL 13.
    pub wal_status: String,
}

/// A file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskStats {
    /// Room for the server's user.
    pub free_bytes: u64,
    /// All of it.
    pub total_bytes: u64,
    /// What `pg_wal` takes.
    pub wal_bytes: u64,
}

/// A process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProcessStats {
    /// Resident size.
    pub resident_bytes: u64,
    /// Processor time since it began, user and system.
    pub cpu_seconds: f64,
    /// When it began, Unix milliseconds.
    pub started_ms: u64,
    /// How often its loop ran late by more than 100 ms.
    pub late_turns: u64,
}

/// One voter's view of the store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StoreStats {
    /// Whom it takes for the store's leader, which need not be the cluster's.
    pub leader: Option<String>,
    /// Who votes.
    pub voters: Vec<String>,
    /// Commands applied.
    pub applied: u64,
    /// How long its last write to disk took, in milliseconds.
    pub write_ms: f64,
    /// Why it can't write, if so: it neither votes nor agrees then.
    pub trouble: Option<String>,
}
