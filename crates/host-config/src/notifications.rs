//! The `[notifications]` section of a host's configuration.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where problems and failovers are reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NotificationSection {
    /// File with the URL to which each message is posted as JSON.
    /// Limits: absolute path.
    pub webhook_url_file: Option<PathBuf>,
    /// Program and arguments to run for each message, instead of a webhook. It gets the text on standard input, and the
    /// JSON in `TANIST_NOTIFICATION`.
    /// Limits: begins with an absolute path; not together with `webhook_url_file`.
    pub command: Vec<String>,
    /// Seconds for which a problem must last to be reported.
    pub delay_s: u32,
    /// File with a URL that is requested regularly while the cluster is available and no message is overdue.
    /// Limits: absolute path.
    pub ping_url_file: Option<PathBuf>,
    /// Seconds between those requests.
    /// Limits: at least 1.
    pub ping_interval_s: u32,
}

impl Default for NotificationSection {
    fn default() -> Self {
        Self {
            webhook_url_file: None,
            command: Vec::new(),
            delay_s: 20,
            ping_url_file: None,
            ping_interval_s: 60,
        }
    }
}

impl NotificationSection {
    #[must_use]
    pub fn has_receiver(&self) -> bool {
        self.webhook_url_file.is_some() || !self.command.is_empty()
    }

    /// The errors quote no value, because a URL may have been given instead of its file.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if !self.has_receiver() && self.ping_url_file.is_none() {
            return Err("set webhook_url_file, command or ping_url_file");
        }
        if self.webhook_url_file.is_some() && !self.command.is_empty() {
            return Err("set either webhook_url_file or command");
        }
        if self.webhook_url_file.iter().chain(&self.ping_url_file).any(|file| file.is_relative()) {
            return Err("write each URL to a file, and give that file's absolute path");
        }
        if self.command.first().is_some_and(|program| !program.starts_with('/')) {
            return Err("command must begin with an absolute path");
        }
        if self.ping_interval_s == 0 {
            return Err("ping_interval_s must be at least 1");
        }
        Ok(())
    }
}
