//! Finds out which of the observers' calls the current credentials may make.
//!
//! RDS has no dry run. It checks permissions before it looks an instance up, so each change is requested for an
//! instance that does not exist.

use std::time::Duration;

use cluster::rds::step::{RdsAction, RdsRequest};
use cluster::rds::{InstanceId, InstanceSpec};

use crate::{Aws, Error};

const MINUTE: Duration = Duration::from_secs(60);

/// The IAM actions that are denied in the region of `instance`.
pub async fn denied(aws: &Aws, instance: &InstanceId) -> Result<Vec<&'static str>, Error> {
    let absent = instance.for_permission_check();
    match aws.instance(&absent).await {
        Err(why) if why.is_not_found() => {}
        Err(why) => return why.denied_call().map(|call| vec![call]).ok_or(why),
        Ok(_) => {
            let why = format!("an instance is named {}", absent.name);
            return Err(Error::Unanswered {
                call: "the check of the permissions",
                region: absent.region,
                why,
            });
        }
    }
    let mut results = vec![
        aws.events(&instance.region, Some(&instance.name), MINUTE).await.map(drop),
        aws.series(instance, "DatabaseConnections", MINUTE, MINUTE).await.map(drop),
    ];
    let creation = RdsAction::Create(absent.name.clone(), InstanceSpec::default());
    for operation in [RdsAction::Promote(1), RdsAction::MultiAz(false), RdsAction::Stop, creation] {
        results.push(aws.order(&RdsRequest { id: absent.clone(), operation }, || true).await);
    }
    let mut denied = Vec::new();
    for why in results.into_iter().filter_map(Result::err) {
        if why.is_throttled() || !matches!(why, Error::Refused { .. }) {
            return Err(why);
        }
        denied.extend(why.denied_call());
    }
    Ok(denied)
}
