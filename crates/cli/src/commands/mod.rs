//! The commands, each in a file that is named as the command is typed.
//!
//! A command's module has an `Args` type and a `run(&Args, &Globals)` function. To add one, write the
//! module and enter it below, with `#[command(subcommand)]` if `Args` is an enum of subcommands.
//! Then add it to a group in `help`. Doc comments on clap items are help text.

mod adopt;
mod agent;
mod app;
mod backup;
mod certs;
mod clients;
mod cloudwatch;
mod completions;
mod databases;
mod demo;
mod doctor;
mod drill;
mod export;
mod failover;
mod force_new_store;
mod health;
mod help;
mod history;
mod import;
mod init;
mod join;
mod logs;
mod maintenance;
mod man;
mod member;
mod notify;
mod operation;
mod pause;
mod playground;
mod postmaster;
mod problem;
mod proxy;
mod psql;
mod rds;
mod reinit;
mod release;
mod reload;
mod restart;
mod restore;
mod resume;
mod router;
mod run;
mod schedule;
mod settings;
mod site;
mod status;
mod steer;
mod switchover;
mod token;
mod top;
mod upgrade;
mod verify;
mod witness;

use std::process::ExitCode;

use anyhow::Result;
use clap::FromArgMatches;

use crate::globals::Globals;

/// Run and manage highly available PostgreSQL clusters.
#[derive(clap::Parser)]
#[command(name = "tanist", version, about, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: Command,
}

/// Defines `Command` and its dispatch from one list. `in block_on` marks an async `run`; the other
/// commands get no runtime. The modules are declared outside, as rustfmt does not look into macros.
macro_rules! commands {
    ($($(#[$attribute:meta])* $variant:ident => $module:ident $(in $executor:ident)?,)*) => {
        #[derive(clap::Subcommand)]
        enum Command {
            $($(#[$attribute])* $variant($module::Args),)*
        }

        impl Cli {
            pub fn run(&self) -> Result<ExitCode> {
                match &self.command {
                    $(Command::$variant(args) => $($executor)?($module::run(args, &self.globals)),)*
                }
            }
        }
    };
}

commands! {
    /// Create a cluster with this host as its first member.
    Init => init,
    /// Create a cluster from the PostgreSQL server running on this host.
    Adopt => adopt in block_on,
    /// Join this host to a cluster, using a token from 'tanist member add'.
    Join => join in block_on,
    /// Stop managing this host and leave its PostgreSQL server running.
    ///
    /// Release the primary first, then every other member.
    Release => release in block_on,
    /// Run a database member: guard, agent, PostgreSQL and proxy.
    Run => run,
    /// Run a witness, a voting member without PostgreSQL.
    Witness => witness,
    #[command(hide = true)]
    Agent => agent,
    #[command(hide = true)]
    Postmaster => postmaster,
    /// Run a standalone proxy that pools connections and follows the primary.
    Proxy => proxy,
    /// Print configuration for Prometheus, HAProxy, PgBouncer and other tools.
    #[command(subcommand)]
    Export => export in block_on,
    /// Update HAProxy, PgBouncer or DNS whenever the primary changes.
    Steer => steer in block_on,
    /// Convert a Patroni or PgBouncer configuration.
    #[command(subcommand)]
    Import => import,
    /// Manage a local test cluster that runs in the background.
    #[command(subcommand)]
    Playground => playground in block_on,
    /// Demonstrate switchover and failover on a temporary local cluster.
    Demo => demo in block_on,
    /// Inject failures under load and report downtime and data loss.
    Drill => drill in block_on,
    /// Show the primary, the members and any problems.
    Status => status in block_on,
    /// Check for problems that would affect the next failover.
    Doctor => doctor in block_on,
    /// Compare the members' data, and name what is damaged.
    ///
    /// It begins with a checkpoint. The exit status is 3 if a member is or may be damaged.
    Verify => verify in block_on,
    /// List the problems, or accept one so that it is no longer reported.
    #[command(subcommand)]
    Problem => problem in block_on,
    /// List the virtual IPs and the routers of 'steer', or forget a retired one.
    #[command(subcommand)]
    Router => router in block_on,
    /// Send a test notification from every member.
    Notify => notify in block_on,
    /// Show cluster events and their causes.
    History => history in block_on,
    /// Show the logs of this host's agent and PostgreSQL.
    ///
    /// With --json, print where the logs are instead.
    Logs => logs,
    /// Run a health check on this host, and exit with 1 if it fails.
    Health => health in block_on,
    /// Open a psql session on the primary, as the superuser.
    ///
    /// Run it on any member, as the user that runs Tanist. The exit status is that of psql.
    Psql => psql in block_on,
    /// Monitor the cluster in a live terminal dashboard.
    Top => top in block_on,
    /// Run a sample HTTP application for load tests with ab, wrk or k6.
    App => app in block_on,
    /// Move the primary role to a standby without data loss.
    Switchover => switchover in block_on,
    /// Force the election of a new primary.
    Failover => failover in block_on,
    /// Re-create the state store after a permanent loss of quorum.
    ForceNewStore => force_new_store in block_on,
    /// Pause automatic failover.
    Pause => pause in block_on,
    /// Resume automatic failover.
    Resume => resume in block_on,
    /// Restart PostgreSQL on one member at a time.
    ///
    /// With --yes, the restart proceeds even if commits would have to wait for a server that is down.
    Restart => restart in block_on,
    /// Reload the PostgreSQL configuration on all members.
    Reload => reload in block_on,
    /// Start or end maintenance of a member.
    ///
    /// A member in maintenance is neither the primary nor a synchronous standby, so it can be stopped.
    Maintenance => maintenance in block_on,
    /// List or cancel scheduled operations.
    Schedule => schedule in block_on,
    /// List, follow or cancel switchovers, restarts, rotations and other operations.
    #[command(subcommand)]
    Operation => operation in block_on,
    /// List or disconnect the clients of all proxies and servers.
    Clients => clients in block_on,
    /// Create, list or revoke named API tokens.
    #[command(subcommand)]
    Token => token in block_on,
    /// Upgrade PostgreSQL to a new major version.
    ///
    /// Install the new version on every data member first. The command checks each host, rehearses on a copy of the
    /// schema, and states how long writes will pause before it asks for confirmation.
    Upgrade => upgrade in block_on,
    /// Re-clone the data directory of a standby.
    Reinit => reinit in block_on,
    /// Take or list backups, or test a restore.
    ///
    /// Turn backups on with 'tanist settings set backup.repository=DIRECTORY'.
    #[command(subcommand)]
    Backup => backup in block_on,
    /// Restore to a point in time, as a new cluster or in place.
    Restore => restore in block_on,
    /// Show or change cluster settings, PostgreSQL parameters and access rules.
    #[command(subcommand)]
    Settings => settings in block_on,
    /// Create or update the roles and databases of applications.
    #[command(subcommand)]
    Databases => databases in block_on,
    /// Show, issue or rotate certificates, and rotate secrets.
    #[command(subcommand)]
    Certs => certs in block_on,
    /// Manage a second site or a standby cluster.
    Site => site in block_on,
    /// Add, configure or remove members.
    #[command(subcommand)]
    Member => member in block_on,
    /// Manage Amazon RDS read replicas, Multi-AZ and failover.
    Rds => rds in block_on,
    /// Publish this cluster's lag and health to CloudWatch.
    Cloudwatch => cloudwatch in block_on,
    /// Generate a shell completion script.
    Completions => completions,
    /// Generate man pages.
    Man => man,
}

impl Cli {
    /// Whether the command runs until it is stopped, and a cluster or its clients depend on it.
    pub fn is_service(&self) -> bool {
        matches!(
            self.command,
            Command::Run(_)
                | Command::Witness(_)
                | Command::Agent(_)
                | Command::Postmaster(_)
                | Command::Proxy(_)
                | Command::Steer(_)
                | Command::Cloudwatch(_)
        )
    }
}

/// Parses the arguments of this process. Exits after printing help or a usage error.
pub fn parse() -> Cli {
    Cli::from_arg_matches(&help::command().get_matches()).unwrap_or_else(|why| why.exit())
}

fn block_on(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // Boxed because some futures, such as those of the AWS SDK, are very large.
    runtime.block_on(Box::pin(command))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_can_be_parsed() {
        super::help::command().debug_assert();
    }
}
