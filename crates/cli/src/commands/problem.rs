//! `problem`: lists the current problems, and hides one that the operator accepts.

use std::process::ExitCode;

use anyhow::{Result, bail};
use api::{Client, Status};
use cluster::{Problem, ProblemKey};

use super::settings;
use crate::globals::Globals;
use crate::output;

#[derive(clap::Subcommand)]
pub enum Args {
    /// List the current and the accepted problems, each with its code and subject.
    List,
    /// Stop reporting one current problem. Others with the same code are still reported.
    Accept(KeyArgs),
    /// Report an accepted problem again.
    Reopen(KeyArgs),
}

#[derive(clap::Args)]
pub struct KeyArgs {
    /// The error code, such as TAN0758.
    code: String,
    /// The subject, as 'problem list' shows it. Omit it for a problem of the whole cluster.
    subject: Option<String>,
}

impl KeyArgs {
    fn key(&self) -> String {
        ProblemKey::from((self.code.to_uppercase(), self.subject.clone().unwrap_or_default())).to_string()
    }
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let status = client.current_status().await?;
    match args {
        Args::List => {
            let document = serde_json::json!({ "problems": status.problems, "accepted": status.accepted });
            output::finish(globals.json, &document, &listing(&status))
        }
        Args::Accept(key) => accept(client, &status, key, globals).await,
        Args::Reopen(key) => {
            let key = key.key();
            if status.accepted.iter().all(|accepted| accepted.key != key) {
                bail!("TAN0015: {key} is not accepted. Nothing was changed; see 'tanist problem list'");
            }
            let outcome =
                settings::update(client, |all| all.accepted_problems.retain(|other| *other != key)).await?;
            output::finish(globals.json, &outcome, &format!("{key} is reported again."))
        }
    }
}

async fn accept(client: &Client, status: &Status, args: &KeyArgs, globals: &Globals) -> Result<ExitCode> {
    let key = args.key();
    if assess::ALWAYS_SHOWN.contains(&args.code.to_uppercase().as_str()) {
        bail!("TAN0015: {key} means that writes fail, and cannot be accepted. Nothing was changed");
    }
    let is_accepted = status.accepted.iter().any(|accepted| accepted.key == key);
    if !is_accepted && status.problems.iter().all(|problem| problem.key().to_string() != key) {
        bail!(
            "TAN0015: there is no problem {key}. Nothing was changed; take the code and the subject from 'tanist problem list'"
        );
    }
    let outcome = settings::update(client, |all| {
        if !all.accepted_problems.contains(&key) {
            all.accepted_problems.push(key.clone());
        }
    });
    let text = format!("{key} is accepted, and is not reported until you run 'tanist problem reopen'.");
    output::finish(globals.json, &outcome.await?, &text)
}

fn listing(status: &Status) -> String {
    if status.problems.is_empty() && status.accepted.is_empty() {
        return "No problems found.".into();
    }
    let mut rows = vec![["CODE", "SUBJECT", "STATE", "PROBLEM"].map(String::from).to_vec()];
    for problem @ Problem { code, severity, what, .. } in &status.problems {
        rows.push(vec![code.clone(), problem.key().path(), severity.to_string(), what.clone()]);
    }
    for accepted in &status.accepted {
        let (code, subject) = accepted.key.split_once(' ').unwrap_or((&accepted.key, ""));
        let what = accepted.problem.as_ref().map_or("absent at present", |problem| &problem.what);
        rows.push([code, subject, "accepted", what].map(String::from).to_vec());
    }
    output::table(&rows)
}
