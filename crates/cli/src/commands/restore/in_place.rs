//! `restore --in-place` and `restore --undo`: take the running cluster to another point in time.

use std::process::ExitCode;

use anyhow::{Result, bail};
use api::backups::{RestoreBody, RestoreSummary, ResumeRestoreBody};
use api::endpoints;
use api::operations::OperationStatus;
use backup::Recovery;
use cluster::operation::{OperationKind, RestoredCopy};
use postgres::roles::SUPERUSER;
use serde_json::{Value, json};

use crate::commands::operation::{self, follow_cutover};
use crate::globals::Globals;
use crate::output;

const KIND: OperationKind = OperationKind::RestoreInPlace;

pub async fn run(body: RestoreBody, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    if !body.dry_run && !body.pause && !globals.yes {
        let check = RestoreBody { dry_run: true, ..body.clone() };
        let planned = client.call(endpoints::restore_in_place(&check)).await?;
        globals.confirm(describe("This restores", &planned).trim_end_matches('.'))?;
    }
    let summary = client.call(endpoints::restore_in_place(&body)).await?;
    let mut document = serde_json::to_value(&summary)?;
    document["changed"] = json!(!body.dry_run);
    document["state"] = json!(if body.dry_run { "planned" } else { "restored" });
    let Some(id) = summary.operation else {
        let text = format!("{}\nNothing was changed.", describe("Would restore", &summary));
        return output::finish(globals.json, &document, &text);
    };
    if globals.yes || body.pause {
        globals.print_text(&describe("Restoring", &summary));
    }
    report(follow_cutover(KIND, id, globals).await?, &summary.target, document, globals)
}

pub async fn resume(globals: &Globals) -> Result<ExitCode> {
    let running = operation::list(globals).await?.operations.into_iter().find(|it| it.kind == KIND);
    let Some(OperationStatus { id: Some(id), restored: Some(copy), outcome: None, .. }) = running else {
        bail!("TAN1155: no restore in place is paused. See 'tanist operation list'");
    };
    globals.confirm(&format!(
        "This replaces the database with the restored copy, and discards all later commits. {}",
        last_commit(copy.last_commit.as_deref(), &copy.backup_ended)
    ))?;
    globals.client()?.call(endpoints::resume_restore(&ResumeRestoreBody { operation: id })).await?;
    let ended = operation::follow(KIND, None, globals).await?;
    report(ended, "the target", json!({ "changed": true, "state": "restored" }), globals)
}

/// Says how recent a restored database is. Recovery knows no time unless it has replayed the end of a transaction.
pub fn last_commit(time: Option<&str>, backup_ended: &str) -> String {
    match time {
        Some(at) => format!("The last transaction ended at {at}"),
        None => format!("The backup ended at {backup_ended}"),
    }
}

fn report(ended: OperationStatus, target: &str, mut document: Value, globals: &Globals) -> Result<ExitCode> {
    document["problem"] = json!(ended.error);
    let mut time = String::new();
    if let Some(copy) = &ended.restored {
        document["last_commit"] = json!(copy.last_commit);
        time = format!(" {}.", last_commit(copy.last_commit.as_deref(), &copy.backup_ended));
    }
    if let Some(RestoredCopy { member, host: Some(host), .. }) = &ended.restored {
        document["state"] = json!("paused");
        document["member"] = json!(member);
        document["host"] = json!(host);
        document["port"] = json!(Recovery::PORT);
        document["user"] = json!(SUPERUSER);
        let text = format!(
            "Paused at {target}.{time} The cluster still serves its current data.\n\n\
             On {member}, connect with: psql -h {} -p {} -U {SUPERUSER} DATABASE\n\
             Discard:  tanist restore --in-place --cancel\n\
             Complete: tanist restore --in-place --resume",
            output::shell_word(host),
            Recovery::PORT
        );
        return output::finish(globals.json, &document, &text);
    }
    let text = format!(
        "Restored the cluster to {target}.{time}{}\nThe other standbys rejoin and a full backup runs in the background. \
         'tanist restore --remove-old' frees the space of the replaced files.",
        ended.error.map(|why| format!("\nWarning: {why}")).unwrap_or_default()
    );
    output::finish(globals.json, &document, &text)
}

fn describe(verb: &str, summary: &RestoreSummary) -> String {
    let RestoreSummary { target, backup, timeline, .. } = summary;
    let members: Vec<String> = summary.members.iter().map(ToString::to_string).collect();
    format!(
        "{verb} the cluster to {target}, from backup {backup} along timeline {timeline}.\n\
         The copy takes about {} on {}, and is made while the cluster serves.\n{}",
        output::bytes(summary.database_bytes),
        members.join(" and "),
        summary.notices.join("\n")
    )
}
