//! `rds init` creates a cluster of observers, and `rds policy` sets when they fail over.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use api::{Client, endpoints};
use cluster::rds::{Fleet, InstanceId, Policy};
use cluster::{Problem, Severity};
use host_config::HostConfig;
use itertools::Itertools;
use rds::Aws;

use super::checks;
use super::plan::refusal;
use crate::args::duration_ms;
use crate::commands::init;
use crate::{client, output};

#[derive(clap::Args)]
#[group(id = "rds-init")]
pub struct InitArgs {
    /// Identifier or ARN of the primary; its read replicas are discovered automatically.
    pub primary: String,
    #[command(flatten)]
    policy: PolicyArgs,
    /// Do not test the AWS permissions, as when the observer will run with other credentials.
    #[arg(long)]
    skip_permission_check: bool,
    #[command(flatten)]
    host: init::Args,
}

#[derive(Default, PartialEq, clap::Args)]
pub struct PolicyArgs {
    /// RDS CA bundle (global-bundle.pem); must exist at this path on every observer.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Role that observers log in as; it needs no privileges [default: tanist].
    #[arg(long)]
    user: Option<String>,
    /// Database that observers connect to [default: postgres].
    #[arg(long)]
    database: Option<String>,
    /// File containing the password of --user; must exist at this path on every observer, with mode 0600.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Use IAM authentication instead of a password; this is the default.
    #[arg(long, conflicts_with = "password_file")]
    iam: bool,
    /// Maximum replica lag (RPO) allowed in an automatic failover [default: 30s].
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    loss_bound: Option<u64>,
    /// Time without a response after which the primary is considered unreachable [default: 3s].
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    gone_after: Option<u64>,
    /// Time to wait after the primary's last sign of life, and for RDS to start a Multi-AZ failover [default: 5m].
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    patience: Option<u64>,
    /// Whether observers promote a replica by themselves, or only hold clients and report [default: automatic].
    #[arg(long, value_enum, value_name = "MODE")]
    promotion: Option<Promotion>,
    /// Security group without rules, used to fence a former primary; repeat for each region, or use 'REGION='
    /// to remove one.
    #[arg(long, value_name = "REGION=GROUP", value_parser = pair)]
    fence_group: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Promotion {
    Automatic,
    Manual,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once('=')
        .filter(|(region, group)| !region.is_empty() && (group.is_empty() || group.starts_with("sg-")));
    pair.map(|(region, group)| (region.into(), group.into()))
        .ok_or("expected REGION=GROUP, such as eu-west-1=sg-0abc")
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
            manual_promotion: self.promotion.map_or(old.manual_promotion, |mode| mode == Promotion::Manual),
            fence_groups: old.fence_groups.into_iter().chain(self.fence_group.clone()).collect(),
        };
        new.fence_groups.retain(|_, group| !group.is_empty());
        new.check().map_err(refusal)?;
        Ok(new)
    }
}

/// Runs the checks of `tanist doctor` before writing any file.
pub async fn init(aws: &Aws, id: &InstanceId, args: &InitArgs, json: bool) -> Result<ExitCode> {
    let (policy, primary) = (args.policy.onto(Policy::default())?, aws.instance(id).await?);
    let name = &args.host.name;
    let mut findings = checks::of_primary(aws, &policy, &primary, name.as_str()).await;
    if !args.skip_permission_check {
        findings.extend(checks::permissions(aws, id).await);
    }
    if let Some(Problem { what, advice, .. }) =
        findings.iter().find(|found| found.severity == Severity::Critical)
    {
        return Err(refusal(format!("{what}: {advice}")));
    }
    for Problem { code, what, advice, .. } in &findings {
        eprintln!("Warning: {what}: {advice} ({code}).");
    }
    let fleet = Fleet::of(policy, primary.instance, name)
        .ok_or_else(|| refusal(format!("could not derive a member name from {id}")))?;
    let ended = init::init(&args.host, Some((&fleet, is_observed(args, &fleet).await)), json)?;
    if !json {
        output::print(&format!(
            "\nThis host observes {id}. Automatic failover requires three observers.\n{}",
            render(&fleet.policy)
        ));
    }
    Ok(ended)
}

/// Whether this host belongs to a running cluster with the primary and the policy of `fleet`.
async fn is_observed(args: &InitArgs, fleet: &Fleet) -> bool {
    let Ok(host) = HostConfig::load(&args.host.host.dir.join(host_setup::host::CONFIG)) else { return false };
    let Ok(status) = client::of_host(&host).current_status().await else { return false };
    status.leader.as_deref() == Some(fleet.primary.as_str()) && status.rds.as_ref() == Some(&fleet.policy)
}

pub async fn policy(client: &Client, args: &PolicyArgs, json: bool) -> Result<ExitCode> {
    let status = client.current_status().await?;
    let old =
        status.rds.ok_or_else(|| refusal("this is not an RDS cluster: use 'tanist settings'".into()))?;
    let new = args.onto(old)?;
    if *args == PolicyArgs::default() {
        return output::finish(json, &new, &render(&new));
    }
    let done = client.call(endpoints::set_rds_policy(&new).idempotent()).await?;
    // An earlier release ignores the field.
    if new.manual_promotion && client.current_status().await?.rds.is_some_and(|set| !set.manual_promotion) {
        anyhow::bail!("TAN0905: promotion is still automatic. Upgrade all observers first");
    }
    output::finish(json, &output::with_changed(&new, done.changed)?, &render(&new))
}

fn render(policy: &Policy) -> String {
    let proof =
        policy.password_file.as_ref().map_or("IAM tokens".into(), |file| format!("the password in {file}"));
    let groups = policy.fence_groups.iter().map(|(region, group)| format!("{region}={group}")).join(", ");
    let no_groups = "none: a former primary is only renamed and stopped";
    let seconds = |ms: u64| format!("{} s", ms / 1000);
    let rows = [
        ("maximum lag (--loss-bound)", seconds(policy.loss_bound_ms)),
        ("failure detection (--gone-after)", seconds(policy.gone_after_ms)),
        ("wait for recovery (--patience)", seconds(policy.patience_ms)),
        ("promotion (--promotion)", if policy.manual_promotion { "manual" } else { "automatic" }.into()),
        ("fence groups", if groups.is_empty() { no_groups.into() } else { groups }),
        ("login", format!("user {}, database {}, with {proof}", policy.user, policy.database)),
        ("CA bundle", policy.ca_file.clone()),
    ];
    output::table(&rows.map(|(name, value)| vec![name.to_string(), value]))
}
