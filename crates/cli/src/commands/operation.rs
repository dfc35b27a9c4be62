//! `operation`: lists, follows and cancels cluster-wide operations.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::endpoints;
use api::operations::{OperationList, OperationStatus};
use cluster::operation::{CutoverStep, OperationKind, Outcome};
use itertools::Itertools as _;

use crate::globals::Globals;
use crate::output::{self, print_done};

/// The shortest time between two lines about the same step.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `follow` tolerates agents that do not answer, as during a restart.
pub(super) const OUTAGE_LIMIT: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand)]
pub enum Args {
    /// Show the latest operation of each kind, with its step or outcome.
    List,
    /// Show the steps of an operation until it ends, and exit with 1 unless it completes.
    Follow {
        /// Kind of the operation, as shown by 'tanist operation list'.
        #[arg(value_parser = parse_kind)]
        kind: OperationKind,
    },
    /// Cancel a switchover, a restart, a rotation, a verification, a major upgrade or a restore in place.
    Cancel {
        /// Kind of the operation, as shown by 'tanist operation list'.
        #[arg(value_parser = parse_kind)]
        kind: OperationKind,
    },
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    match args {
        Args::List => {
            let list = list(globals).await?;
            let mut rows = vec![vec!["operation".to_string(), "state".to_string()]];
            rows.extend(
                list.operations.iter().map(|operation| vec![operation.kind.to_string(), describe(operation)]),
            );
            let table = output::table(&rows);
            output::finish(
                globals.json,
                &list,
                if list.operations.is_empty() { "No operation has run." } else { &table },
            )
        }
        Args::Follow { kind } => {
            let ended = follow(*kind, None, globals).await?;
            output::finish(globals.json, &ended, &format!("{kind}: {}", describe(&ended)))
        }
        Args::Cancel { kind } => {
            print_done(&globals.client()?.call(endpoints::cancel_operation(kind)).await?, globals.json)
        }
    }
}

/// Prints the steps of the major upgrade or restore in place `id`. Fails unless it completes or pauses.
pub(super) async fn follow_cutover(
    kind: OperationKind,
    id: u64,
    globals: &Globals,
) -> Result<OperationStatus> {
    globals.print_text(&format!(
        "Started. Ctrl-C does not stop it. To cancel it before the new primary starts, run 'tanist operation cancel {kind}'."
    ));
    follow(kind, Some(id), globals).await
}

pub(super) async fn remove_old_files(globals: &Globals) -> Result<ExitCode> {
    globals.confirm(
        "This removes the files that major upgrades and restores in place have replaced, on all members",
    )?;
    print_done(&globals.client()?.call(endpoints::remove_old_data()).await?, globals.json)
}

fn parse_kind(name: &str) -> Result<OperationKind, String> {
    let found = OperationKind::ALL.into_iter().find(|kind| kind.to_string() == name);
    found.ok_or_else(|| format!("expected one of: {}", OperationKind::ALL.iter().join(", ")))
}

/// Fetches the operations with a new client each time, because a password rotation replaces the API token.
pub(super) async fn list(globals: &Globals) -> Result<OperationList> {
    Ok(globals.client()?.best(endpoints::list_operations(), |list| list.revision).await?)
}

/// Returns the operations as of `revision` or later, as soon as an agent provides them.
async fn list_since(revision: u64, globals: &Globals) -> Result<OperationList> {
    let began = Instant::now();
    loop {
        match list(globals).await {
            Ok(list) if list.revision >= revision => return Ok(list),
            _ if began.elapsed() < OUTAGE_LIMIT => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(_) => {
                bail!("TAN0201: no agent knows the outcome of the operation. Check 'tanist operation list'")
            }
            Err(why) => bail!("{why}. The operation may still be running; check 'tanist operation list'"),
        }
    }
}

/// Follows the latest operation of this kind to its end, or the operation `id` until it ends or pauses.
pub(super) async fn follow(
    kind: OperationKind,
    id: Option<u64>,
    globals: &Globals,
) -> Result<OperationStatus> {
    let mut newest = if let Some(id) = id { list_since(id, globals).await? } else { list(globals).await? };
    let mut shown: Option<OperationStatus> = None;
    let mut printed = (String::new(), Instant::now());
    loop {
        let Some(mut operation) = newest.operations.into_iter().find(|operation| operation.kind == kind)
        else {
            bail!("TAN0134: no {kind} is on record. See 'tanist operation list'");
        };
        if let Some(id) = id {
            if operation.id != Some(id) {
                bail!("TAN0134: the {kind} has ended, and another has started. See 'tanist history'");
            }
            if operation.restored.as_ref().is_some_and(|copy| copy.host.is_some()) {
                return Ok(operation);
            }
        }
        // The detail is missing whenever a member is slow to report it.
        let same_step = shown.as_ref().filter(|shown| shown.step == operation.step);
        if same_step.is_none() && operation.step == Some(CutoverStep::Finish.to_string()) {
            globals.print_text(&format!("The {kind} has taken effect."));
        }
        operation.detail = operation.detail.take().or_else(|| same_step?.detail.clone());
        let line = format!("{kind}: {}", describe(&operation));
        match operation.outcome {
            Some(Outcome::Completed) => return Ok(operation),
            Some(_) => bail!("TAN0134: {line}. See 'tanist history'"),
            None if same_step.is_none()
                || (line != printed.0 && printed.1.elapsed() >= PROGRESS_INTERVAL) =>
            {
                globals.print_text(&line);
                printed = (line, Instant::now());
            }
            None => {}
        }
        shown = Some(operation);
        tokio::time::sleep(POLL_INTERVAL).await;
        newest = list_since(newest.revision, globals).await?;
    }
}

fn describe(operation: &OperationStatus) -> String {
    let state =
        operation.step.clone().or(operation.outcome.map(|outcome| outcome.to_string())).unwrap_or_default();
    let time = operation.at_ms.map(|at_ms| format!(" at {}", output::Clock::local().date_time(at_ms)));
    state
        + &time.unwrap_or_default()
        + &operation
            .error
            .as_ref()
            .or(operation.detail.as_ref())
            .map(|why| format!(" ({why})"))
            .unwrap_or_default()
}
