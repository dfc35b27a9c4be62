//! `rds`: instances that Amazon runs. All but `init` and `policy` ask AWS alone, and need no cluster of ours.

mod execute;
mod metrics;
mod observers;
mod plan;
mod status;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use cluster::rds::InstanceId;
use rds::Aws;

use self::execute::ExecuteArgs;
use crate::args::aws_duration;
use crate::globals::Globals;

#[derive(clap::Args)]
pub struct Args {
    /// Without it: that of an ARN, of AWS_REGION, or of the profile.
    #[arg(long, global = true)]
    region: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// The instances of a region.
    List,
    /// Instances with their replicas in all regions, what is under way, and what would hurt.
    Status {
        /// Only this instance, and those that it follows or is followed by.
        id: Option<String>,
    },
    /// Create, list, promote and delete read replicas.
    #[command(subcommand)]
    Replica(ReplicaCommand),
    /// A standby of RDS's own, in another zone.
    #[command(subcommand)]
    MultiAz(MultiAzCommand),
    /// Fail a Multi-AZ instance or DB cluster over, or promote a read replica.
    Failover {
        #[command(flatten)]
        target: Target,
        /// A reader of the DB cluster, or a read replica of the instance.
        #[arg(long, value_name = "ID")]
        to: Option<String>,
    },
    /// Lag, connections, CPU and storage from CloudWatch, plotted.
    Metrics {
        /// An instance: its identifier or ARN.
        id: String,
        /// How far back: 30m, 6h; 14 days at most.
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = aws_duration)]
        last: Duration,
    },
    /// What RDS has done and noticed.
    Events {
        /// Only of this instance or DB cluster.
        id: Option<String>,
        /// How far back; 14 days at most.
        #[arg(long, default_value = "24h", value_name = "TIME", value_parser = aws_duration)]
        last: Duration,
    },
    /// This host becomes the first observer of an instance and its replicas.
    Init(Box<observers::InitArgs>),
    /// Show or change how the observers log in, and when they promote.
    Policy(observers::PolicyArgs),
}

#[derive(clap::Subcommand)]
enum ReplicaCommand {
    /// Make one; in another region than its source with --source-region, or the source's ARN.
    Create(Box<plan::CreateArgs>),
    /// Those of this region's instances, wherever they are.
    List {
        /// Only those of this instance.
        id: Option<String>,
    },
    /// It becomes a primary of its own, for good.
    Promote(Target),
    /// Delete one. Refuses whatever is no read replica.
    Delete(Target),
}

#[derive(clap::Subcommand)]
enum MultiAzCommand {
    /// RDS fails over by itself, and loses nothing; twice the price.
    Enable(Target),
    /// The standby is deleted.
    Disable(Target),
}

#[derive(clap::Args)]
struct Target {
    /// Its identifier or ARN.
    id: String,
    #[command(flatten)]
    options: ExecuteArgs,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let json = globals.json;
    let aws = &Aws::load(args.region.as_deref()).await?;
    let id = async |text: &str| -> Result<InstanceId> {
        let id = identify(aws, text, aws.region()).await?;
        match &args.region {
            Some(asked) if *asked != id.region => {
                Err(plan::unfit(format!("--region says {asked}, and the ARN {}", id.region)))
            }
            Some(_) | None => Ok(id),
        }
    };
    let maybe = async |text: &Option<String>| match text {
        Some(text) => id(text).await.map(Some),
        None => Ok(None),
    };
    let (plan, options) = match &args.command {
        Command::List => return status::list(aws, json).await,
        Command::Status { id } => return status::status(aws, maybe(id).await?, json).await,
        Command::Replica(ReplicaCommand::List { id }) => {
            return status::replicas(aws, maybe(id).await?, json).await;
        }
        Command::Events { id, last } => {
            return status::events(aws, maybe(id).await?, *last, json).await;
        }
        Command::Metrics { id: text, last } => {
            return metrics::show(aws, &id(text).await?, *last, json).await;
        }
        Command::Init(init) => {
            return observers::init(aws, &id(&init.primary).await?, init, json).await;
        }
        Command::Policy(policy) => return observers::policy(&globals.client()?, policy, json).await,
        Command::Replica(ReplicaCommand::Create(c)) => {
            (plan::create(aws, id(&c.name).await?, c).await?, &c.options)
        }
        Command::Replica(ReplicaCommand::Promote(t)) => {
            (plan::promote(aws, &id(&t.id).await?).await?, &t.options)
        }
        Command::Replica(ReplicaCommand::Delete(t)) => {
            (plan::delete(aws, &id(&t.id).await?).await?, &t.options)
        }
        Command::MultiAz(MultiAzCommand::Enable(t)) => {
            (plan::multi_az(aws, &id(&t.id).await?, true).await?, &t.options)
        }
        Command::MultiAz(MultiAzCommand::Disable(t)) => {
            (plan::multi_az(aws, &id(&t.id).await?, false).await?, &t.options)
        }
        Command::Failover { target: t, to } => {
            (plan::failover(aws, &id(&t.id).await?, to.as_deref()).await?, &t.options)
        }
    };
    execute::execute(aws, &plan, options, globals).await
}

/// An ARN needs no default `region`. Calls go by name, so one of another account must not pass for its namesake here.
async fn identify(aws: &Aws, text: &str, region: Result<&str, rds::Error>) -> Result<InstanceId> {
    let own = InstanceId::parse(text, "");
    let name = &own.name;
    let is_good = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !is_good || name.len() > 63 || name.ends_with('-') || name.contains("--") {
        return Err(plan::unfit(format!(
            "'{text}' is no ARN of an instance or DB cluster, and no identifier: up to 63 letters, digits and single inner hyphens, a letter first"
        )));
    }
    if !text.starts_with("arn:") {
        return Ok(InstanceId { region: region?.into(), ..own });
    }
    let found =
        if text.contains(":cluster:") { aws.cluster(&own).await?.arn } else { aws.instance(&own).await?.arn };
    if found.eq_ignore_ascii_case(text) {
        Ok(own)
    } else {
        Err(plan::unfit(format!("these credentials reach {found}, and not {text}")))
    }
}
