//! Plans the request of a mutating `rds` command and describes its impact, without changing anything.
//!
//! No state is kept between runs. Whether an operation is in progress or complete is read from RDS.

use anyhow::{Result, anyhow};
use cluster::rds::observation::InstanceDescription;
use cluster::rds::step::{RdsAction, RdsRequest};
use cluster::rds::{InstanceId, InstanceSpec};
use failover::rds::events::RecoveryEvent;
use failover::rds::replica::{creation, exclusion, undescribed};
use failover::rds::status::{InstanceCondition, condition};
use rds::Aws;
use tokio::task::JoinSet;

use super::execute::{ExecuteArgs, RECENT, RdsPlan};
use super::metrics::{lag_seconds, with_short_timeout};

#[derive(clap::Args)]
pub struct CreateArgs {
    /// Identifier of the new read replica.
    pub name: String,
    /// Identifier or ARN of the source instance.
    #[arg(long, visible_alias = "source", value_name = "ID")]
    source_db_instance_identifier: String,
    /// Region of the source instance [default: from its ARN, otherwise the replica's region].
    #[arg(long, value_name = "REGION")]
    source_region: Option<String>,
    /// Instance class [default: same as the source].
    #[arg(long, visible_alias = "class", value_name = "CLASS")]
    db_instance_class: Option<String>,
    /// Availability Zone [default: chosen by RDS].
    #[arg(long, visible_alias = "zone", value_name = "ZONE")]
    availability_zone: Option<String>,
    /// DB subnet group [default: same as the source; in another region, that of the default VPC].
    #[arg(long, value_name = "NAME")]
    db_subnet_group_name: Option<String>,
    /// VPC security groups, separated by commas [default: same as the source; in another region, the VPC's
    /// default group].
    #[arg(long, value_delimiter = ',', value_name = "ID")]
    vpc_security_group_ids: Vec<String>,
    /// KMS key in the replica's region, for a cross-region replica of an encrypted source.
    #[arg(long, value_name = "KEY")]
    kms_key_id: Option<String>,
    /// Protect the replica from deletion. It keeps the protection when it is promoted.
    #[arg(long)]
    deletion_protection: bool,
    #[command(flatten)]
    pub options: ExecuteArgs,
}

/// The error for a request that is refused before it is sent to RDS.
pub fn refusal(why: String) -> anyhow::Error {
    anyhow!("TAN0905: {why}. Nothing was changed")
}

fn plan(id: &InstanceId, action: RdsAction, is_begun: bool, time: &str, data: &str) -> RdsPlan {
    let order = RdsRequest { id: id.clone(), operation: action };
    RdsPlan { order, time: time.into(), data: data.into(), is_begun, from: None, after_ms: 0 }
}

impl RdsPlan {
    /// Warns that RDS may refuse the request if the instance is not `available`.
    fn warn_unless_available(mut self, instance: &InstanceDescription) -> Self {
        if instance.status != "available" && !self.is_begun {
            self.time += &format!(
                " RDS may refuse the request: {} has status '{}'.",
                instance.instance.id.name, instance.status
            );
        }
        self
    }
}

pub async fn create(aws: &Aws, id: InstanceId, args: &CreateArgs) -> Result<RdsPlan> {
    let region = args.source_region.as_deref().unwrap_or(&id.region);
    let source = super::identify(aws, &args.source_db_instance_identifier, Ok(region)).await?;
    if let Some(zone) = args.availability_zone.as_ref().filter(|zone| !zone.starts_with(&id.region)) {
        return Err(refusal(format!(
            "zone {zone} is not in {}: specify the replica's region with --region and the source's with --source-region",
            id.region
        )));
    }
    let described = aws.instance(&source).await?;
    let fits = |asked: &Option<String>, is: &Option<String>| asked.is_none() || asked == is;
    let is_begun = match aws.instance(&id).await {
        Ok(there)
            if there.source.as_ref() == Some(&source)
                && there.status != "deleting"
                && fits(&args.db_instance_class, &there.instance.shape.class) =>
        {
            true
        }
        Ok(there) => {
            return Err(refusal(format!(
                "{id} already exists (status '{}') and is not a matching read replica of {source}: choose another name",
                there.status
            )));
        }
        Err(why) if why.is_not_found() => false,
        Err(why) => return Err(why.into()),
    };
    if !is_begun {
        check_source(&described, &id, args)?;
    }
    let (like, is_same_region) = (described.instance.shape.clone(), source.region == id.region);
    let inherits =
        is_same_region && args.vpc_security_group_ids.is_empty() && args.db_subnet_group_name.is_none();
    let shape = InstanceSpec {
        class: args.db_instance_class.clone().or(like.class),
        zone: args.availability_zone.clone(),
        multi_az: false,
        subnet_group: args.db_subnet_group_name.clone(),
        security_groups: if inherits { like.security_groups } else { args.vpc_security_group_ids.clone() },
        kms_key: args.kms_key_id.clone(),
        deletion_protection: args.deletion_protection,
        ..like
    };
    let pause = if like.multi_az { "" } else { " The source's I/O pauses briefly for the snapshot." };
    let time = format!("minutes to hours, depending on the database size.{pause}");
    let transfer = if is_same_region { "" } else { ", as is WAL transfer between the regions" };
    let data = format!(
        "no data loss. One more {} is billed{transfer}.",
        shape.class.as_deref().unwrap_or("instance")
    );
    Ok(plan(&id, creation(&described, &id, shape), is_begun, &time, &data).warn_unless_available(&described))
}

/// Refuses a source that Amazon documents as unsuitable.
fn check_source(source: &InstanceDescription, replica: &InstanceId, args: &CreateArgs) -> Result<()> {
    check_is_instance(source)?;
    let (id, shape) = (&source.instance.id, &source.instance.shape);
    let is_far = id.region != replica.region;
    let why = if source.has_managed_password {
        format!(
            "Secrets Manager manages the master password of {id}, which rules out read replicas: manage it yourself"
        )
    } else if shape.backup_days == 0 && source.source.is_none() {
        format!("{id} has automated backups disabled, which rules out read replicas: enable them")
    } else if is_far && shape.kms_key.is_some() && args.kms_key_id.is_none() {
        format!("{id} is encrypted, so a replica in {} needs a key there: pass --kms-key-id", replica.region)
    } else if shape.kms_key.is_none() && args.kms_key_id.is_some() {
        format!("{id} is not encrypted, so its replica cannot be: omit --kms-key-id")
    } else {
        return Ok(());
    };
    Err(refusal(why))
}

/// The members of an Aurora or Multi-AZ DB cluster are changed only through their cluster.
fn check_is_instance(one: &InstanceDescription) -> Result<()> {
    let Some(cluster) = &one.cluster else { return Ok(()) };
    Err(refusal(format!(
        "{} belongs to the DB cluster {cluster}, for which Tanist supports only 'tanist rds failover'",
        one.instance.id
    )))
}

pub async fn promote(aws: &Aws, id: &InstanceId) -> Result<RdsPlan> {
    let replica = aws.instance(id).await?;
    check_is_instance(&replica)?;
    let time = "several minutes, including a reboot that closes the replica's sessions.";
    let Some(source) = &replica.source else {
        if was_promoted(aws, id).await {
            return Ok(plan(
                id,
                RdsAction::Promote(1),
                true,
                time,
                "the instance no longer replicates from a source.",
            ));
        }
        return Err(refusal(format!("{id} is not a read replica: see 'tanist rds replica list'")));
    };
    // Use a short timeout, because the source's region may be down.
    let (described, lag) = tokio::join!(with_short_timeout(aws.instance(source)), lag_seconds(aws, id));
    let described = described.unwrap_or_else(|_| undescribed(source));
    let days = described.instance.shape.backup_days.max(replica.instance.shape.backup_days).max(1);
    let warning = exclusion(&replica, &described)
        .map(|why| format!("\n  Warning: {} {why}, so it is not meant for failover.", id.name))
        .unwrap_or_default();
    let lag = lag.map_or("the lag is unknown, and replication may have stopped long ago".into(), |s| {
        format!("CloudWatch reported a lag of {s:.0} s, which grows to 300 s while the source is idle")
    });
    let data = format!(
        "commits not yet replicated from {source} will be missing ({lag}), and replication cannot be resumed. The source is not fenced and still accepts writes; if observers manage it, use 'tanist failover' instead.{warning}"
    );
    // The RDS status does not say which operation is running. Assume a promotion; waiting for its completion
    // reveals if it was something else.
    let is_begun = ["modifying", "rebooting"].contains(&replica.status.as_str());
    Ok(plan(id, RdsAction::Promote(days), is_begun, time, &data).warn_unless_available(&replica))
}

/// Whether recent RDS events show a promotion, which the instance description may not show yet. Events before
/// a deletion belong to an earlier instance of the same name.
async fn was_promoted(aws: &Aws, id: &InstanceId) -> bool {
    let events = aws.events(&id.region, Some(&id.name), RECENT).await.unwrap_or_default();
    let messages = events.iter().rev().map(|event| event.message.to_lowercase());
    messages.take_while(|message| !message.contains("deleted")).any(|message| message.contains("promot"))
}

/// Whether recent RDS events show a deletion. Nothing else distinguishes a deleted instance from a mistyped
/// name.
async fn was_deleted(aws: &Aws, id: &InstanceId) -> bool {
    let events = aws.events(&id.region, Some(&id.name), RECENT).await.unwrap_or_default();
    events.iter().any(|event| event.message.to_lowercase().contains("deleted"))
}

pub async fn delete(aws: &Aws, id: &InstanceId) -> Result<RdsPlan> {
    let found = aws.instance(id).await;
    if found.as_ref().is_err_and(rds::Error::is_not_found) && was_deleted(aws, id).await {
        return Ok(plan(id, RdsAction::Delete, true, "none.", "the instance no longer exists."));
    }
    let replica = found?;
    check_is_instance(&replica)?;
    let is_begun = replica.status == "deleting";
    if !is_begun && (replica.source.is_none() || was_promoted(aws, id).await) {
        return Err(refusal(format!(
            "{id} is not a read replica and may hold the only copy of its data: to delete it, use the AWS console or CLI"
        )));
    }
    if !is_begun && ["modifying", "rebooting"].contains(&replica.status.as_str()) {
        return Err(refusal(format!(
            "{id} has status '{}', so a promotion may be in progress: wait until it is 'available'",
            replica.status
        )));
    }
    let below =
        if replica.replicas.is_empty() { "" } else { " Its own read replicas will lose their source." };
    let data = format!("the replica is deleted without a final snapshot.{below}");
    Ok(plan(id, RdsAction::Delete, is_begun, "several minutes; sessions are closed immediately.", &data))
}

pub async fn multi_az(aws: &Aws, id: &InstanceId, on: bool) -> Result<RdsPlan> {
    let now = aws.instance(id).await?;
    check_is_instance(&now)?;
    // While the instance is operational, a pending change is waiting for the maintenance window.
    let is_busy = condition(&now.status) == InstanceCondition::Busy;
    let is_begun = now.pending_multi_az.map_or(now.instance.shape.multi_az == on, |to| to == on && is_busy);
    let (time, data) = match on {
        true => (
            "minutes to hours, without an outage; commits are slower meanwhile.",
            "no data loss. The price doubles.",
        ),
        false => ("several minutes, without an outage.", "no data loss, but RDS will no longer fail over."),
    };
    let others = if now.pending_other {
        " Other changes pending for the maintenance window are also applied and may reboot the instance."
    } else {
        ""
    };
    Ok(plan(id, RdsAction::MultiAz(on), is_begun, &format!("{time}{others}"), data)
        .warn_unless_available(&now))
}

pub async fn failover(aws: &Aws, id: &InstanceId, to: Option<&str>) -> Result<RdsPlan> {
    let now = match aws.instance(id).await {
        Err(why) if why.is_not_found() => {
            let is_unknown = |e: &anyhow::Error| e.downcast_ref().is_some_and(rds::Error::is_not_found);
            return cluster_failover(aws, id, to)
                .await
                .map_err(|e| if is_unknown(&e) { why.into() } else { e });
        }
        found => found?,
    };
    if let Some(cluster) = &now.cluster {
        return cluster_failover(aws, &InstanceId::parse(cluster, &id.region), to).await;
    }
    if let Some(to) = to {
        let named = InstanceId::parse(to, &id.region);
        let replica =
            now.replicas.iter().find(|r| **r == named).or_else(|| now.replicas.iter().find(|r| r.name == to));
        // The command may have run before, because RDS no longer lists a promoted replica. A plan with
        // `is_begun` sends no second request.
        if replica.is_none() && named != *id && was_promoted(aws, &named).await {
            let repeated = promote(aws, &named).await?;
            if repeated.is_begun {
                return Ok(repeated);
            }
        }
        return promote(aws, replica.ok_or_else(|| refusal(format!("{to} is not a read replica of {id}")))?)
            .await;
    }
    if now.instance.shape.multi_az {
        return multi_az_failover(aws, &now).await;
    }
    if now.source.is_some() {
        return promote(aws, id).await;
    }
    let names = candidates(aws, &now).await;
    let other = match names.is_empty() {
        true if now.replicas.is_empty() => "it has no read replica to promote".to_string(),
        true => "none of its read replicas is eligible for failover (see 'tanist rds status')".to_string(),
        false => format!(
            "alternatively, promote a read replica with --to, which cannot be undone: {}",
            names.join(", ")
        ),
    };
    Err(refusal(format!("{id} is not Multi-AZ (enable it with 'tanist rds multi-az enable'); {other}")))
}

/// The names of the read replicas of `source` that are not known to be excluded from failover.
async fn candidates(aws: &Aws, source: &InstanceDescription) -> Vec<String> {
    let describe = |id: &InstanceId| {
        let (aws, id) = (aws.clone(), id.clone());
        async move { with_short_timeout(aws.instance(&id)).await.unwrap_or_else(|_| undescribed(&id)) }
    };
    let replicas = source.replicas.iter().map(describe).collect::<JoinSet<_>>().join_all().await;
    let fit = replicas.into_iter().filter(|replica| exclusion(replica, source).is_none());
    let mut names: Vec<String> = fit.map(|replica| replica.instance.id.name).collect();
    names.sort();
    names
}

async fn multi_az_failover(aws: &Aws, now: &InstanceDescription) -> Result<RdsPlan> {
    let id = &now.instance.id;
    let events = aws.events(&id.region, Some(&id.name), RECENT).await;
    let last = events.iter().flatten().rfind(|event| RecoveryEvent::of(&event.message).is_some());
    let current = RecoveryEvent::current(events.as_deref().unwrap_or_default(), |event| &event.message);
    let is_begun = now.status == "rebooting" || current.is_some_and(|(kind, _)| kind.is_in_progress());
    let time = "typically 60 to 120 s of downtime, according to AWS.";
    let plan =
        plan(id, RdsAction::FailOver, is_begun, time, "no commit is lost; open transactions are aborted.")
            .warn_unless_available(now);
    // If the earlier events could not be read, no event can be attributed to this failover.
    let after_ms = if events.is_ok() { last.map_or(0, |event| event.at_ms) } else { u64::MAX };
    Ok(RdsPlan { from: now.instance.shape.zone.clone(), after_ms, ..plan })
}

async fn cluster_failover(aws: &Aws, id: &InstanceId, to: Option<&str>) -> Result<RdsPlan> {
    let (now, to) = (aws.cluster(id).await?, to.map(|to| InstanceId::parse(to, "").name));
    let is_begun = now.status == "failing-over" || to.is_some() && to == now.writer;
    if let Some(to) = to.as_ref().filter(|to| !is_begun && !now.readers.contains(to)) {
        return Err(refusal(format!(
            "{to} is not a reader of {id}, whose readers are [{}]",
            now.readers.join(", ")
        )));
    }
    let time = "typically under 35 s of write downtime, according to AWS.";
    let plan = plan(
        id,
        RdsAction::FailOverCluster(to),
        is_begun,
        time,
        "no commit is lost; open transactions are aborted.",
    );
    Ok(RdsPlan { from: now.writer, ..plan })
}
