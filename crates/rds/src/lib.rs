//! Servers that Amazon runs: the APIs of RDS and CloudWatch, and SQL at an instance's endpoint.
//!
//! The agent describes instances through [`Aws`] and queries each through a [`probe::Probe`], secured by [`tls`].
//! The results go into its report. The `failover` crate decides from all reports, and the agent carries the
//! decision out through [`Aws`].
//!
//! Only `Aws` knows the SDK. Without the feature `aws` there is a type of that name which can't be made,
//! so no other crate has two ways to be compiled.
//!
//! Decides nothing, and never keeps or logs a credential.
#![forbid(unsafe_code)]

mod error;
pub mod probe;
#[cfg_attr(not(feature = "aws"), path = "without_sdk.rs")]
mod sdk;
pub mod tls;
mod types;

pub use error::{Error, answer_within};
pub use sdk::Aws;
pub use types::{CustomMetric, DbCluster, MetricPoint, RdsEvent};
