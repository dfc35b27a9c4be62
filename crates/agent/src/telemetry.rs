//! Metrics, statistics, traces and incident records.

pub(crate) mod incidents;
pub(crate) mod metrics;
pub(crate) mod proxy_errors;
pub(crate) mod stats;
pub(crate) mod traces;
