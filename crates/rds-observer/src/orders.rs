//! Sends RDS the requests that follow from the cluster state, and records the responses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::rds::Observers;
use cluster::rds::step::{FleetChange, RdsAction, RdsRequest};
use cluster::state::Phase;
use cluster::{ClusterState, NodeId};
use failover::rds::reconcile;
use failover::rds::replica::with_default_storage;
use rds::Error;
use tokio::time::sleep;

use super::Observer;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait before repeating a request that has shown no effect. The first delay applies if RDS
/// accepted the request, and the second if it did not.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(10));
/// How many times to try recording a response while concurrent changes invalidate the revision.
const RECORD_ATTEMPTS_MAX: u32 = 5;

/// A recent request, its result, and the time of that result.
type RecentOrder = (RdsRequest, Result<(), Error>, Instant);

impl Observer {
    /// Asks RDS to promote the candidate. Only the observer whose `Try` step produced `state` calls this.
    pub(super) async fn promote(&self, state: &ClusterState) {
        let Some(fleet) = &state.rds else { return };
        let Some((name, candidate)) = fleet.candidate.as_ref().and_then(|c| fleet.instances.get_key_value(c))
        else {
            return;
        };
        let days = fleet.instances.get(&fleet.primary).map_or(0, |old| old.shape.backup_days).max(1);
        let is_ours = |now: &ClusterState| {
            (now.leadership.term, now.leadership.phase) == (state.leadership.term, Phase::Elected)
                && now.rds.as_ref().is_some_and(|f| f.tries == fleet.tries)
        };
        let is_wanted = || {
            let snapshot = self.shared.aged();
            let is_back = Observers::of(&snapshot.state, &snapshot.reports)
                .is_some_and(|observers| observers.writes(&fleet.primary));
            is_ours(&self.store.state()) && (state.leadership.asked || !is_back)
        };
        let order = RdsRequest { id: candidate.id.clone(), operation: RdsAction::Promote(days) };
        let step = match self.aws.order(&order, is_wanted).await {
            Ok(()) => FleetChange::Ordered(order),
            // Do not abandon the promotion: RDS might be refusing this retry because an earlier attempt is in
            // progress, or might be carrying out an unanswered request.
            Err(why) if fleet.tries > 1 && why.is_of_state() || matches!(why, Error::Unanswered { .. }) => {
                return self.record_error(name, "promotion", Some(why.to_string()));
            }
            Err(why) => FleetChange::Abandon(why.to_string()),
        };
        self.record(&step, is_ours).await;
    }

    /// Fences or creates instance `name` when necessary, if this observer is responsible for it.
    pub(super) async fn reconcile_instance(self: Arc<Self>, name: NodeId) {
        let mut given: Vec<RecentOrder> = Vec::new();
        loop {
            sleep(POLL_INTERVAL).await;
            let snapshot = self.shared.aged();
            if snapshot.state.leadership.phase != Phase::Elected {
                self.record_error(&name, "promotion", None);
            }
            let observers = Observers::of(&snapshot.state, &snapshot.reports)
                .filter(|p| reconcile::is_ours(p, &self.me, &name));
            let due = observers
                .map(|observers| reconcile::orders(&observers, &self.described(), &name))
                .unwrap_or_default();
            given.retain(|(_, answer, at)| {
                at.elapsed() < if answer.is_ok() { RETRY_AFTER.0 } else { RETRY_AFTER.1 }
            });
            let refusal = due.iter().find_map(|order| answer_to(order, &given)?.clone().err());
            let Some(order) = next_order(&due, &given) else {
                self.record_error(&name, "order", refusal.map(|why| why.to_string()));
                continue;
            };
            // Confirm the cluster state with a quorum before calling RDS, because an isolated observer always
            // concludes that it should make the call.
            if self.store.read().await.is_ok_and(|now| now.revision == snapshot.state.revision) {
                let answer = self
                    .aws
                    .order(&order, || self.store.state().leadership.term == snapshot.state.leadership.term)
                    .await;
                if answer.is_ok() {
                    if let Some(why) = refusal.filter(|_| !due.contains(&order)) {
                        tracing::warn!(instance = %name, "the replica is created with RDS's default storage, because the requested storage was refused: {why}");
                    }
                    self.record(&FleetChange::Ordered(order.clone()), |_| true).await;
                }
                given.push((order, answer, Instant::now()));
            }
        }
    }

    async fn record(&self, step: &FleetChange, applies: impl Fn(&ClusterState) -> bool) {
        for _ in 0..RECORD_ATTEMPTS_MAX {
            let now = self.store.state();
            if !applies(&now) || self.submit(now.revision, step).await.is_some() {
                return;
            }
        }
    }
}

fn answer_to<'a>(order: &RdsRequest, given: &'a [RecentOrder]) -> Option<&'a Result<(), Error>> {
    given.iter().find(|(other, ..)| other == order).map(|(_, answer, _)| answer)
}

/// The next request to send, skipping any that RDS has permanently refused. Returns `None` while an accepted
/// request is still in progress, because RDS runs one operation at a time.
fn next_order(due: &[RdsRequest], given: &[RecentOrder]) -> Option<RdsRequest> {
    let refusal = |order: &RdsRequest| answer_to(order, given)?.as_ref().err();
    // If RDS may have refused a replica because of its storage settings, retry with the default storage.
    let fallbacks = due
        .iter()
        .filter(|order| refusal(order).is_some_and(Error::may_concern_storage))
        .filter_map(with_default_storage);
    let next =
        due.iter().cloned().chain(fallbacks).find(|order| !refusal(order).is_some_and(Error::is_lasting));
    next.filter(|order| answer_to(order, given).is_none())
}

#[cfg(test)]
mod tests {
    use cluster::rds::{InstanceId, InstanceSpec, StorageSpec};

    use super::*;

    fn creation(kind: Option<&str>) -> RdsRequest {
        let storage = StorageSpec { kind: kind.map(Into::into), ..StorageSpec::default() };
        let shape = InstanceSpec { storage, deletion_protection: true, ..InstanceSpec::default() };
        let id = InstanceId::parse("shop-t2", "east");
        RdsRequest { id, operation: RdsAction::Create("near".into(), shape) }
    }

    fn refused(order: RdsRequest, code: &str) -> RecentOrder {
        let why =
            Error::Refused { call: "", region: String::new(), code: code.into(), message: String::new() };
        (order, Err(why), Instant::now())
    }

    #[test]
    fn replica_uses_default_storage_if_rds_refuses_the_requested_storage() {
        let due = [creation(Some("io2"))];
        assert_eq!(next_order(&due, &[]), Some(creation(Some("io2"))));
        let after = |code| next_order(&due, &[refused(creation(Some("io2")), code)]);
        for code in
            ["InvalidParameterCombination", "StorageTypeNotSupported", "ProvisionedIopsNotAvailableInAZFault"]
        {
            assert_eq!(after(code), Some(creation(None)), "{code}");
        }
        for code in ["AccessDenied", "InstanceQuotaExceeded", "InvalidDBInstanceState", "Throttling"] {
            assert_eq!(after(code), None, "{code}");
        }
        let first = || refused(creation(Some("io2")), "InvalidParameterValue");
        assert_eq!(next_order(&due, &[first(), (creation(None), Ok(()), Instant::now())]), None);
        assert_eq!(next_order(&due, &[first(), refused(creation(None), "InvalidParameterValue")]), None);
    }
}
