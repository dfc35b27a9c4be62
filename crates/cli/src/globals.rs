//! The flags that every command accepts.

use std::path::PathBuf;

use anyhow::Result;
use api::Client;

use crate::client;
use crate::output::{self, terminal};

#[derive(clap::Args)]
pub struct Globals {
    /// Answer with one JSON document on stdout.
    #[arg(long, global = true)]
    pub json: bool,
    /// Agents to ask, http://host:port or https://host:port, separated by commas.
    #[arg(long, global = true, value_name = "URL")]
    api: Option<String>,
    /// CA certificate that the agents' certificates must be signed by.
    #[arg(long, global = true, value_name = "FILE")]
    api_ca_file: Option<PathBuf>,
    /// File with the token for changing verbs.
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Yes to what would be asked.
    #[arg(long, global = true)]
    pub yes: bool,
}

impl Globals {
    /// A client for the cluster that the flags, the environment or this host's configuration name.
    pub fn client(&self) -> Result<Client> {
        client::discover(self.api.as_deref(), self.token_file.as_deref(), self.api_ca_file.as_deref())
    }

    /// Asks the user whether `what` is to be done, unless `--yes` was given.
    pub fn confirm(&self, what: &str) -> Result<()> {
        if self.yes { Ok(()) } else { terminal::confirm(what) }
    }

    /// Prints text for people, unless `--json` was given.
    pub fn print_text(&self, text: &str) {
        if !self.json {
            output::print(text);
        }
    }

    /// Whether the flag or the environment names a token file.
    pub fn has_token_file(&self) -> bool {
        client::token_file_named(self.token_file.as_deref()).is_some()
    }
}
