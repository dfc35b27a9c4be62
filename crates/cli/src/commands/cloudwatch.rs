//! `cloudwatch`: publishes a cluster's lag and health as custom metrics.
//!
//! It is a separate process, so that the agents need no AWS credentials and never wait for AWS.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use api::Status;
use rds::{Aws, CustomMetric};
use serde_json::json;
use tokio::time::MissedTickBehavior;

use crate::args::aws_duration;
use crate::globals::Globals;
use crate::logging::log_to_stderr;
use crate::output;

/// US dollars per metric-month and per call, as listed for us-east-1 (aws.amazon.com/cloudwatch/pricing).
const PRICES: (f64, f64) = (0.30, 0.01 / 1000.0);
const MONTH: Duration = Duration::from_secs(30 * 86_400);

#[derive(clap::Args)]
pub struct Args {
    /// AWS region [default: $AWS_REGION, then the AWS profile].
    #[arg(long)]
    region: Option<String>,
    /// CloudWatch namespace of the metrics.
    #[arg(long, default_value = "Tanist")]
    namespace: String,
    /// Publishing interval; CloudWatch keeps the minimum, maximum and average of each minute.
    #[arg(long, default_value = "60s", value_name = "TIME", value_parser = aws_duration)]
    every: Duration,
    /// Publish once and exit.
    #[arg(long)]
    once: bool,
    /// Show the metrics and their estimated cost without publishing them.
    #[arg(long)]
    dry_run: bool,
}

/// Publishes the metrics. A failure of the first upload is fatal, to expose a misconfiguration at once. Later
/// failures are only logged.
pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let status = client.current_status().await?;
    let first = data(&status);
    if args.dry_run {
        output::print(&render(&first, args, globals.json));
        return Ok(ExitCode::SUCCESS);
    }
    let aws = Aws::load(args.region.as_deref()).await?;
    aws.publish(&args.namespace, &first).await?;
    output::print(&render(&first, args, globals.json));
    if args.once {
        return Ok(ExitCode::SUCCESS);
    }
    log_to_stderr();
    let mut rounds = tokio::time::interval_at(tokio::time::Instant::now() + args.every, args.every);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let now = client.current_status().await.map(|now| data(&now)).unwrap_or_else(|why| {
            tracing::warn!("{why}");
            vec![datum(&status.cluster, None, ("Writable", "None", 0.0))]
        });
        if let Err(why) = aws.publish(&args.namespace, &now).await {
            tracing::warn!("{why}");
        }
    }
}

/// The metrics of the cluster and of each member. An unknown lag is omitted rather than published as 0.
fn data(s: &Status) -> Vec<CustomMetric> {
    let whole = [
        ("Writable", "None", f64::from(u8::from(s.writable))),
        ("Term", "Count", s.term as f64),
        ("Problems", "Count", s.problems.len() as f64),
        ("FailuresSurvivable", "Count", s.outlook.may_fail as f64),
    ];
    let members = s.members.iter().flat_map(|m| {
        let is_healthy = matches!(m.state, api::status::Activity::Running | api::status::Activity::Streaming);
        let each = [
            Some(("Healthy", "None", f64::from(u8::from(is_healthy)))),
            m.replay_lag_ms.map(|ms| ("ReplicaLag", "Seconds", ms as f64 / 1e3)),
            m.lag_bytes.map(|bytes| ("ReplicaLagBytes", "Bytes", bytes as f64)),
        ];
        each.into_iter().flatten().map(|figure| datum(&s.cluster, Some(&m.name), figure))
    });
    whole.into_iter().map(|figure| datum(&s.cluster, None, figure)).chain(members).collect()
}

fn datum(
    cluster: &str,
    member: Option<&str>,
    (name, unit, value): (&'static str, &'static str, f64),
) -> CustomMetric {
    let dimensions = [("Cluster", cluster.into())].into_iter().chain(member.map(|m| ("Member", m.into())));
    CustomMetric { name, dimensions: dimensions.collect(), unit, value }
}

fn render(data: &[CustomMetric], args: &Args, json: bool) -> String {
    let dollars = data.len() as f64 * PRICES.0 + MONTH.div_duration_f64(args.every) * PRICES.1;
    let (namespace, every) = (&args.namespace, args.every.as_secs());
    if json {
        return json!({ "namespace": namespace, "every_seconds": every, "usd_a_month": dollars, "metrics": data, "dry_run": args.dry_run }).to_string();
    }
    let row = |d: &CustomMetric| {
        let subject = d.dimensions.last().map(|(_, of)| of.clone()).unwrap_or_default();
        vec![subject, d.name.into(), d.value.to_string()]
    };
    format!(
        "{}\n\n{} metrics in {namespace}, in one call every {every} s: about {dollars:.2} USD a month at the list prices of us-east-1.",
        output::table(&data.iter().map(row).collect::<Vec<_>>()),
        data.len()
    )
}
