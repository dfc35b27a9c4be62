//! One binary, every verb. Parses, calls, prints; decides nothing.

mod find;
mod journal;
mod patroni;
mod say;
mod top;
mod verb;
mod when;
mod words;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

/// PostgreSQL that stays up.
#[derive(Parser)]
#[command(name = "tanist", version, about, max_term_width = 100)]
struct Cli {
    /// Answer with one JSON document on stdout.
    #[arg(long, global = true)]
    json: bool,
    /// Agents to ask, http://host:port or https://host:port, separated by commas.
    #[arg(long, global = true, value_name = "URL")]
    api: Option<String>,
    /// CA certificate that the agents' certificates must be signed by.
    #[arg(long, global = true, value_name = "FILE")]
    api_ca_file: Option<PathBuf>,
    /// File with the token for changing verbs.
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Yes to what would be asked.
    #[arg(long, global = true)]
    yes: bool,
    #[command(subcommand)]
    verb: Verb,
}

impl Cli {
    fn flags(&self) -> find::Flags<'_> {
        let (token_file, ca_file) = (self.token_file.as_deref(), self.api_ca_file.as_deref());
        find::Flags { api: self.api.as_deref(), token_file, ca_file }
    }
}

#[derive(Subcommand)]
enum Verb {
    /// A new cluster begins on this host.
    Init(verb::host::InitArgs),
    /// A new cluster begins with the PostgreSQL that runs on this host.
    Adopt(verb::host::AdoptArgs),
    /// This host joins a cluster, with a token of 'member add'.
    Join(verb::host::JoinArgs),
    /// This host leaves Tanist, and its PostgreSQL runs on; the leader first.
    Release(verb::release::Args),
    /// Everything on a database host: guard, PostgreSQL and agent.
    Run(verb::run::Args),
    /// A voter with no PostgreSQL.
    Witness(verb::run::Args),
    #[command(hide = true)]
    Agent(verb::run::Args),
    #[command(hide = true)]
    Postmaster(verb::run::Args),
    /// The proxy alone: one address for clients, wherever the leader is.
    Proxy(verb::proxy::Args),
    /// What a neighbour, such as Prometheus, must know of the cluster.
    Export(verb::export::Args),
    /// HAProxy, PgBouncer and the DNS learn at once who leads; runs beside them.
    Steer(verb::steer::Args),
    /// Another program's configuration, in our terms.
    Import(verb::import::Args),
    /// A local cluster, left running in the background.
    Playground(verb::playground::Args),
    /// A local cluster under load: switchover, crash, lost node, and a verdict.
    Demo(verb::demo::Args),
    /// Rehearse failures under load: a plan, a report, a verdict.
    Drill(verb::drill::Args),
    /// Who leads, since when and why; what is wrong and what to do.
    Status,
    /// What would hurt in the next failover, and what mends it.
    Doctor(verb::doctor::Args),
    /// What happened, and why.
    History(verb::history::Args),
    /// Live in the terminal: can we write, what would a failure cost, what happened and why.
    Top(top::run::Args),
    /// A small HTTP application on the cluster, to point ab, wrk or k6 at.
    App(verb::app::Args),
    /// A planned change of leaders: nothing lost.
    Switchover(verb::change::SwitchoverArgs),
    /// A forced change of leaders.
    Failover(verb::change::FailoverArgs),
    /// A new store for the cluster's state, after the loss of the old one's majority.
    ForceNewStore(verb::change::FoundingArgs),
    /// Automatic failover off.
    Pause(verb::upkeep::PauseArgs),
    /// Automatic failover on again.
    Resume(verb::upkeep::WhenArgs),
    /// Restart PostgreSQL, one server after the other, without an error for clients.
    Restart(verb::upkeep::RestartArgs),
    /// Every PostgreSQL reads its configuration again.
    Reload(verb::upkeep::WhenArgs),
    /// Work on a member's host: nothing waits for it, and nobody is alarmed.
    Maintenance(verb::upkeep::MaintenanceArgs),
    /// What is to be done later; call it off.
    Schedule(verb::upkeep::ScheduleArgs),
    /// Make a member's copy of the database anew.
    Reinit(verb::change::ReinitArgs),
    /// Settings of PostgreSQL and of the cluster, and who may connect: for all members at once.
    Settings(verb::settings::Args),
    /// When certificates end, and new ones for everybody.
    Certs(verb::certs::Args),
    /// A second site or a standby cluster: who is there, and how the two change places.
    Site(verb::site::Args),
    /// Add or remove members.
    Member(verb::change::MemberArgs),
    /// AWS RDS: read replicas, Multi-AZ, metrics, and observers that fail over to a replica.
    Rds(verb::rds::Args),
    /// Publish this cluster's lag and health to CloudWatch.
    Cloudwatch(verb::cloudwatch::Args),
    /// What your shell completes after 'tanist'.
    Completions(verb::paper::CompletionsArgs),
    /// The manual, for 'man'.
    Man(verb::paper::ManArgs),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let said = match &cli.verb {
        // The guard must be alone in its process: no runtime, no thread but its log's.
        Verb::Run(args) | Verb::Witness(args) => verb::run::guard(args),
        Verb::Agent(args) => verb::run::agent(args),
        Verb::Postmaster(args) => verb::run::postmaster(args),
        Verb::Proxy(args) => verb::proxy::run(args),
        Verb::Import(args) => verb::import::run(args, cli.json),
        Verb::Init(args) => verb::host::init(args, None, cli.json),
        Verb::Completions(args) => verb::paper::completions(args, &Cli::command()),
        Verb::Man(args) => verb::paper::man(args, Cli::command()),
        _ => asking(&cli),
    };
    match said {
        Ok(code) => code,
        Err(why) => {
            eprintln!("error {why:#}");
            ExitCode::from(1)
        }
    }
}

/// Verbs that ask a cluster, or make one.
fn asking(cli: &Cli) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let client = || find::client(&cli.flags());
    runtime.block_on(async {
        match &cli.verb {
            Verb::Run(_) | Verb::Witness(_) | Verb::Agent(_) | Verb::Proxy(_) | Verb::Import(_) => {
                Ok(ExitCode::SUCCESS)
            }
            Verb::Adopt(args) => verb::host::adopt(args, cli.yes, cli.json).await,
            Verb::Release(args) => verb::release::run(args, cli.yes, cli.json).await,
            Verb::Init(_) | Verb::Postmaster(_) | Verb::Completions(_) | Verb::Man(_) => {
                Ok(ExitCode::SUCCESS)
            }
            Verb::Join(args) => verb::host::join(args, cli.yes, cli.json).await,
            Verb::Playground(args) => verb::playground::run(args, cli.json).await,
            Verb::Export(args) => verb::export::run(&client()?, args, cli.json).await,
            Verb::Steer(args) => verb::steer::run(args).await,
            Verb::Demo(args) => verb::demo::run(args, cli.json).await,
            Verb::Drill(args) => {
                let own_token = find::token_file_named(cli.token_file.as_deref()).is_some();
                verb::drill::run(args, (client, own_token), cli.yes, cli.json).await
            }
            Verb::Status => verb::look::status(&client()?, cli.json).await,
            Verb::Doctor(args) => verb::doctor::run(&client()?, args, cli.json).await,
            Verb::History(args) => verb::history::run(&client()?, args, cli.json).await,
            Verb::Top(args) => top::run::run(client()?, args, cli.json).await,
            Verb::App(args) => verb::app::run(args, cli.json).await,
            Verb::Switchover(args) => verb::change::switchover(&client()?, args, cli.json).await,
            Verb::Failover(args) => verb::change::failover(&client()?, args, cli.yes, cli.json).await,
            Verb::ForceNewStore(args) => {
                verb::change::force_new_store(&client()?, args, cli.yes, cli.json).await
            }
            Verb::Pause(args) => verb::upkeep::pause(&client()?, args, cli.json).await,
            Verb::Resume(when) => verb::upkeep::plain(&client()?, "/v1/resume", when, cli.json).await,
            Verb::Restart(args) => verb::upkeep::restart(&client()?, args, cli.yes, cli.json).await,
            Verb::Reload(when) => verb::upkeep::plain(&client()?, "/v1/reload", when, cli.json).await,
            Verb::Maintenance(args) => verb::upkeep::maintenance(&client()?, args, cli.json).await,
            Verb::Schedule(args) => verb::upkeep::schedule(&client()?, args, cli.json).await,
            Verb::Reinit(args) => verb::change::reinit(&client()?, args, cli.json).await,
            Verb::Settings(args) => verb::settings::run(&client()?, args, cli.yes, cli.json).await,
            Verb::Certs(args) => verb::certs::run(&client()?, args, cli.json).await,
            Verb::Site(args) => verb::site::run(&client()?, args, cli.yes, cli.json).await,
            Verb::Rds(args) => Box::pin(verb::rds::run(args, client, cli.yes, cli.json)).await,
            Verb::Cloudwatch(args) => verb::cloudwatch::run(&client()?, args, cli.json).await,
            Verb::Member(args) => verb::change::member(&client()?, args, cli.json).await,
        }
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_verb_can_be_parsed() {
        super::Cli::command().debug_assert();
    }
}
