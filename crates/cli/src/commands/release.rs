//! `release`: stops managing this host and leaves its PostgreSQL server running.
//!
//! A released primary cannot be fenced, so no standby may replace it. The primary is therefore released
//! first, while a majority still exists to pause the cluster and tag every standby `no_failover`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use api::operations::ScheduleBody;
use api::requests::TagsBody;
use api::status::{Activity, Role};
use api::status::{MemberStatus, Status};
use api::{Client, endpoints};
use host_config::HostConfig;
use host_setup::host::HostError::NotReleasable;
use host_setup::host::release::{HostRelease, UnmanagedServer};
use serde_json::json;

use crate::client::{self, CONFIG};
use crate::globals::Globals;
use crate::output;

#[derive(clap::Args)]
pub struct Args {
    /// New location of the data directory, on the same file system [default: its location before adoption,
    /// otherwise /var/lib/postgresql/VERSION/CLUSTER].
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Keep the configuration in the data directory and start PostgreSQL without a systemd unit, for another
    /// manager such as Patroni.
    #[arg(long)]
    no_unit: bool,
    /// Show what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Host configuration file.
    #[arg(long, value_name = "FILE", default_value = CONFIG)]
    config: PathBuf,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let config = std::path::absolute(&args.config)?;
    if was_released(&config, args.to.as_deref()) {
        let document =
            json!({ "plan": [], "released": true, "pgdata": args.to, "unit": null, "changed": false });
        return output::finish(globals.json, &document, "This host was already released.");
    }
    let host = HostConfig::load(&config)?;
    let to = args.to.as_ref().map(std::path::absolute).transpose()?;
    let client = api::Client { token: Some(client::token(&host.token_file)?), ..client::of_host(&host) };
    let inspect = async || -> Result<(HostRelease, Status, bool)> {
        let release = HostRelease::inspect(&host, &config, to.as_deref(), args.no_unit).await?;
        let status = client.current_status().await?;
        let primary = release.server.as_ref().is_some_and(|s| !s.is_standby());
        check_releasable(&status, host.name.as_str(), primary).map_err(NotReleasable)?;
        Ok((release, status, primary))
    };
    let (release, status, _) = inspect().await?;
    let mut plan = plan(release.server.as_ref(), &status);
    if release.server.as_ref().is_some_and(UnmanagedServer::stops_archiving) {
        plan.push("PostgreSQL will run without WAL archiving or backups. Existing backups are kept.".into());
    }
    if let Some(file) = release.server.as_ref().and_then(UnmanagedServer::environment_file) {
        plan.push(format!(
            "Copy the variables in {} to PostgreSQL's service, if it lacks them.",
            file.display()
        ));
    }
    globals.print_text(&plan.join("\n"));
    if !args.dry_run {
        globals.confirm("Tanist will stop managing this host")?;
        // Check again, because a failover may have happened while the prompt was open.
        let (release, status, primary) = inspect().await?;
        if primary {
            forbid_failover(&client, &status).await?;
        }
        release.stop().await.map_err(|why| release.undo(&why))?;
        let holds = |now: Status| now.term == status.term && now.paused;
        if primary && status.members.len() > 1 && !client.current_status().await.is_ok_and(holds) {
            return Err(release.undo("no other member confirms that this host is still the primary").into());
        }
        if let Some(server) = &release.server {
            // PostgreSQL is down, so start it even if the file that marks an unfinished release cannot be
            // written.
            let _ = std::fs::write(unfinished(&config), "");
            server.begin().await?;
            let _ = std::fs::remove_file(unfinished(&config));
        }
    }
    let server = release.server.as_ref();
    if globals.json {
        let (pgdata, unit) = (server.map(|s| &s.pgdata), server.and_then(UnmanagedServer::unit));
        let document = json!({ "plan": plan, "released": !args.dry_run, "pgdata": pgdata, "unit": unit });
        output::print(&output::with_changed(&document, !args.dry_run)?.to_string());
    } else if !args.dry_run {
        let state = match server.map(UnmanagedServer::is_standby) {
            Some(false) => "PostgreSQL is running as the primary. Run 'tanist release' on every other host.",
            Some(true) => "PostgreSQL is streaming from the primary.",
            None => "This host has no PostgreSQL server.",
        };
        output::print(&format!("\n{} is released. {state}", host.name));
    }
    Ok(ExitCode::SUCCESS)
}

/// The marker file that exists while a release has not yet restarted PostgreSQL.
fn unfinished(config: &Path) -> PathBuf {
    config.with_extension("toml.releasing")
}

/// Whether an earlier `release` finished: it renamed the configuration file and moved the data directory.
fn was_released(config: &Path, to: Option<&Path>) -> bool {
    let retired = config.with_extension("toml.released");
    !config.exists()
        && retired.exists()
        && !unfinished(config).exists()
        && HostConfig::load(&retired).is_ok_and(|host| !agent::pgdata(&host).exists())
        && to.is_none_or(|to| to.join("PG_VERSION").exists())
}

/// Checks that member `me` can be released now. `primary` is the role that its server reports.
fn check_releasable(status: &Status, me: &str, primary: bool) -> Result<(), String> {
    let leader = status
        .members
        .iter()
        .find(|m| m.role == Role::Leader)
        .ok_or("the cluster has no primary: see 'tanist status'")?;
    if !primary {
        // Releasing the primary tags the standbys `no_failover`. That distinguishes it from a primary that
        // crashed while failover was paused.
        let gone =
            status.paused && leader.state == Activity::Unreachable && successors(status).next().is_none();
        return gone
            .then_some(())
            .ok_or(format!("the primary must be released first: run 'tanist release' on {}", leader.name));
    }
    if leader.name != me || !status.has_open_primary() {
        return Err("PostgreSQL on this host does not accept writes: see 'tanist status'".into());
    }
    if status.switchover.is_some() || !status.restarts.is_empty() || !status.plans.is_empty() {
        return Err(
            "an operation is in progress or scheduled: wait for it or cancel it (see 'tanist schedule')"
                .into(),
        );
    }
    status.members.iter().try_for_each(|m| match (&m.role, &m.state) {
        (Role::WalWitness, _) => {
            Err(format!("commits may wait for WAL witness {0}: run 'tanist member remove {0}' first", m.name))
        }
        (_, Activity::Running | Activity::Streaming) => Ok(()),
        (_, state) => Err(format!(
            "{0} is {state}: wait until it is healthy, or run 'tanist member remove {0}'",
            m.name
        )),
    })
}

/// Pauses the cluster, which keeps replication unchanged, and tags every standby `no_failover`, in case an
/// operator ends the pause.
async fn forbid_failover(client: &Client, status: &Status) -> Result<()> {
    if !status.paused {
        client.call(endpoints::pause(&ScheduleBody::default())).await?;
    }
    let tags = TagsBody { no_failover: Some(true), ..TagsBody::default() };
    for standby in successors(status) {
        client.call(endpoints::set_tags(&standby.name, &tags)).await?;
    }
    Ok(())
}

fn successors(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|m| m.role == Role::Standby && !m.tags.contains_key("no_failover"))
}

fn plan(server: Option<&UnmanagedServer>, status: &Status) -> Vec<String> {
    let Some(server) = server else { return vec!["This witness will be stopped.".into()] };
    let mut plan = vec![
        format!("PostgreSQL will be restarted once, on the same port. Its data directory will be moved to {}.", server.pgdata.display()),
        format!("Its configuration files and certificate will be in {}. The certificate will no longer be renewed.", server.conf.display()),
        server.unit().map_or("PostgreSQL will be started with pg_ctl and will not start automatically at boot.".into(), |u| format!("PostgreSQL will run in unit {u} and start at boot.")),
        "The proxy, virtual IP and health checks on this host will stop: clients must connect directly to PostgreSQL.".into(),
    ];
    if !server.is_standby() {
        plan.push("Automatic failover will be disabled.".into());
        let (acks, names) = (status.sync.acks, status.sync.names.join(", "));
        plan.extend((acks > 0).then(|| {
            format!(
                "Synchronous standbys remain ANY {acks} ({names}) until you change synchronous_standby_names."
            )
        }));
    }
    plan
}
