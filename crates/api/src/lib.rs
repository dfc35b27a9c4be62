//! The HTTP API of the agents: its documents and its client.
//!
//! Each module holds the request and response types of one subject; [`Status`] and the other
//! descriptions of a cluster come from the crate `documents`. [`endpoints`] declares the routes, and describes them in OpenAPI.
//! [`Client`] sends requests to any of a cluster's agents. [`hba`] and [`verifier`] hold the
//! messages between proxies and agents. [`times`], [`units`] and [`exposition`] parse and format values.
#![forbid(unsafe_code)]

pub mod backups;
pub mod certificates;
pub mod client;
pub mod databases;
pub mod endpoints;
pub mod exposition;
pub mod hba;
pub mod node_stats;
pub mod requests;
pub mod settings;
pub mod standby;
pub mod times;
pub mod upgrade;
pub mod verifier;

pub use client::{Client, ClientError, TlsTrust};
pub use diagnostics::Diagnostics;
pub use documents::{
    diagnostics, failover_readiness, history, operations, proxies, routers, status, units, verification,
};
pub use failover_readiness::FailoverReadiness;
pub use node_stats::NodeStats;
pub use route::routes::{self, Routes};
pub use route::{lease, readable};
pub use status::Status;

/// The size limit for the body of every request.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
