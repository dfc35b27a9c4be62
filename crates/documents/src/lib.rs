//! The documents that describe a cluster's condition: its status, its history, and the facts for `tanist doctor`.
//!
//! The crate `assess` computes a [`Status`], and `api` carries all of them. This crate does no I/O, so that the simulator
//! can read the same status as an operator.
#![forbid(unsafe_code)]

pub mod diagnostics;
pub mod expiry;
pub mod failover_readiness;
pub mod history;
pub mod operations;
pub mod proxies;
pub mod routers;
pub mod status;
pub mod units;
pub mod verification;

pub use failover_readiness::FailoverReadiness;
pub use status::Status;
