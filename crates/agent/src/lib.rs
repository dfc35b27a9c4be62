//! The daemon that runs on each host of a cluster.
//!
//! The agent decides nothing itself. It connects `failover` (decisions), `store` (the cluster state),
//! `peers` (transport) and `postgres` (the local server). [`start::run`] starts it.
//!
//! ```text
//!   monitor, dispatch, store ── events ──▶ Agent (Controller) ──▶ Executor ──▶ PostgreSQL
//!                                            │       └──▶ DurableState, store, heartbeats
//!                                            └──▶ Snapshot ──▶ http, telemetry, proxies
//! ```
//!
//! `Agent` is the main loop. It feeds events to the controller, writes promises to `DurableState`,
//! passes actions to the `Executor`, and publishes a `Snapshot` that every other task reads through
//! `SharedSnapshot`. The `Dispatcher` answers other agents, and `ApiState` is what the HTTP handlers use.
//!
//! A module imports only from the rows below its own:
//!
//! | modules | job |
//! |---|---|
//! | `start` | wiring |
//! | `run`, `http` | the main loop; `/v1`, Patroni's API and the dashboard |
//! | `rotations` | rotations of certificates and passwords |
//! | `dispatch`, `setup` | answers to other agents; init, join, adopt and release of a host |
//! | `actions`, `membership` | the controller's actions; joining and leaving the cluster |
//! | `security`, `standby_cluster` | certificates and secrets; the link to a source cluster |
//! | `cutovers` | the background work of major upgrades and restores in place |
//! | `backups` | archiving, backups and restore tests |
//! | `telemetry`, `wal_witness` | metrics, traces, logs and notifications; the WAL that a witness keeps |
//! | `rpc`, `wal_transfer` | calls to other agents; WAL from other agents |
//! | `monitor`, `settings` | probes, also of RDS; applying settings |
//! | `secret_rotation` | what each member knows during a password rotation |
//! | `base` | paths, clocks, durable state, the snapshot, the `AgentContext` |
#![forbid(unsafe_code)]

mod actions;
mod backups;
mod base;
mod cutovers;
mod dispatch;
mod http;
mod membership;
mod monitor;
mod rotations;
mod rpc;
mod run;
mod secret_rotation;
mod security;
pub mod settings;
mod setup;
mod standby_cluster;
pub mod start;
mod telemetry;
mod wal_transfer;
mod wal_witness;

pub use base::error::StartError;
pub use base::paths::{guard_socket, pgdata, server_dir};
pub use base::restart::restart_agent;
pub use membership::join::{JoinRequest, JoinResponse};
pub use security::token;
pub use setup::{host, mounts, preflight};
pub use telemetry::logs;

/// What the command line needs to set up a standby cluster.
pub mod standby {
    pub use crate::standby_cluster::{UNCONFIRMED, check};
}
