//! The HTTP API of the agents: its documents and its client.
//!
//! Each module holds the request and response types of one subject; [`Status`] is the main one, and the crate `assess` computes
//! it from the cluster state. [`endpoints`] declares the routes, and describes them in OpenAPI.
//! [`Client`] sends requests to any of a cluster's agents. [`hba`] and [`verifier`] hold the
//! messages between proxies and agents. [`times`], [`units`] and [`exposition`] parse and format values.
#![forbid(unsafe_code)]

pub mod backups;
pub mod certificates;
pub mod client;
pub mod diagnostics;
pub mod endpoints;
pub mod exposition;
pub mod failover_readiness;
pub mod hba;
pub mod history;
pub mod node_stats;
pub mod operations;
pub mod proxies;
pub mod requests;
pub mod settings;
pub mod standby;
pub mod status;
pub mod times;
pub mod units;
pub mod upgrade;
pub mod verifier;

pub use client::{Client, ClientError, TlsTrust};
pub use diagnostics::Diagnostics;
pub use failover_readiness::FailoverReadiness;
pub use node_stats::NodeStats;
pub use route::lease;
pub use route::routes::{self, Routes};
pub use status::Status;
