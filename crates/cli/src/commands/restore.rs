//! `restore`: creates a cluster on this host from a backup, or pauses at the target for inspection.

mod in_place;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use api::backups::RestoreBody;
use backup::Recovery;
use cluster::NodeId;
use cluster::operation::OperationKind;
use cluster::report::Progress;
use host_config::RestoreSection;
use host_setup::host::HostLayout;
use host_setup::host::restore::{self, NewHost, Outcome, Request, Summary};
use os::sync::Mutex;
use postgres::roles::SUPERUSER;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::backup::AccessFiles;
use super::operation::{self, remove_old_files};
use crate::globals::Globals;
use crate::output::{self, shell_word};
use crate::setup::{HostArgs, StoreArgs, cluster_name, connect_hint, hand_over_unit, start_command};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The options that act on an existing restore.
const LATER: [&str; 3] = ["resume", "cancel", "remove_old"];
/// The options that apply only to a new cluster.
const NEW_CLUSTER: [&str; 9] = [
    "repository",
    "AccessFiles",
    "stanza",
    "tablespace",
    "disable_jobs",
    "name",
    "cluster",
    "StoreArgs",
    "HostArgs",
];

#[derive(clap::Args)]
pub struct Args {
    /// Restore the running cluster from its own repository, and discard all commits after the target.
    #[arg(long, conflicts_with_all = NEW_CLUSTER)]
    in_place: bool,
    /// Return the running cluster to the state that the last restore in place replaced.
    #[arg(long, conflicts_with_all = NEW_CLUSTER, conflicts_with_all = ["to", "timeline", "remove_old"])]
    undo: bool,
    /// Delete the data files that a restore in place replaced. --undo does not need them.
    #[arg(long, conflicts_with_all = NEW_CLUSTER, conflicts_with_all = ["resume", "cancel"])]
    remove_old: bool,
    /// Backup repository to read: a directory, or an s3://, azure:// or gs:// address.
    #[arg(long, required_unless_present_any = LATER, required_unless_present_any = ["in_place", "undo"], conflicts_with_all = LATER)]
    repository: Option<String>,
    /// Where to stop: a time with a time zone, an LSN, a backup label, a restore point (NAME or name:NAME), or
    /// 'latest'.
    #[arg(long, value_name = "TARGET", required_unless_present_any = LATER, required_unless_present = "undo", conflicts_with_all = LATER)]
    to: Option<String>,
    #[command(flatten)]
    files: AccessFiles,
    /// Stanza of the source cluster [default: the only one].
    #[arg(long, conflicts_with_all = LATER)]
    stanza: Option<String>,
    /// Backup to start from [default: chosen for the target].
    #[arg(long, value_name = "LABEL", conflicts_with_all = LATER)]
    backup: Option<String>,
    /// Timeline to recover along [default: the newest with archived WAL; in place, the one that was current at
    /// a target time].
    #[arg(long, value_name = "ID", conflicts_with_all = LATER)]
    timeline: Option<u32>,
    /// Restore a tablespace into this empty directory; may be repeated [default: below --data-dir].
    #[arg(long, value_name = "NAME=DIR", value_parser = mapping, conflicts_with_all = LATER)]
    tablespace: Vec<(String, PathBuf)>,
    /// Keep pg_cron, pg_partman and TimescaleDB from running their scheduled jobs in the new cluster.
    #[arg(long, conflicts_with_all = LATER)]
    disable_jobs: bool,
    /// Make the checks and show the plan, without restoring.
    #[arg(long, conflicts_with_all = LATER)]
    dry_run: bool,
    /// Stop at the target, and leave a server without a network listener for queries. For a new cluster on a
    /// member, also give another --data-dir.
    #[arg(long, conflicts_with_all = LATER)]
    pause: bool,
    /// Complete the paused or failed restore in --data-dir, or the paused one with --in-place.
    #[arg(long, conflicts_with_all = ["cancel", "AccessFiles"])]
    resume: bool,
    /// Stop and delete the paused or interrupted restore in --data-dir, or the one with --in-place.
    #[arg(long, conflicts_with = "AccessFiles")]
    cancel: bool,
    /// Member name of this host; required to create the cluster. Give the other host options together with it.
    #[arg(long)]
    name: Option<NodeId>,
    /// Name of the new cluster.
    #[arg(long, default_value = "main", value_parser = cluster_name)]
    cluster: String,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    host: HostArgs,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    if args.remove_old {
        return remove_old_files(globals).await;
    }
    let is_in_place = args.in_place || args.undo;
    if is_in_place && args.resume {
        return in_place::resume(globals).await;
    }
    if is_in_place && args.cancel {
        return operation::run(&operation::Args::Cancel { kind: OperationKind::RestoreInPlace }, globals)
            .await;
    }
    if is_in_place {
        let (to, backup) = (args.to.clone(), args.backup.clone());
        let body = RestoreBody {
            to,
            undo: args.undo,
            backup,
            timeline: args.timeline,
            dry_run: args.dry_run,
            pause: args.pause,
        };
        return in_place::run(body, globals).await;
    }
    let data_dir = args.host.data_dir()?;
    if args.cancel {
        let changed = restore::cancel(&data_dir).await?;
        let what = if changed { "Canceled the restore" } else { "There is no restore to cancel" };
        let text = format!("{what} in {}.", data_dir.display());
        return output::finish(globals.json, &json!({ "state": "canceled", "changed": changed }), &text);
    }
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // A lost SSH connection must not end hours of work.
    let _hangup = signal(SignalKind::hangup())?;
    let ended = tokio::select! {
        ended = execute(args, &data_dir) => Some(ended?),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
    };
    let Some((summary, outcome)) = ended else {
        if !args.dry_run {
            restore::discard_unfinished(&data_dir).await?;
        }
        bail!(
            "TAN1060: the restore was interrupted. Repeat the command, or use --cancel to remove anything that is left"
        );
    };
    print(&summary, outcome, &data_dir, globals.json)
}

async fn execute(args: &Args, data_dir: &Path) -> Result<(Summary, Outcome)> {
    let shown = Mutex::new((String::new(), Instant::now()));
    let report = |Progress { what, percent, detail }: Progress| {
        let mut shown = shown.lock();
        if what == backup::WARNING || shown.0 != what || shown.1.elapsed() >= PROGRESS_INTERVAL {
            let percent = percent.map(|percent| format!(" ({percent}%)")).unwrap_or_default();
            // A closed terminal must not end the restore.
            let _ = writeln!(std::io::stderr(), "{what}: {detail}{percent}");
            *shown = (what, Instant::now());
        }
    };
    let host = new_host(args)?;
    if args.resume {
        return Ok(restore::resume(data_dir, host, &report).await?);
    }
    let source = RestoreSection {
        repository: args.repository.clone().unwrap_or_default(),
        to: args.to.clone().unwrap_or_default(),
        disable_jobs: args.disable_jobs,
        stanza: args.stanza.clone(),
        backup: args.backup.clone(),
        timeline: args.timeline,
        tablespaces: args.tablespace.iter().cloned().collect(),
        ..args.files.section()
    };
    let pg_bin = args.host.pg_bin.as_deref().map(std::path::absolute).transpose()?;
    let request = Request { source, data_dir: data_dir.to_owned(), pg_bin, host, pause: args.pause };
    Ok(if args.dry_run {
        restore::dry_run(&request, &report).await?
    } else {
        restore::start(&request, &report).await?
    })
}

fn new_host(args: &Args) -> Result<Option<NewHost>> {
    let Some(name) = args.name.clone() else {
        ensure!(args.host.address.is_none(), "TAN1059: --address requires --name. Nothing was changed");
        return Ok(None);
    };
    let layout = HostLayout { store: args.store.store()?, ..args.host.layout(None)? };
    Ok(Some(NewHost { layout, cluster: args.cluster.clone(), name }))
}

fn print(summary: &Summary, outcome: Outcome, data_dir: &Path, json: bool) -> Result<ExitCode> {
    let mut document = serde_json::to_value(summary)?;
    let (state, changed, verb, next) = match outcome {
        Outcome::Planned => ("planned", false, "Would restore to", "Nothing was changed.".to_string()),
        Outcome::Paused { sockets, changed, has_host } => {
            document["host"] = json!(sockets.to_string_lossy());
            document["port"] = json!(Recovery::PORT);
            document["user"] = json!(SUPERUSER);
            ("paused", changed, "Paused at", while_paused(&sockets, data_dir, has_host))
        }
        Outcome::Restored(path) => {
            hand_over_unit(&path)?;
            let start = start_command(&path);
            document["config"] = json!(path);
            document["start"] = json!(start);
            let next = format!(
                "This host is the first member of a new cluster. Backups are off, and the new password of \
                 {SUPERUSER} is in {}.\n\nStart it:         {start}\nAdd another host: tanist member add NAME\n\n{}",
                data_dir.join("secrets").join(postgres::secrets::SUPERUSER_FILE).display(),
                connect_hint(true)
            );
            ("restored", true, "Restored to", next)
        }
    };
    document["state"] = json!(state);
    document["changed"] = json!(changed);
    let mut lines = vec![format!("{verb} {}", position(summary))];
    lines.extend(
        summary.tablespaces.iter().map(|(name, dir)| format!("Tablespace {name}: {}", dir.display())),
    );
    lines.extend(summary.notices.iter().cloned());
    lines.push(next);
    output::finish(json, &document, &lines.join("\n"))
}

fn position(summary: &Summary) -> String {
    let Summary { backup, timeline, target, .. } = summary;
    let place = if summary.is_restore_point {
        format!("restore point '{target}'")
    } else {
        summary.lsn.as_ref().unwrap_or(target).clone()
    };
    let time = in_place::last_commit(summary.last_commit.as_deref(), &summary.backup_ended);
    format!("{place}, from backup {backup} on timeline {timeline}. {time}.")
}

fn while_paused(sockets: &Path, data_dir: &Path, has_host: bool) -> String {
    let server = format!("-h {} -p {} -U {SUPERUSER}", shell_word(sockets), Recovery::PORT);
    let (dir, host) = (shell_word(data_dir), if has_host { "" } else { " --name NAME --address HOST" });
    format!(
        "\nConnect:      psql {server} DATABASE\n\
         Dump a table: pg_dump {server} -t TABLE DATABASE\n\
         Discard:      tanist restore --cancel --data-dir {dir}\n\
         Complete:     tanist restore --resume --data-dir {dir}{host}"
    )
}

fn mapping(text: &str) -> Result<(String, PathBuf), &'static str> {
    text.split_once('=').map(|(name, dir)| (name.into(), dir.into())).ok_or("expected NAME=DIR")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_the_restore_point_and_falls_back_to_backup_end_time() {
        let summary = Summary {
            target: "x".into(),
            is_restore_point: true,
            backup_ended: "noon".into(),
            ..Summary::default()
        };
        let text = position(&summary);
        assert!(text.starts_with("restore point 'x'") && text.ends_with("noon."), "{text}");
    }
}
