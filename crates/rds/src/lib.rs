//! Access to Amazon RDS: the RDS and CloudWatch APIs, and SQL at an instance's endpoint.
//!
//! The agent describes instances through [`Aws`] and queries each through a [`probe::Probe`], secured by
//! [`tls`]. The results go into its report. The `failover` crate decides from all reports, and the agent
//! carries the decision out through [`Aws`].
//!
//! Only `Aws` uses the SDK. Without the `aws` feature it is a stub that cannot be constructed, so other
//! crates need no conditional compilation. Credentials are never persisted or logged.
#![forbid(unsafe_code)]

pub mod endpoint;
mod error;
pub mod permissions;
pub mod probe;
#[cfg_attr(not(feature = "aws"), path = "without_sdk.rs")]
mod sdk;
pub mod tls;
mod types;

pub use error::{Error, answer_within};
pub use sdk::Aws;
pub use types::{CustomMetric, DbCluster, MetricPoint, RdsEvent};
