//! The commands, each in a file that is named as the command is typed.
//!
//! A command's module has an `Args` type and a `run(&Args, &Globals)` function. To add one, write the
//! module and enter it below, with `#[command(subcommand)]` if `Args` is an enum of subcommands.
//! Doc comments on clap items are help text.

mod adopt;
mod agent;
mod app;
mod certs;
mod cloudwatch;
mod completions;
mod demo;
mod doctor;
mod drill;
mod export;
mod failover;
mod force_new_store;
mod history;
mod import;
mod init;
mod join;
mod maintenance;
mod man;
mod member;
mod pause;
mod playground;
mod postmaster;
mod proxy;
mod rds;
mod reinit;
mod release;
mod reload;
mod restart;
mod resume;
mod run;
mod schedule;
mod settings;
mod site;
mod status;
mod steer;
mod switchover;
mod top;
mod witness;

use std::process::ExitCode;

use anyhow::Result;

use crate::globals::Globals;

/// PostgreSQL that stays up.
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
    /// A new cluster begins on this host.
    Init => init,
    /// A new cluster begins with the PostgreSQL that runs on this host.
    Adopt => adopt in block_on,
    /// This host joins a cluster, with a token of 'member add'.
    Join => join in block_on,
    /// This host leaves Tanist, and its PostgreSQL runs on; the leader first.
    Release => release in block_on,
    /// Everything on a database host: guard, PostgreSQL and agent.
    Run => run,
    /// A voter with no PostgreSQL.
    Witness => witness,
    #[command(hide = true)]
    Agent => agent,
    #[command(hide = true)]
    Postmaster => postmaster,
    /// The proxy alone: one address for clients, wherever the leader is.
    Proxy => proxy,
    /// What a neighbour, such as Prometheus, must know of the cluster.
    #[command(subcommand)]
    Export => export in block_on,
    /// HAProxy, PgBouncer and the DNS learn at once who leads; runs beside them.
    Steer => steer in block_on,
    /// Another program's configuration, in our terms.
    #[command(subcommand)]
    Import => import,
    /// A local cluster, left running in the background.
    #[command(subcommand)]
    Playground => playground in block_on,
    /// A local cluster under load: switchover, crash, lost node, and a verdict.
    Demo => demo in block_on,
    /// Rehearse failures under load: a plan, a report, a verdict.
    Drill => drill in block_on,
    /// Who leads, since when and why; what is wrong and what to do.
    Status => status in block_on,
    /// What would hurt in the next failover, and what mends it.
    Doctor => doctor in block_on,
    /// What happened, and why.
    History => history in block_on,
    /// Live in the terminal: can we write, what would a failure cost, what happened and why.
    Top => top in block_on,
    /// A small HTTP application on the cluster, to point ab, wrk or k6 at.
    App => app in block_on,
    /// A planned change of leaders: nothing lost.
    Switchover => switchover in block_on,
    /// A forced change of leaders.
    Failover => failover in block_on,
    /// A new store for the cluster's state, after the loss of the old one's majority.
    ForceNewStore => force_new_store in block_on,
    /// Automatic failover off.
    Pause => pause in block_on,
    /// Automatic failover on again.
    Resume => resume in block_on,
    /// Restart PostgreSQL, one server after the other, without an error for clients.
    Restart => restart in block_on,
    /// Every PostgreSQL reads its configuration again.
    Reload => reload in block_on,
    /// Work on a member's host: nothing waits for it, and nobody is alarmed.
    Maintenance => maintenance in block_on,
    /// What is to be done later; call it off.
    Schedule => schedule in block_on,
    /// Make a member's copy of the database anew.
    Reinit => reinit in block_on,
    /// Settings of PostgreSQL and of the cluster, and who may connect: for all members at once.
    #[command(subcommand)]
    Settings => settings in block_on,
    /// When certificates end, and new ones for everybody.
    #[command(subcommand)]
    Certs => certs in block_on,
    /// A second site or a standby cluster: who is there, and how the two change places.
    Site => site in block_on,
    /// Add or remove members.
    #[command(subcommand)]
    Member => member in block_on,
    /// AWS RDS: read replicas, Multi-AZ, metrics, and observers that fail over to a replica.
    Rds => rds in block_on,
    /// Publish this cluster's lag and health to CloudWatch.
    Cloudwatch => cloudwatch in block_on,
    /// What your shell completes after 'tanist'.
    Completions => completions,
    /// The manual, for 'man'.
    Man => man,
}

fn block_on(command: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // Boxed because some futures, such as those of the AWS SDK, are very large.
    runtime.block_on(Box::pin(command))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_command_can_be_parsed() {
        super::Cli::command().debug_assert();
    }
}
