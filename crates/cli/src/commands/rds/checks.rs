//! The checks of `tanist rds init`, and of `tanist doctor` in an RDS cluster. They use this host's credentials and files.

use api::Status;
use cluster::Problem;
use cluster::rds::observation::InstanceDescription;
use cluster::rds::{InstanceId, Policy};
use itertools::Itertools;
use rds::Aws;
use rds::probe::ProbeLogin;

/// What the checks cover, for the report of `tanist doctor`.
pub const SUBJECTS: [(&str, &str); 4] = [
    (UNSUPPORTED, "kind of instance"),
    (NO_LOGIN, "logins"),
    (NO_PERMISSION, "AWS permissions"),
    (BAD_FENCE, "fence groups"),
];
const UNSUPPORTED: &str = "TAN0925";
const NO_LOGIN: &str = "TAN0926";
const NO_PERMISSION: &str = "TAN0927";
const BAD_FENCE: &str = "TAN0928";
/// Without these, no failover can work. The others serve fencing, replacement and a few estimates.
const ESSENTIAL_CALLS: [&str; 3] =
    ["rds:DescribeDBInstances", "rds:DescribeEvents", "rds:PromoteReadReplica"];

/// Checks the primary that `status` names, and its replicas in the cluster.
pub async fn of_cluster(status: &Status, policy: &Policy) -> anyhow::Result<Vec<Problem>> {
    let aws = &Aws::load(None).await?;
    let mut found = Vec::new();
    let mut regions = Vec::new();
    for member in &status.members {
        let name = &member.name;
        let Some((region, identifier)) = member.rds_instance.as_ref().and_then(|text| text.split_once('/'))
        else {
            continue;
        };
        let id = InstanceId::parse(identifier, region);
        if !regions.contains(&id.region) {
            found.extend(permissions(aws, &id).await);
            regions.push(id.region.clone());
        }
        match aws.instance(&id).await {
            Ok(one) if status.leader.as_ref() == Some(name) => {
                found.extend(of_primary(aws, policy, &one, "doctor").await)
            }
            Ok(one) => {
                found.extend(login(aws, policy, &one, "doctor").await.into_iter().chain(fence(policy, &one)))
            }
            Err(why) => found.push(
                Problem::new(NO_PERMISSION, format!("could not describe {id}: {why}"), "correct the cause")
                    .on(name),
            ),
        }
    }
    Ok(found.into_iter().unique_by(|problem| problem.what.clone()).collect())
}

pub async fn of_primary(
    aws: &Aws,
    policy: &Policy,
    primary: &InstanceDescription,
    observer: &str,
) -> Vec<Problem> {
    let id = &primary.instance.id;
    let unsupported = |what: String, advice: &str| vec![Problem::new(UNSUPPORTED, what, advice)];
    if let Some(source) = &primary.source {
        return unsupported(format!("{id} is a read replica"), &format!("specify its source, {source}"));
    }
    if primary.engine != "postgres" || primary.cluster.is_some() || primary.source_cluster.is_some() {
        let what = format!("{id} uses another engine, or belongs to or replicates from a DB cluster");
        return unsupported(what, "observers support only RDS for PostgreSQL instances");
    }
    if primary.instance.address.is_empty() {
        return unsupported(
            format!("{id} is '{}' and has no endpoint yet", primary.status),
            "wait until it is available",
        );
    }
    let mut found: Vec<Problem> = login(aws, policy, primary, observer).await.into_iter().collect();
    found.extend(fence(policy, primary));
    if primary.has_managed_password {
        let what = format!(
            "RDS creates no read replica of {id}, because Secrets Manager manages its master password"
        );
        found.push(Problem::new(UNSUPPORTED, what, "manage that password yourself").warning());
    }
    found
}

async fn login(aws: &Aws, policy: &Policy, one: &InstanceDescription, observer: &str) -> Option<Problem> {
    let address = &one.instance.address;
    let probe = async {
        ProbeLogin::prepare(aws, policy, &one.instance, observer).await?.connect().await?.query_status().await
    };
    let (why, advice) = match probe.await {
        Err(why) => (
            why.to_string(),
            "check the role, its password or IAM policy, the CA file and the security groups",
        ),
        Ok(_) if one.source.is_some() => return None,
        Ok(reply) if reply.answer.wrote && !reply.answer.is_read_only => return None,
        Ok(_) => (
            "the server is read-only".to_string(),
            "specify the instance that takes writes, or reset default_transaction_read_only",
        ),
    };
    let deed = if one.source.is_some() { "log in" } else { "commit a transaction" };
    let what = format!("user {} could not {deed} on {address} from this host: {why}", policy.user);
    Some(Problem::new(NO_LOGIN, what, advice).about("instance", &one.instance.id.name))
}

/// Whether a group exists and is empty could only be asked of EC2.
fn fence(policy: &Policy, one: &InstanceDescription) -> Option<Problem> {
    let InstanceId { region, name } = &one.instance.id;
    let advice =
        format!("create a security group without rules in its VPC, and pass '--fence-group {region}=GROUP'");
    let problem = |what: String| Problem::new(BAD_FENCE, what, &advice).about("region", region);
    let Some(group) = policy.fence_groups.get(region) else {
        return Some(
            problem(format!("{region} has no fence group, so a former primary stays open until its rename"))
                .warning(),
        );
    };
    if one.instance.shape.security_groups.contains(group) {
        return Some(problem(format!(
            "fence group {group} is in use by {name}, so it would not keep clients out"
        )));
    }
    let digits = group.trim_start_matches("sg-");
    if ![8, 17].contains(&digits.len()) || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Some(problem(format!("fence group {group} is not the ID of a security group")).warning());
    }
    None
}

pub async fn permissions(aws: &Aws, id: &InstanceId) -> Option<Problem> {
    let region = &id.region;
    let problem =
        |what: String, advice: &str| Problem::new(NO_PERMISSION, what, advice).about("region", region);
    match rds::permissions::denied(aws, id).await {
        Ok(denied) if denied.is_empty() => None,
        Ok(denied) => {
            let what =
                format!("the AWS credentials of this host do not allow {} in {region}", denied.join(", "));
            let advice = "attach packaging/aws/observer-policy.json; if the observers use other credentials, pass --skip-permission-check to 'tanist rds init'";
            let found = problem(what, advice);
            Some(if denied.iter().any(|call| ESSENTIAL_CALLS.contains(call)) {
                found
            } else {
                found.warning()
            })
        }
        Err(why) => Some(problem(format!("could not check the permissions: {why}"), "try again").warning()),
    }
}
