//! The daemon that runs on each host of a cluster.
//!
//! The agent connects `failover` (decisions), `store` (the cluster state), `peers` (transport) and `postgres` (the
//! local server). [`start::assemble`] puts it together. The crates `api-server`, `host-setup` and `rds-observer`
//! build on its public items.
//!
//! ```text
//!   monitor, dispatch, store ── events ──▶ Agent (Controller) ──▶ Executor ──▶ PostgreSQL
//!                                            │       └──▶ DurableState, store, heartbeats
//!                                            └──▶ Snapshot ──▶ API, telemetry, proxies
//! ```
//!
//! `Agent` is the main loop. It feeds events to the controller, writes promises to `DurableState`,
//! passes actions to the `Executor`, and publishes a `Snapshot` that every other task reads through
//! `SharedSnapshot`. Those tasks leave their results in the `Inbox`. The `Dispatcher` answers other agents.
//!
//! A module imports only from the rows below its own:
//!
//! | modules | job |
//! |---|---|
//! | `start` | wiring |
//! | `run`, `notifications` | the main loop; messages to the operator |
//! | `rotations` | rotations of certificates and passwords |
//! | `dispatch` | answers to other agents |
//! | `actions`, `membership` | the controller's actions; joining and leaving the cluster |
//! | `security`, `standby_cluster` | certificates and secrets; the link to a source cluster |
//! | `cutovers` | the background work of major upgrades and restores in place |
//! | `backups`, `verification` | archiving, backups and restore tests; comparing the members' data |
//! | `telemetry`, `wal_witness` | metrics, traces and logs; the WAL that a witness keeps |
//! | `rpc`, `wal_transfer` | calls to other agents; WAL from other agents |
//! | `monitor`, `settings` | probes; applying settings |
//! | `secret_rotation` | what each member knows during a password rotation |
//! | `base` | paths, clocks, durable state, the snapshot, the `AgentContext` |
#![forbid(unsafe_code)]

mod actions;
pub mod backups;
pub mod base;
pub mod cutovers;
pub mod dispatch;
pub mod membership;
pub mod monitor;
pub mod notifications;
pub mod rotations;
pub mod rpc;
mod run;
pub mod secret_rotation;
pub mod security;
pub mod settings;
pub mod standby_cluster;
pub mod start;
pub mod telemetry;
pub mod verification;
mod wal_transfer;
mod wal_witness;

pub use base::error::StartError;
pub use base::paths::{guard_socket, pgdata, server_dir};
pub use base::restart::restart_agent;
pub use membership::join::{JoinRequest, JoinResponse};
pub use security::token;
pub use telemetry::logs;

/// What the command line needs to set up a standby cluster.
pub mod standby {
    pub use crate::standby_cluster::{UNCONFIRMED, check};
}
