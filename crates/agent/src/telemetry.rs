//! Metrics, statistics, traces, logs and incident records.

pub(crate) mod history_log;
pub(crate) mod incidents;
pub mod logs;
pub mod metrics;
pub(crate) mod proxy_errors;
pub mod stats;
pub(crate) mod traces;
