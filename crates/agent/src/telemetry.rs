//! Metrics, statistics, traces, logs, notifications and incident records.

pub(crate) mod history_log;
pub(crate) mod incidents;
pub mod logs;
pub(crate) mod metrics;
pub(crate) mod notifications;
pub(crate) mod proxy_errors;
pub(crate) mod scrubber;
pub(crate) mod stats;
pub(crate) mod traces;
