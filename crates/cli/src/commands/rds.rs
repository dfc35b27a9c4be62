//! `rds`: manages Amazon RDS instances. Except for `init` and `policy`, the subcommands only call AWS and
//! need no Tanist cluster.

pub(super) mod checks;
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
    /// AWS region [default: from the ARN, then $AWS_REGION, then the AWS profile].
    #[arg(long, global = true)]
    region: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the instances in a region.
    List,
    /// Show instances, their read replicas in all regions, pending changes and problems.
    Status {
        /// Show only this instance, its sources and its read replicas.
        id: Option<String>,
    },
    /// Create, list, promote and delete read replicas.
    #[command(subcommand)]
    Replica(ReplicaCommand),
    /// Enable or disable Multi-AZ for an instance.
    #[command(subcommand)]
    MultiAz(MultiAzCommand),
    /// Fail over a Multi-AZ instance or DB cluster, or promote a read replica.
    Failover {
        #[command(flatten)]
        target: Target,
        /// Reader of the DB cluster, or read replica of the instance, to promote.
        #[arg(long, value_name = "ID")]
        to: Option<String>,
    },
    /// Plot replica lag, connections, CPU and storage from CloudWatch.
    Metrics {
        /// Identifier or ARN of the instance.
        id: String,
        /// Period to show, such as 30m or 6h; at most 14 days.
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = aws_duration)]
        last: Duration,
    },
    /// Show recent RDS events.
    Events {
        /// Show only the events of this instance or DB cluster.
        id: Option<String>,
        /// Period to show, such as 30m or 6h; at most 14 days.
        #[arg(long, default_value = "24h", value_name = "TIME", value_parser = aws_duration)]
        last: Duration,
    },
    /// Set up this host as the first observer of an instance and its read replicas.
    Init(Box<observers::InitArgs>),
    /// Show or change the login and failover policy of the observers.
    ///
    /// Options that are not specified keep their values; the defaults apply to 'tanist rds init'.
    Policy(observers::PolicyArgs),
}

#[derive(clap::Subcommand)]
enum ReplicaCommand {
    /// Create a read replica, in the same or another region.
    Create(Box<plan::CreateArgs>),
    /// List the read replicas of this region's instances, including cross-region replicas.
    List {
        /// List only the read replicas of this instance.
        id: Option<String>,
    },
    /// Promote a read replica to a standalone instance; this cannot be undone.
    Promote(Target),
    /// Delete a read replica; other instances are refused.
    Delete(Target),
}

#[derive(clap::Subcommand)]
enum MultiAzCommand {
    /// Add a Multi-AZ standby for failover without data loss; this doubles the price.
    Enable(Target),
    /// Remove the Multi-AZ standby.
    Disable(Target),
}

#[derive(clap::Args)]
struct Target {
    /// Identifier or ARN of the target.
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
                Err(plan::refusal(format!("--region {asked} does not match region {} in the ARN", id.region)))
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

/// Resolves a name or an ARN; only a name needs `region`. RDS calls take names, so an ARN is verified: one
/// from another account must not select this account's instance of the same name.
async fn identify(aws: &Aws, text: &str, region: Result<&str, rds::Error>) -> Result<InstanceId> {
    let own = InstanceId::parse(text, "");
    let name = &own.name;
    let is_good = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if !is_good || name.len() > 63 || name.ends_with('-') || name.contains("--") {
        return Err(plan::refusal(format!(
            "invalid identifier '{text}': expected the ARN of an instance or DB cluster, or up to 63 letters, digits and single inner hyphens, starting with a letter"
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
        Err(plan::refusal(format!("the current AWS credentials give access to {found}, not to {text}")))
    }
}
