//! `doctor`: collects diagnostics from every agent, and prints the risks for the next failover with their
//! fixes.
//!
//! The checks themselves are in the `doctor` crate.

mod bundle;
mod report;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use api::diagnostics::SkippedCheck;
use api::{Client, ClientError, Status, endpoints};
use doctor::{ClusterFacts, Diagnosis, HostFacts};
use tokio::task::JoinSet;

use super::rds;
use crate::globals::Globals;
use crate::output::{self, now_ms};

/// An agent serves one diagnostics request at a time, so a busy agent is tried this many times.
const ATTEMPTS_MAX: u32 = 3;
const BUSY: &str = "TAN0782";
/// The error code of an agent that is too old to have the diagnostics route.
const UNKNOWN_ROUTE: &str = "TAN0614";
/// The numbers of the `TAN` error codes for pgBackRest and the backup repository.
const REPOSITORY_ERRORS: RangeInclusive<u32> = 1010..=1039;
const REPOSITORY_TIMEOUT: &str = "TAN1042";
/// The exit code if the checks found a risk.
const EXIT_RISK: u8 = 3;

#[derive(clap::Args)]
pub struct Args {
    /// Ignore findings with these codes, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "CODE", value_parser = code)]
    except: Vec<String>,
    /// Write the status, history, settings, versions and logs of all members to this new archive, without secrets
    /// [default: tanist-bundle.tar.gz].
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "tanist-bundle.tar.gz")]
    bundle: Option<PathBuf>,
    /// Add PostgreSQL's logs and the output of hooks to the bundle. They can contain your data.
    #[arg(long, requires = "bundle")]
    server_logs: bool,
}

fn code(text: &str) -> Result<String, String> {
    let number = text.strip_prefix("TAN").filter(|n| n.len() == 4 && n.bytes().all(|b| b.is_ascii_digit()));
    number
        .map(|_| text.to_string())
        .ok_or_else(|| "expected TAN and four digits, such as TAN0761".to_string())
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let examined = examine(client).await.map(|(diagnosis, status)| (diagnosis.except(&args.except), status));
    if let Some(path) = &args.bundle {
        return bundle::write(path, args.server_logs, examined.map(|(diagnosis, _)| diagnosis), globals)
            .await;
    }
    let (diagnosis, status) = examined?;
    let members: Vec<&str> = status.members.iter().map(|member| member.name.as_str()).collect();
    output::print_result(globals.json, &diagnosis, &report::render(&diagnosis, &members))?;
    Ok(if diagnosis.hurts { ExitCode::from(EXIT_RISK) } else { ExitCode::SUCCESS })
}

async fn examine(client: &Client) -> Result<(Diagnosis, Status)> {
    let status = client.current_status().await?;
    if let Some(policy) = &status.rds {
        let findings = rds::checks::of_cluster(&status, policy).await?;
        return Ok((doctor::of_rds(&status, findings, &rds::checks::SUBJECTS), status));
    }
    let facts = gather(client, status).await?;
    Ok((doctor::examine(&facts), facts.status))
}

async fn gather(client: &Client, before: Status) -> Result<ClusterFacts> {
    let mut asked = JoinSet::new();
    for member in &before.members {
        let (name, agent) = (member.name.clone(), client.only(client.url_of(&member.api)));
        let uses_repository = before.backups.is_some() && !member.role.is_witness();
        asked.spawn(async move {
            let mut answer = fetch_host_facts(&agent).await;
            if let (Ok(host), true) = (&mut answer, uses_repository) {
                read_repository(&agent, host).await;
            }
            (name, answer)
        });
    }
    let mut facts = ClusterFacts::default();
    while let Some(answer) = asked.join_next().await {
        match answer? {
            (name, Ok(host)) => drop(facts.hosts.insert(name, host)),
            (name, Err(why)) => drop(facts.silent.insert(name, reason(&why))),
        }
    }
    facts.status = client.current_status().await?;
    facts.before = before;
    Ok(facts)
}

async fn fetch_host_facts(client: &Client) -> Result<HostFacts, ClientError> {
    let mut attempts = 1;
    loop {
        let sent_ms = now_ms();
        match client.get_public(endpoints::checkup()).await {
            // A check can fail once, for example in a database that is being dropped.
            Ok(checkup) if attempts == 1 && checkup.unchecked.iter().any(|check| check.failed) => {
                attempts += 1
            }
            Ok(checkup) => {
                return Ok(HostFacts { checkup, sent_ms, received_ms: now_ms(), repository: None });
            }
            Err(ClientError::Refused(why)) if why.code == BUSY && attempts < ATTEMPTS_MAX => attempts += 1,
            Err(why) => return Err(why),
        }
    }
}

async fn read_repository(client: &Client, host: &mut HostFacts) {
    match client.get_public(endpoints::list_backups()).await {
        Ok(list) => host.repository = Some(Ok(list)),
        Err(ClientError::Refused(why)) if is_repository_error(&why.code) => {
            host.repository = Some(Err(format!("{}: {}", why.code, why.what)));
        }
        Err(why) => {
            host.checkup.unchecked.push(SkippedCheck::failed("the backup repository", reason(&why)));
        }
    }
}

fn is_repository_error(code: &str) -> bool {
    let number = code.trim_start_matches("TAN").parse::<u32>();
    code == REPOSITORY_TIMEOUT || number.is_ok_and(|number| REPOSITORY_ERRORS.contains(&number))
}

fn reason(why: &ClientError) -> String {
    match why {
        ClientError::Refused(problem) if problem.code == UNKNOWN_ROUTE => {
            "its agent runs an older version that does not support diagnostics".to_string()
        }
        ClientError::Refused(problem) => problem.what.clone(),
        ClientError::Unreachable(_) | ClientError::Unknown(_) => "its agent did not respond".to_string(),
        ClientError::Address(_) | ClientError::Tls { .. } => why.to_string(),
        ClientError::InvalidResponse { why, .. } => format!("its agent sent an invalid response: {why}"),
    }
}
