//! `settings`: shows and changes the cluster settings. A change is applied to the current settings, validated
//! by every member's PostgreSQL, and then committed.

mod apply;
mod assign;
mod editor;
mod hba;

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use api::settings::{self, RestartParameter, SettingsBody, SettingsDocument, SettingsOutcome};
use api::{Client, endpoints};
use cluster::policy::CATCH_ALL_OFF;
use cluster::{NodeId, Settings};
use postgres::config::hba::AuthFileKind;

use self::assign::{assign_all, assign_to_member};
use self::editor::edited;
use crate::globals::Globals;
use crate::output::{self, Clock};

#[derive(clap::Subcommand)]
pub enum Args {
    /// Show all cluster settings, in the TOML format that 'edit' and 'diff' read.
    Show,
    /// Change cluster settings, PostgreSQL parameters, or backup or proxy settings.
    Set {
        /// An assignment or a line of postgresql.conf. An empty value resets the setting.
        #[arg(required = true, value_name = "NAME=VALUE")]
        pairs: Vec<String>,
        /// Set PostgreSQL parameters on this member only.
        #[arg(long)]
        member: Option<NodeId>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Edit the settings in $EDITOR, or replace them from a file.
    Edit {
        /// Apply this file instead of opening an editor.
        file: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Set the keys that a file contains, and keep all others.
    Apply(apply::Args),
    /// Compare the current settings with an earlier revision or a file.
    Diff {
        /// A revision from 'settings history', or a file [default: the previous revision].
        with: Option<String>,
    },
    /// List recent revisions of the settings and what each changed.
    History,
    /// Restore an earlier revision of the settings.
    Undo {
        /// A revision from 'settings history' [default: the previous revision].
        revision: Option<u64>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// List or change who may connect: the pg_hba.conf rules of every member and proxy.
    Hba(HbaArgs),
    /// List or change the user name maps (pg_ident.conf) of every member.
    Ident {
        #[command(subcommand)]
        command: Option<LineCommand>,
    },
}

#[derive(Clone, Copy, clap::Args)]
pub struct ChangeArgs {
    /// Validate the change without applying it.
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::Args)]
pub struct HbaArgs {
    #[command(subcommand)]
    command: Option<HbaCommand>,
    /// With --json, list the built-in rules too.
    #[arg(long)]
    all: bool,
}

#[derive(clap::Subcommand)]
enum HbaCommand {
    #[command(flatten)]
    Line(LineCommand),
    /// Allow or refuse password logins by clients that match no rule.
    CatchAll {
        /// Use 'on' to allow these logins, or 'off' to refuse them.
        #[arg(action = clap::ArgAction::Set, value_parser = on_or_off)]
        #[arg(value_name = "on|off", hide_possible_values = true)]
        on: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(clap::Subcommand)]
pub enum LineCommand {
    /// Add a line after the existing lines.
    Add {
        /// The complete line, quoted as one argument.
        line: String,
        /// Insert the line before the existing lines; the first match is used.
        #[arg(long)]
        first: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove a line.
    Remove {
        /// The complete line, quoted as one argument.
        line: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    // Use the newest response, because a partitioned agent returns stale settings.
    let mut now = client.best(endpoints::show_settings(), |d| d.since).await?;
    if matches!(args, Args::Show) {
        // An older agent does not report this field.
        now.failure_detection_ms = now.settings.timing.suspicion_ms;
    }
    match args {
        Args::Show if globals.json => output::print(&serde_json::to_string(&now)?),
        Args::Show => show(&now),
        Args::Diff { with } => return diff(&now, with.as_deref(), globals.json),
        Args::History if globals.json => output::print(&serde_json::to_string(&now.old)?),
        Args::History => history(&now),
        Args::Set { pairs, member, change } => {
            let mut wanted = now.settings.clone();
            let assigned = match member {
                Some(member) => assign_to_member(&mut wanted, member, pairs).map(|()| Vec::new()),
                None => assign_all(&mut wanted, pairs),
            };
            let remarks = assigned.map_err(|why| anyhow::anyhow!("TAN0031: {why}. Nothing was changed"))?;
            check_level(&now, &wanted)?;
            let mut outcome = put(client, wanted, &now, *change).await?;
            outcome.remarks.extend(remarks);
            print_result(&outcome, globals.json)?;
        }
        Args::Edit { file, change } => {
            let Some(text) = edited(&now, file.as_deref(), globals.yes)? else {
                let (said, dry_run) = ("nothing was changed".to_string(), change.dry_run);
                let outcome =
                    SettingsOutcome { said, since: now.since, dry_run, ..SettingsOutcome::default() };
                return output::finish(globals.json, &outcome, "Nothing was changed.");
            };
            let is_outdated = text.from != now.since && text.settings != now.settings;
            if let Some(file) = file.as_ref().filter(|_| is_outdated && !globals.yes) {
                bail!(
                    "TAN0129: file '{file}' is based on revision {} according to its first line, but the current revision is {}. Nothing was changed; review it with 'tanist settings diff {file}', and pass --yes to apply it",
                    text.from,
                    now.since
                );
            }
            check_level(&now, &text.settings)?;
            let asked = put(client, text.settings.clone(), &now, *change).await;
            print_result(&asked.map_err(|why| text.rejection_error(&why))?, globals.json)?;
            text.remove_temporary_file();
        }
        Args::Undo { revision, change } => {
            let wanted = undone(&now, *revision)?;
            print_result(&put(client, wanted, &now, *change).await?, globals.json)?;
        }
        Args::Apply(args) => apply::run(client, &now, args, globals).await?,
        Args::Hba(args) => hba(client, &now, args, globals.json).await?,
        Args::Ident { command } => {
            lines(client, &now, AuthFileKind::Ident, command.as_ref(), globals.json).await?
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Applies `change` to the current settings.
pub async fn update(client: &Client, change: impl FnOnce(&mut Settings)) -> Result<SettingsOutcome> {
    let now = client.best(endpoints::show_settings(), |d| d.since).await?;
    let mut wanted = now.settings.clone();
    change(&mut wanted);
    check_level(&now, &wanted)?;
    Ok(put(client, wanted, &now, ChangeArgs { dry_run: false }).await?)
}

fn on_or_off(text: &str) -> Result<bool, &'static str> {
    settings::value::boolean(text).ok_or("expected 'on' or 'off'")
}

fn show(now: &SettingsDocument) {
    output::print(settings::to_text(&now.settings, now.since).trim_end());
    for (node, why) in &now.proxies_pending {
        output::print(&format!("# Proxy of {node}: {} (TAN0631)", why.replace('\n', " ")));
    }
}

/// Rejects settings that need a higher compatibility level than the cluster has. An older agent would
/// silently drop them.
fn check_level(now: &SettingsDocument, wanted: &Settings) -> Result<()> {
    let Some(level) = wanted.level().filter(|level| *level > now.level) else { return Ok(()) };
    let what = match level {
        cluster::policy::SESSION_LEVEL.. => "these settings",
        cluster::backup::BACKUP_LEVEL => "backup settings",
        _ => "proxy settings, turning off the catch-all, and '@' at the start of a word in a rule",
    };
    bail!(
        "TAN0130: {what} require compatibility level {level}, which the cluster reaches when every member runs this version. Nothing was changed"
    )
}

async fn put(
    client: &Client,
    settings: Settings,
    now: &SettingsDocument,
    change: ChangeArgs,
) -> Result<SettingsOutcome, api::ClientError> {
    let warning = upgrade_warning(now, &settings);
    let has_backups = settings.backup.is_enabled();
    // `failure_detection_ms` was already converted to `timing` settings, which older agents accept too.
    let body = SettingsBody {
        settings: Some(settings),
        failure_detection_ms: None,
        from: Some(now.since),
        dry_run: change.dry_run,
    };
    let mut outcome = client.call(endpoints::set_settings(&body).idempotent()).await?;
    // An older agent omits `changed`, which then reads as true.
    outcome.changed &= !outcome.dry_run;
    outcome.remarks.extend(warning.map(String::from));
    if has_backups && outcome.restart.iter().any(|parameter| parameter.name == "archive_mode") {
        outcome
            .remarks
            .push("No backup is taken and no WAL is archived until you run 'tanist restart'.".into());
    }
    Ok(outcome)
}

/// Warns when failure detection is changed on an agent too old to report `failure_detection_ms`. Such an
/// agent keeps fixed timeouts for some faults.
fn upgrade_warning(now: &SettingsDocument, wanted: &Settings) -> Option<&'static str> {
    let changed = wanted.timing.suspicion_ms != now.settings.timing.suspicion_ms;
    (changed && now.failure_detection_ms == 0).then_some(
        "The agent runs an older version. Upgrade all members for failure_detection_ms to take full effect.",
    )
}

async fn hba(client: &Client, now: &SettingsDocument, args: &HbaArgs, json: bool) -> Result<()> {
    match &args.command {
        None if json && !args.all => output::print(&serde_json::to_string(&now.settings.hba)?),
        None => {
            let mut all = hba::listing(client, &now.settings).await?;
            all.retain(|line| !json || !line.starts_with('#'));
            output::print(&if json { serde_json::to_string(&all)? } else { all.join("\n") });
        }
        Some(HbaCommand::Line(command)) => lines(client, now, AuthFileKind::Hba, Some(command), json).await?,
        Some(HbaCommand::CatchAll { on, change }) => {
            let mut wanted = now.settings.clone();
            wanted.hba.retain(|line| line != CATCH_ALL_OFF);
            wanted.hba.extend((!on).then(|| CATCH_ALL_OFF.to_string()));
            check_level(now, &wanted)?;
            print_result(&put(client, wanted, now, *change).await?, json)?;
        }
    }
    if args.command.is_some() && !json {
        hba::warn(client).await;
    }
    Ok(())
}

/// Lists, adds or removes lines of `pg_hba.conf` or `pg_ident.conf`.
async fn lines(
    client: &Client,
    now: &SettingsDocument,
    file: AuthFileKind,
    command: Option<&LineCommand>,
    json: bool,
) -> Result<()> {
    let mut wanted = now.settings.clone();
    let lines = if file == AuthFileKind::Hba { &mut wanted.hba } else { &mut wanted.ident };
    let mut warning = None;
    let change = match command {
        None if json => {
            output::print(&serde_json::to_string(lines)?);
            return Ok(());
        }
        None => {
            lines.iter().for_each(|line| output::print(line));
            return Ok(());
        }
        Some(LineCommand::Add { line, first, change }) => {
            let line = line.trim().to_string();
            if !lines.contains(&line) {
                let end = lines.iter().position(|l| l == CATCH_ALL_OFF).unwrap_or(lines.len());
                let at = if *first { 0 } else { end };
                warning = hba::shadowed(&lines[..at], &line).filter(|_| file == AuthFileKind::Hba);
                if warning.is_none() && file == AuthFileKind::Hba {
                    warning = hba::lockout(client, &line).await;
                }
                lines.insert(at, line);
            } else if *first && lines.first() != Some(&line) {
                bail!(
                    "TAN0033: the line already exists, but is not first. Nothing was changed; remove it and add it again"
                );
            }
            *change
        }
        Some(LineCommand::Remove { line, change }) => {
            // The comparison ignores differences in whitespace.
            let words = |text: &str| text.split_whitespace().map(ToString::to_string).collect::<Vec<_>>();
            let before = lines.len();
            lines.retain(|l| words(l) != words(line));
            // Refuse to remove a line that never existed: it is probably mistyped, and the intended rule
            // would stay in effect.
            let existed = now.old.iter().any(|old| {
                let lines = if file == AuthFileKind::Hba { &old.settings.hba } else { &old.settings.ident };
                lines.iter().any(|l| words(l) == words(line))
            });
            if lines.len() == before && !existed {
                bail!(
                    "TAN0033: the line does not exist. List the lines with 'tanist settings hba' or 'tanist settings ident'. Nothing was changed"
                );
            }
            *change
        }
    };
    let mut outcome = put(client, wanted, now, change).await?;
    outcome.remarks.extend(warning);
    print_result(&outcome, json)
}

/// The settings of `revision`, or before the last change. Accepting a problem is not such a change.
fn undone(now: &SettingsDocument, revision: Option<u64>) -> Result<Settings> {
    let restored = |old: &Settings| Settings {
        accepted_problems: now.settings.accepted_problems.clone(),
        ..old.clone()
    };
    if let Some(revision) = revision {
        return of_revision(now, revision).map(restored);
    }
    let earlier = now.old.iter().rev().map(|old| restored(&old.settings)).find(|old| *old != now.settings);
    earlier.context("TAN0032: the settings have no earlier revision. Nothing was changed")
}

fn of_revision(now: &SettingsDocument, revision: u64) -> Result<&Settings> {
    let known = now.old.iter().map(|old| (old.since, &old.settings));
    match known.chain([(now.since, &now.settings)]).find(|(since, _)| *since == revision) {
        Some((_, settings)) => Ok(settings),
        None => bail!(
            "TAN0032: settings revision {revision} does not exist or is no longer retained. List the revisions with 'tanist settings history'"
        ),
    }
}

fn diff(now: &SettingsDocument, with: Option<&str>, json: bool) -> Result<ExitCode> {
    let changes = match with.map(|with| (with, with.parse::<u64>())) {
        None => now.old.last().map(|old| old.settings.all_differences(&now.settings)).unwrap_or_default(),
        Some((_, Ok(revision))) => of_revision(now, revision)?.all_differences(&now.settings),
        Some((file, Err(_))) => now.settings.all_differences(&editor::read(file, now)?),
    };
    let changes: Vec<String> = changes.iter().map(|line| cluster::redact::reworded(line)).collect();
    if changes.iter().any(|line| line.contains(api::settings::HIDDEN)) {
        eprintln!(
            "note: one side was read without the cluster's token, so its hidden values appear as changes"
        );
    }
    let text = if changes.is_empty() { "No differences.".to_string() } else { changes.join("\n") };
    output::finish(json, &changes, &text)
}

/// Prints the revisions, newest first.
fn history(now: &SettingsDocument) {
    let clock = Clock::local();
    let mut rows = vec![["REVISION", "SINCE", "BY", "CHANGED"].map(ToString::to_string).to_vec()];
    let next =
        now.old.iter().skip(1).map(|old| (old.since, &old.settings)).chain([(now.since, &now.settings)]);
    let all = now.old.iter().zip(next).map(|(old, (since, settings))| {
        let when = format!("{} {}", clock.date(old.until_ms), clock.time(old.until_ms));
        let changed = cluster::redact::differences(&old.settings.differences(settings));
        vec![since.to_string(), when, old.by.to_string(), changed]
    });
    let first = now.old.first().map_or(now.since, |old| old.since);
    rows.extend(all.collect::<Vec<_>>().into_iter().rev());
    rows.push(vec![first.to_string(), String::new(), String::new(), "oldest retained revision".to_string()]);
    output::print(&output::table(&rows));
}

fn print_result(outcome: &SettingsOutcome, json: bool) -> Result<()> {
    if json {
        output::print(&serde_json::to_string(outcome)?);
        return Ok(());
    }
    output::print(&format!("{}.", output::sentence(&outcome.said).trim_end_matches('.')));
    outcome.changes.iter().for_each(|line| output::print(&format!("  {line}")));
    outcome.remarks.iter().for_each(|line| output::print(line));
    for (node, why) in &outcome.unasked {
        output::print(&format!(
            "{node} could not validate the settings ({why}). It applies changes when it returns."
        ));
    }
    if !outcome.restart.is_empty() {
        output::print("These parameters require a restart of PostgreSQL:");
        output::print(settings::describe_restart(&outcome.restart).trim_end());
        output::print(advice(&outcome.restart));
    }
    if !outcome.proxy_restart.is_empty() {
        let names = outcome.proxy_restart.join(", ");
        output::print(&format!("These settings take effect when a proxy is restarted: {names}"));
        output::print("Run 'systemctl restart tanist' on one host at a time.");
    }
    Ok(())
}

/// Tells the user how to apply the parameters. Raising and lowering a limit such as `max_connections` need
/// opposite restart orders, so a change with both takes two restarts.
fn advice(restart: &[RestartParameter]) -> &'static str {
    let has = |order| restart.iter().any(|r| r.leader_first == Some(order));
    if has(true) && has(false) {
        "Run 'tanist restart' twice to apply them."
    } else {
        "Run 'tanist restart' to apply them."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_failure_detection_warns_only_on_an_older_agent() {
        for (failure_detection_ms, ms, warns) in [(0, 5000, true), (0, 500, false), (500, 5000, false)] {
            let now = SettingsDocument { failure_detection_ms, ..SettingsDocument::default() };
            let mut wanted = Settings::default();
            wanted.set_failure_detection(ms, 0).unwrap();
            assert_eq!(upgrade_warning(&now, &wanted).is_some(), warns);
        }
    }
}
