//! `upgrade`: a major upgrade of PostgreSQL, and the tasks that are left to the operator afterward.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, anyhow, bail};
use api::upgrade::{CHECK_EXPIRED, StartUpgradeBody, UpgradeBody, UpgradeCheck};
use api::{Client, ClientError, endpoints};
use cluster::CommandRefusal;
use cluster::operation::OperationKind;
use failover::backup::WAY_BACK_DAYS;
use itertools::Itertools as _;
use serde_json::json;

use super::backup::list::earlier_window;
use super::operation::{OUTAGE_LIMIT, POLL_INTERVAL, follow_cutover, remove_old_files};
use crate::globals::Globals;
use crate::output::{self, sentence, shell_word, span};

/// The flags that apply only with `--to`.
const UPGRADE_FLAGS: [&str; 7] = [
    "pg_bin",
    "accept_pause",
    "skip_unreachable",
    "drop_slots",
    "detach_standby_clusters",
    "sql_file",
    "no_wait",
];
/// Half of what the API accepts in a request, which leaves room for escapes.
const SQL_BYTES_MAX: u64 = 32 << 10;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("task").required(true))]
pub struct Args {
    /// Upgrade to this major version, such as 18.
    #[arg(long, group = "task", value_name = "MAJOR")]
    to: Option<u32>,
    /// Directory of the new programs on every data member [default: search the usual locations].
    #[arg(long, value_name = "DIR")]
    pg_bin: Option<String>,
    /// Show what would happen without changing anything.
    #[arg(long, conflicts_with = "remove_old")]
    dry_run: bool,
    /// Proceed even if the pause may outlast the timeouts of the proxies.
    #[arg(long)]
    accept_pause: bool,
    /// Proceed without unreachable members, which are re-cloned when they return.
    #[arg(long)]
    skip_unreachable: bool,
    /// Proceed although logical replication slots are lost, as they are from versions before 17.
    #[arg(long)]
    drop_slots: bool,
    /// Proceed although standby clusters must be created again.
    #[arg(long)]
    detach_standby_clusters: bool,
    /// Run this psql script on the new primary, for up to 10 s, before clients are released.
    #[arg(long, value_name = "FILE")]
    sql_file: Option<PathBuf>,
    /// Return once the checks have passed and the upgrade has started.
    #[arg(long)]
    no_wait: bool,
    /// Update the extensions in all databases to their default versions.
    #[arg(long, group = "task", conflicts_with_all = UPGRADE_FLAGS)]
    update_extensions: bool,
    /// Remove the files of the previous version from all members.
    #[arg(long, group = "task", conflicts_with_all = UPGRADE_FLAGS)]
    remove_old: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    match args.to {
        Some(to) => upgrade(args, to, globals).await,
        None if args.remove_old => remove_old_files(globals).await,
        None => update_extensions(args.dry_run, globals).await,
    }
}

async fn upgrade(args: &Args, to: u32, globals: &Globals) -> Result<ExitCode> {
    let Args { accept_pause, skip_unreachable, drop_slots, detach_standby_clusters, .. } = *args;
    let pg_bin = args.pg_bin.clone();
    let sql = args.sql_file.as_deref().map(read_sql).transpose()?;
    let body =
        UpgradeBody { to, pg_bin, accept_pause, skip_unreachable, drop_slots, detach_standby_clusters, sql };
    let client = globals.client()?;
    let mut check = wait_for_check(&client, &body, globals).await?;
    let finish = |check: &UpgradeCheck, changed: bool, said: String| {
        let mut document = output::with_changed(check, changed)?;
        document["dry_run"] = args.dry_run.into();
        document["said"] = said.as_str().into();
        output::finish(globals.json, &document, &sentence(&said))
    };
    if !check.refusals.is_empty() {
        bail!("{}\nNothing was changed.", check.refusals.join("\n"));
    }
    if check.from == to {
        return finish(&check, false, format!("the cluster already runs PostgreSQL {to}"));
    }
    let what = format!("from PostgreSQL {} to {to}", check.from);
    if check.operation.is_none() {
        globals.print_text(&describe(&check));
        if let Some(file) = &args.sql_file {
            globals.print_text(&format!(
                "{} runs before clients are released. It has not been checked.",
                file.display()
            ));
        }
        if args.dry_run {
            return finish(&check, false, format!("the cluster can be upgraded {what}"));
        }
        globals.confirm(&format!("The upgrade {what} can be undone only from a backup"))?;
        check = client.call(endpoints::start_upgrade(&StartUpgradeBody { check: check.id })).await?;
    }
    let Some(id) = check.operation.filter(|_| !args.no_wait && !args.dry_run) else {
        let said = format!("the upgrade {what} is running; see 'tanist operation follow major-upgrade'");
        return finish(&check, !args.dry_run, said);
    };
    if let Some(problem) = follow_cutover(OperationKind::MajorUpgrade, id, globals).await?.error {
        globals.print_text(&format!("Warning: {problem}."));
        check.warnings.push(problem);
    }
    let status = finish(&check, true, format!("upgraded {what}"));
    if !check.extension_updates.is_empty() {
        globals.print_text("Update the extensions with 'tanist upgrade --update-extensions'.");
    }
    globals.print_text("Remove the old files with 'tanist upgrade --remove-old'.");
    if !globals.json {
        globals.print_text(&way_back(&client, check.from).await);
    }
    status
}

fn read_sql(file: &Path) -> Result<String> {
    text_file::read_at_most(file, SQL_BYTES_MAX).map_err(|why| {
        anyhow!("TAN1136: could not read {}: {why}. Nothing was changed; correct --sql-file", file.display())
    })
}

/// How to return to the version `major`, according to what the repository holds now.
async fn way_back(client: &Client, major: u32) -> String {
    let windows = match client.call(endpoints::list_backups()).await {
        Ok(list) => list.earlier_windows,
        Err(ClientError::Refused(why)) if why.code == CommandRefusal::BackupsOff.code() => Vec::new(),
        Err(why) => return format!("Warning: could not check the way back to PostgreSQL {major}: {why}"),
    };
    let Some(window) = windows.iter().find(|window| window.postgres_major == major) else {
        return format!("Tanist has no backup with which to return to PostgreSQL {major}.");
    };
    format!(
        "{}.\nTo return to it, without the commits made since the upgrade:\n  \
         On every host: stop Tanist, and move data_dir and its configuration aside. Keep any backup key\n  \
         On one host:   tanist restore {} --pg-bin OLD_BIN --name NAME --address HOST\n  \
         Then start it, and join the others. See handbook/return-from-an-upgrade.md in the manual.",
        earlier_window(window),
        window.restore_arguments.iter().map(shell_word).join(" ")
    )
}

/// Starts the checks, and prints their steps until they end.
async fn wait_for_check(client: &Client, body: &UpgradeBody, globals: &Globals) -> Result<UpgradeCheck> {
    let mut check = client.call(endpoints::check_upgrade(body)).await?;
    let (mut answered, mut shown) = (Instant::now(), String::new());
    while let Some(step) = check.step.clone() {
        if step != shown {
            globals.print_text(&sentence(&step));
        }
        shown = step;
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.call(endpoints::show_upgrade_check(check.id)).await {
            Ok(now) => (check, answered) = (now, Instant::now()),
            Err(ClientError::Refused(why)) if why.code == CHECK_EXPIRED => bail!(ClientError::Refused(why)),
            Err(why) if answered.elapsed() > OUTAGE_LIMIT => bail!(why),
            Err(_) => {}
        }
    }
    Ok(check)
}

fn describe(check: &UpgradeCheck) -> String {
    let mut lines = vec![format!(
        "Expected pause: {}. Proxies hold clients for {}, and the upgrade is rolled back after {}.",
        span(check.expected_pause_ms.unwrap_or_default()),
        span(check.hold_ms),
        span(check.pause_limit_ms.unwrap_or_default()),
    )];
    if let Some(label) = &check.way_back {
        lines.push(format!("Way back: backup {label} and its WAL are kept for {WAY_BACK_DAYS} days."));
    }
    lines.extend(check.extension_updates.iter().map(|update| format!("To update afterward: {update}.")));
    lines.extend(check.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    lines.join("\n")
}

async fn update_extensions(dry_run: bool, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    let (updates, mut failures) = (client.call(endpoints::list_extension_updates()).await?, Vec::new());
    for update in &updates {
        globals.print_text(&format!("{} {update}.", if dry_run { "Would update" } else { "Updating" }));
        // One extension that cannot be updated must not hold up the others.
        if !dry_run && let Err(why) = client.call(endpoints::update_extension(update)).await {
            failures.push(why.to_string());
        }
    }
    if !failures.is_empty() {
        bail!(failures.join("\n"));
    }
    let changed = !dry_run && !updates.is_empty();
    let said =
        if changed || updates.is_empty() { "all extensions are up to date" } else { "nothing was changed" };
    let document =
        json!({ "said": said, "changed": changed, "dry_run": dry_run, "extension_updates": updates });
    output::finish(globals.json, &document, &sentence(said))
}
