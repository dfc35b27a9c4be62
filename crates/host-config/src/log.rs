//! The `[log]` section of a host's configuration: destination, format and rotation.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Destination, format and rotation of the logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LogSection {
    /// Write the logs of the guard, agent and proxy to standard output instead of standard error, and copy
    /// PostgreSQL's log there.
    pub stdout: bool,
    /// Format of the lines on standard output or standard error.
    /// Limits: `text` or `json`.
    pub format: LogFormat,
    /// Size in megabytes at which `log/postgres.log` in `data_dir` is rotated.
    /// Limits: 0 disables rotation.
    pub rotation_size_mb: u32,
    /// Number of rotated files to keep.
    /// Limits: 1 to 100.
    pub rotation_keep: u32,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object on each line.
    Json,
}

impl Default for LogSection {
    fn default() -> Self {
        Self { stdout: false, format: LogFormat::Text, rotation_size_mb: 50, rotation_keep: 5 }
    }
}

impl LogSection {
    /// Whether nothing is set. The section is then not written, so that older versions can read the file.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        (1..=100).contains(&self.rotation_keep).then_some(()).ok_or("log.rotation_keep must be from 1 to 100")
    }
}
