//! Describes the read replicas that RDS lists for the primary and that are not part of the cluster.
//!
//! A replica joins the cluster only after its description has shown that it is a failover candidate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::NodeId;
use cluster::rds::InstanceId;
use cluster::rds::observation::InstanceDescription;
use tokio::time::sleep;

use super::Observer;
use super::watch::ANSWER_LIMIT;

/// Interval between checks for newly listed replicas. A check does not call RDS.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between RDS describe calls for each read replica outside the cluster.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(10);

impl Observer {
    /// While instance `name` is the primary, describes its read replicas that are outside the cluster. Runs
    /// as long as the instance is in the cluster.
    pub(super) async fn describe_listed(self: Arc<Self>, name: NodeId) {
        let mut known: BTreeMap<InstanceId, (Result<InstanceDescription, String>, Instant)> = BTreeMap::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let outside = self.outside(&name);
            known.retain(|id, _| outside.contains(id));
            let due = outside
                .into_iter()
                .filter(|id| known.get(id).is_none_or(|(_, at)| at.elapsed() >= DESCRIBE_INTERVAL));
            // Refresh the oldest description first, so that an unreachable region cannot block updates from
            // other regions.
            if let Some(id) = due.min_by_key(|id| known.get(id).map(|(_, at)| *at)) {
                let answer = rds::answer_within(ANSWER_LIMIT, self.aws.instance(&id)).await;
                known.insert(id, (answer, Instant::now()));
            }
            let listed = known.values().filter_map(|(answer, _)| answer.clone().ok()).collect();
            self.watch(&name, |w| w.listed = listed);
            let failed = known.iter().find_map(|(id, (answer, _))| {
                Some(format!("could not describe read replica {id}: {}", answer.as_ref().err()?))
            });
            self.record_error(&name, "replicas", failed);
        }
    }

    fn outside(&self, name: &NodeId) -> Vec<InstanceId> {
        let state = self.store.state();
        let Some(fleet) = state.rds.as_ref().filter(|fleet| fleet.primary == *name) else {
            return Vec::new();
        };
        let mut listed =
            self.watch(name, |w| w.description().map(|d| d.replicas.clone())).unwrap_or_default();
        listed.retain(|id| fleet.instances.values().all(|instance| instance.id != *id));
        listed
    }
}
