//! The flags that every command accepts.

use std::path::PathBuf;

use anyhow::Result;
use api::Client;

use crate::client;
use crate::output::{self, terminal};

const HEADING: &str = "Global options";

#[derive(clap::Args)]
pub struct Globals {
    /// Print the result as JSON.
    #[arg(long, global = true, help_heading = HEADING)]
    pub json: bool,
    /// Agents to connect to, as http://host:port or https://host:port, separated by commas [default:
    /// $TANIST_API, then ./playground, then this host's cluster].
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    api: Option<String>,
    /// CA certificate for verifying the agents [default: $TANIST_API_CA_FILE, then this host's CA].
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    api_ca_file: Option<PathBuf>,
    /// File containing the API token [default: $TANIST_TOKEN_FILE, then the token of ./playground or of this
    /// host].
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Answer yes to all confirmation prompts.
    #[arg(long, global = true, help_heading = HEADING)]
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
