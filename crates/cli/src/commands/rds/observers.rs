//! `rds init` and `rds policy`: a cluster of observers begins, and is told when to act.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use api::{Client, endpoints};
use cluster::rds::{Fleet, InstanceId, Policy};
use itertools::Itertools;
use rds::Aws;
use rds::probe::ProbeLogin;

use super::plan::unfit;
use crate::args::duration_ms;
use crate::commands::init;
use crate::output;

#[derive(clap::Args)]
#[group(id = "rds-init")]
pub struct InitArgs {
    /// The primary: its identifier or ARN. Its read replicas are found, now and later.
    pub primary: String,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    host: init::Args,
}

#[derive(clap::Args)]
pub struct PolicyArgs {
    /// RDS's root certificates (global-bundle.pem), at this path on every observer.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The role that observers log in as; it needs no privilege [at first: tanist].
    #[arg(long)]
    user: Option<String>,
    /// Where they log in [at first: postgres].
    #[arg(long)]
    database: Option<String>,
    /// Its password, at this path on every observer, mode 0600.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// IAM tokens instead of a password, as at first.
    #[arg(long, conflicts_with = "password_file")]
    iam: bool,
    /// No replica is promoted unasked that may lack commits of a longer time [at first: 30s].
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    loss_bound: Option<u64>,
    /// A primary that answers nothing for so long is missed [at first: 3s].
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    gone_after: Option<u64>,
    /// How long RDS has to begin the failover of a Multi-AZ primary [at first: 5m].
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    patience: Option<u64>,
    /// A security group without rules, for a deposed primary; once for each region. 'REGION=' takes it away.
    #[arg(long, value_name = "REGION=GROUP", value_parser = pair)]
    fence_group: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once('=')
        .filter(|(region, group)| !region.is_empty() && (group.is_empty() || group.starts_with("sg-")));
    pair.map(|(region, group)| (region.into(), group.into()))
        .ok_or("it is a region and a group, as in eu-west-1=sg-0abc")
}

impl PolicyArgs {
    fn onto(&self, old: Policy) -> Result<Policy> {
        let whole = |file: &Option<PathBuf>| {
            file.as_ref().map(|f| std::path::absolute(f).map(|f| f.display().to_string())).transpose()
        };
        let mut new = Policy {
            user: self.user.clone().unwrap_or(old.user),
            database: self.database.clone().unwrap_or(old.database),
            password_file: whole(&self.password_file)?.or(old.password_file).filter(|_| !self.iam),
            ca_file: whole(&self.ca_file)?.unwrap_or(old.ca_file),
            loss_bound_ms: self.loss_bound.unwrap_or(old.loss_bound_ms),
            gone_after_ms: self.gone_after.unwrap_or(old.gone_after_ms),
            patience_ms: self.patience.unwrap_or(old.patience_ms),
            fence_groups: old.fence_groups.into_iter().chain(self.fence_group.clone()).collect(),
        };
        new.fence_groups.retain(|_, group| !group.is_empty());
        new.check().map_err(unfit)?;
        Ok(new)
    }
}

/// Tries what the observer will do, before a file is written.
pub async fn init(aws: &Aws, id: &InstanceId, args: &InitArgs, json: bool) -> Result<ExitCode> {
    let (policy, primary) = (args.policy.onto(Policy::default())?, aws.instance(id).await?);
    if let Some(source) = &primary.source {
        return Err(unfit(format!("{id} is a read replica: name its source, {source}")));
    }
    if primary.engine != "postgres" || primary.cluster.is_some() {
        return Err(unfit(format!(
            "{id} is of another engine, or of a DB cluster: observers manage instances of RDS for PostgreSQL"
        )));
    }
    if primary.instance.address.is_empty() {
        return Err(unfit(format!(
            "{id} is '{}' and has no endpoint yet: wait until it is available",
            primary.status
        )));
    }
    let name = &args.host.name;
    let tried = async {
        ProbeLogin::prepare(aws, &policy, &primary.instance, name.as_str())
            .await?
            .connect()
            .await?
            .query_status()
            .await
    };
    tried.await.map_err(|why| {
        unfit(format!("{} can't commit at {} from here: {why}", policy.user, primary.instance.address))
    })?;
    let fleet =
        Fleet::of(policy, primary.instance, name).ok_or_else(|| unfit(format!("{id} has no usable name")))?;
    let ended = init::init(&args.host, Some(&fleet), json)?;
    if !json {
        output::print(&format!(
            "\nIt observes {id}, and acts once there are three observers.\n{}",
            render(&fleet.policy)
        ));
    }
    Ok(ended)
}

pub async fn policy(client: &Client, args: &PolicyArgs, json: bool) -> Result<ExitCode> {
    let status = client.current_status().await?;
    let old = status
        .rds
        .ok_or_else(|| unfit("this cluster runs servers of its own: see 'tanist settings'".into()))?;
    let new = args.onto(old.clone())?;
    if new != old {
        client.call(endpoints::set_rds_policy(&new)).await?;
    }
    output::finish(json, &new, &render(&new))
}

fn render(policy: &Policy) -> String {
    let proof =
        policy.password_file.as_ref().map_or("IAM tokens".into(), |file| format!("the password in {file}"));
    let groups = policy.fence_groups.iter().map(|(region, group)| format!("{region}={group}")).join(", ");
    let no_groups = "none: a deposed primary is only renamed and stopped";
    let seconds = |ms: u64| format!("{} s", ms / 1000);
    let rows = [
        ("loss bound", seconds(policy.loss_bound_ms)),
        ("gone after", seconds(policy.gone_after_ms)),
        ("patience", seconds(policy.patience_ms)),
        ("fence groups", if groups.is_empty() { no_groups.into() } else { groups }),
        ("login", format!("{} in {}, with {proof}", policy.user, policy.database)),
        ("roots", policy.ca_file.clone()),
    ];
    output::table(&rows.map(|(name, value)| vec![name.to_string(), value]))
}
