//! `rds list`, `status`, `replica list` and `events`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use cluster::rds::InstanceId;
use cluster::rds::observation::InstanceDescription;
use failover::rds::replica::exclusion;
use rds::{Aws, Error};
use serde::Serialize;
use serde_json::json;
use tokio::task::JoinSet;

use super::metrics::{lag_seconds, with_short_timeout};
use crate::output::{self, Clock};

/// The maximum number of replication links to follow from an instance. RDS cascades three levels deep.
const HOPS_MAX: usize = 6;

#[derive(Serialize)]
struct InstanceRow {
    #[serde(flatten)]
    described: InstanceDescription,
    lag_seconds: Option<f64>,
}

pub async fn list(aws: &Aws, json: bool) -> Result<ExitCode> {
    let all = aws.instances(aws.region()?).await?;
    let rows: Vec<InstanceRow> =
        all.into_iter().map(|described| InstanceRow { described, lag_seconds: None }).collect();
    print(&rows, &[], &format!("No instances found in {}.", aws.region()?), json)
}

pub async fn status(aws: &Aws, id: Option<InstanceId>, json: bool) -> Result<ExitCode> {
    let (rows, mut problems) = related(aws, id.as_ref()).await?;
    let place =
        id.map_or_else(|| aws.region().unwrap_or_default().to_string(), |id| format!("DB cluster {id}"));
    problems.extend(rows.iter().flat_map(|row| problems_of(&row.described)));
    for InstanceRow { described: replica, lag_seconds } in &rows {
        if replica.source.is_some() && replica.status == "available" && lag_seconds.is_none() {
            problems.push(format!(
                "{} has an unknown lag, so it may not be replicating",
                replica.instance.id.name
            ));
        }
        let source = rows.iter().find(|row| replica.source.as_ref() == Some(&row.described.instance.id));
        problems.extend(source.into_iter().flat_map(|source| differences(replica, &source.described)));
    }
    print(&rows, &problems, &format!("No instances found in {place}."), json)
}

pub async fn replicas(aws: &Aws, id: Option<InstanceId>, json: bool) -> Result<ExitCode> {
    let (mut rows, problems) = related(aws, id.as_ref()).await?;
    rows.retain(|row| row.described.source.is_some() && (id.is_none() || row.described.source == id));
    print(&rows, &problems, "No read replicas found.", json)
}

/// Describes the instance or the members of the DB cluster `id`; without `id`, every instance in the region.
async fn named(aws: &Aws, id: Option<&InstanceId>) -> Result<Vec<InstanceDescription>, Error> {
    let Some(id) = id else { return aws.instances(aws.region()?).await };
    match aws.instance(id).await {
        Err(why) if why.is_not_found() => {
            let mut members = aws.instances(&id.region).await?;
            members.retain(|one| one.cluster.as_ref() == Some(&id.name));
            if members.is_empty() && aws.cluster(id).await.is_err() { Err(why) } else { Ok(members) }
        }
        found => Ok(vec![found?]),
    }
}

/// Returns the selected instances with their sources and replicas, each replica after its source, and an
/// error message for each instance that could not be described.
async fn related(aws: &Aws, id: Option<&InstanceId>) -> Result<(Vec<InstanceRow>, Vec<String>)> {
    let mut all: BTreeMap<_, _> =
        named(aws, id).await?.into_iter().map(|d| (d.instance.id.clone(), Ok(d))).collect();
    for _ in 0..HOPS_MAX {
        let kin: Vec<InstanceId> =
            all.values().flatten().flat_map(|d| d.source.iter().chain(&d.replicas)).cloned().collect();
        for id in kin {
            if !all.contains_key(&id) {
                all.insert(id.clone(), with_short_timeout(aws.instance(&id)).await);
            }
        }
    }
    let problems = all
        .iter()
        .filter_map(|(id, found)| Some(format!("could not describe {id}: {}", found.as_ref().err()?)))
        .collect();
    let row = |described: InstanceDescription, aws: Aws| async move {
        let lag_seconds =
            if described.source.is_some() { lag_seconds(&aws, &described.instance.id).await } else { None };
        InstanceRow { described, lag_seconds }
    };
    let asked: JoinSet<InstanceRow> = all.into_values().flatten().map(|d| row(d, aws.clone())).collect();
    let mut rows = asked.join_all().await;
    rows.sort_by_key(|InstanceRow { described: d, .. }| {
        d.source.iter().chain([&d.instance.id]).cloned().collect::<Vec<_>>()
    });
    Ok((rows, problems))
}

fn problems_of(one: &InstanceDescription) -> Vec<String> {
    let (name, shape) = (&one.instance.id.name, &one.instance.shape);
    let is_primary = one.source.is_none() && one.cluster.is_none();
    let all = [
        (one.status != "available")
            .then(|| format!("has status '{}': see 'tanist rds events {name}'", one.status)),
        one.replication_trouble.as_ref().map(|why| format!("is not replicating: {why}")),
        one.pending_multi_az
            .map(|on| format!("is about to {} its Multi-AZ standby", if on { "get" } else { "lose" })),
        (is_primary && !shape.multi_az).then(|| {
            format!("is not Multi-AZ, so RDS cannot fail it over: run 'tanist rds multi-az enable {name}'")
        }),
        (is_primary && shape.backup_days == 0)
            .then(|| "has automated backups disabled, so it cannot have read replicas".to_string()),
    ];
    all.into_iter().flatten().map(|what| format!("{name} {what}")).collect()
}

/// What would be different if `replica` took the place of `source`.
fn differences(replica: &InstanceDescription, source: &InstanceDescription) -> Vec<String> {
    let (name, own, other) = (&replica.instance.id.name, &replica.instance.shape, &source.instance.shape);
    if let Some(why) = exclusion(replica, source) {
        return vec![format!("{name} {why}, so observers do not use it")];
    }
    let groups = own.parameter_group.as_ref().zip(other.parameter_group.as_ref()).filter(|(a, b)| a != b);
    let (has, wants) = (&own.storage, &other.storage);
    let is_lesser =
        has.kind != wants.kind || has.iops < wants.iops || has.limit_gib == 0 && wants.limit_gib > 0;
    let all = [
        is_lesser
            .then(|| format!("{name} lacks the storage type, IOPS or storage autoscaling of its source")),
        groups.map(|(own, other)| {
            format!("{name} has the parameter group '{own}', and its source has '{other}'")
        }),
        (other.deletion_protection && !own.deletion_protection)
            .then(|| format!("{name} has no deletion protection, unlike its source")),
    ];
    all.into_iter().flatten().collect()
}

fn print(rows: &[InstanceRow], problems: &[String], none: &str, json: bool) -> Result<ExitCode> {
    let head = ["instance", "role", "status", "zone", "Multi-AZ", "class", "engine", "endpoint"]
        .map(String::from)
        .to_vec();
    let table: Vec<_> = std::iter::once(head).chain(rows.iter().map(cells)).collect();
    let mut text = if rows.is_empty() { none.to_string() } else { output::table(&table) };
    text.extend(problems.iter().map(|problem| format!("\n! {}.", problem.trim_end_matches('.'))));
    output::finish(json, &json!({ "instances": rows, "problems": problems }), &text)
}

fn cells(InstanceRow { described: one, lag_seconds }: &InstanceRow) -> Vec<String> {
    let (id, shape) = (&one.instance.id, &one.instance.shape);
    let lag = lag_seconds.map_or(String::new(), |s| format!(", last commit {s:.0} s old"));
    let role = match (&one.source, &one.cluster) {
        (Some(source), _) => format!("replica of {}{lag}", source.name),
        (None, Some(cluster)) => format!("in cluster {cluster}"),
        (None, None) => "primary".into(),
    };
    vec![
        id.name.clone(),
        role,
        one.status.clone(),
        shape.zone.clone().unwrap_or_else(|| id.region.clone()),
        if shape.multi_az { one.standby_zone.clone().unwrap_or("yes".into()) } else { "no".into() },
        shape.class.clone().unwrap_or_default(),
        format!("{} {}", one.engine, one.version),
        one.instance.address.clone(),
    ]
}

/// Fetches all events of the region and filters them locally, because `id` may name a DB cluster or a deleted
/// instance.
pub async fn events(aws: &Aws, id: Option<InstanceId>, last: Duration, json: bool) -> Result<ExitCode> {
    let region = id.as_ref().map_or_else(|| aws.region(), |id| Ok(&id.region))?;
    let mut events = aws.events(region, None, last).await?;
    events.retain(|event| id.as_ref().is_none_or(|id| id.name == event.source));
    if events.is_empty() && id.is_some() {
        // Report a mistyped name as an error, not as an empty list.
        named(aws, id.as_ref()).await?;
    }
    let clock = Clock::local();
    let line = |e: &rds::RdsEvent| {
        let when = format!("{} {}", clock.date_time(e.at_ms), clock.zone(e.at_ms));
        vec![when, e.source.clone(), e.message.clone()]
    };
    let table = output::table(&events.iter().map(line).collect::<Vec<_>>());
    let text =
        if events.is_empty() { format!("No events found in {region} for this period.") } else { table };
    output::finish(json, &json!({ "events": events }), &text)
}
