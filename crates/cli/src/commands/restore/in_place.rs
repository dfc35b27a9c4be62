//! `restore --in-place` and `restore --undo`: take the running cluster to another point in time.

use std::process::ExitCode;

use anyhow::Result;
use api::backups::{RestoreBody, RestoreSummary};
use api::endpoints;
use cluster::operation::OperationKind;
use serde_json::json;

use crate::commands::operation::follow_cutover;
use crate::globals::Globals;
use crate::output;

pub async fn run(body: RestoreBody, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    if !body.dry_run && !globals.yes {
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
    if globals.yes {
        globals.print_text(&describe("Restoring", &summary));
    }
    let problem = follow_cutover(OperationKind::RestoreInPlace, id, globals).await?.error;
    document["problem"] = json!(problem);
    let text = format!(
        "Restored the cluster to {}.{}\nThe other standbys rejoin and a full backup runs in the background. 'tanist \
         restore --remove-old' frees the space of the replaced files.",
        summary.target,
        problem.map(|why| format!("\nWarning: {why}")).unwrap_or_default()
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
