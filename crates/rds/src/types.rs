//! What Amazon's APIs tell and are told, as far as no decision of observers rests on it.

use serde::Serialize;

/// A Multi-AZ DB cluster, or one of Aurora.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DbCluster {
    /// Its ARN.
    pub arn: String,
    /// In RDS's word.
    pub status: String,
    /// The instance that takes writes.
    pub writer: Option<String>,
    /// The others.
    pub readers: Vec<String>,
}

/// One of `DescribeEvents`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct RdsEvent {
    /// Unix milliseconds, by Amazon's clock.
    pub at_ms: u64,
    /// Whom it concerns.
    pub source: String,
    /// In RDS's words.
    pub message: String,
    /// Such as `failover`.
    pub categories: Vec<String>,
}

impl RdsEvent {
    /// RDS-EVENT-0004, with which a reboot begins.
    #[must_use]
    pub fn is_shutdown(&self) -> bool {
        self.message.contains("instance shutdown")
    }
}

/// A metric's greatest value in one period; of free storage the least.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct MetricPoint {
    /// When the period began, Unix milliseconds.
    pub at_ms: u64,
    /// In the metric's unit.
    pub value: f64,
}

/// One value of a custom metric.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CustomMetric {
    /// The metric.
    pub name: &'static str,
    /// Each set of them is a metric of its own on the bill.
    pub dimensions: Vec<(&'static str, String)>,
    /// CloudWatch's word, such as `Seconds`.
    pub unit: &'static str,
    /// Now.
    pub value: f64,
}
