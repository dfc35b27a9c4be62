//! `token`: creates, lists and revokes named API tokens.

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use api::endpoints;
use api::requests::tokens::{TokenBody, TokenSummary};
use cluster::policy::token::{TokenRole, check_name};

use crate::globals::Globals;
use crate::output::{self, Clock, print_done};

const DAY_MS: u64 = 86_400_000;

#[derive(clap::Subcommand)]
pub enum Args {
    /// Create a token and print it. It cannot be shown again.
    Create {
        /// Name under which the log and the history show the token's requests.
        name: String,
        /// What the token permits: read, operate or admin.
        #[arg(long, value_parser = parse_role)]
        role: TokenRole,
        /// Let the token expire after this many days [default: never].
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=36_500))]
        days: Option<u64>,
    },
    /// List the tokens with their roles and expiry times.
    List,
    /// Revoke a token, and end its dashboard sessions.
    Revoke {
        /// Name of the token.
        name: String,
    },
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    // An error of the argument parser would repeat a token that was given instead of its name.
    if let Args::Create { name, .. } | Args::Revoke { name } = args {
        check_name(name).map_err(|why| anyhow!("TAN0141: {why}. See 'tanist token list'"))?;
    }
    let client = globals.client()?;
    match args {
        Args::Create { name, role, days } => {
            let body =
                TokenBody { role: *role, expires_ms: days.map(|days| output::now_ms() + days * DAY_MS) };
            let issued = client.call(endpoints::create_token(name, &body)).await?;
            output::finish(globals.json, &issued, &issued.token)
        }
        Args::List => {
            let tokens = client.call(endpoints::list_tokens()).await?;
            output::finish(globals.json, &tokens, &table(&tokens, &Clock::local()))
        }
        Args::Revoke { name } => print_done(&client.call(endpoints::revoke_token(name)).await?, globals.json),
    }
}

fn parse_role(name: &str) -> Result<TokenRole, &'static str> {
    serde_json::from_value(name.into()).map_err(|_| "expected read, operate or admin")
}

fn table(tokens: &[TokenSummary], clock: &Clock) -> String {
    if tokens.is_empty() {
        return "There is no named token.".into();
    }
    let mut rows = vec![["name", "role", "created", "expires"].map(String::from).to_vec()];
    for token in tokens {
        let expires = match token.expires_ms {
            None => "never".to_string(),
            Some(end) if end <= clock.now_ms => "expired".to_string(),
            Some(end) => clock.date_time(end),
        };
        rows.push(vec![token.name.clone(), token.role.to_string(), clock.date(token.created_ms), expires]);
    }
    output::table(&rows)
}
