//! The observer, which runs on each agent of an RDS cluster (docs/concepts/rds.md).
//!
//! An `InstanceWatch` collects each instance's status from SQL, RDS and CloudWatch for this agent's report.
//! `failover::rds` decides the next step from all observers' reports, the store records that step, and
//! `orders` sends the resulting requests to RDS. The observer's loop never waits for AWS.
#![forbid(unsafe_code)]

mod listed;
mod orders;
mod sql;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::command::{Change, Command};
use cluster::rds::Observers;
use cluster::rds::observation::FleetObservation;
use cluster::rds::step::FleetChange;
use cluster::{ClusterState, NodeId};
use failover::rds::reconcile::{self, DescribedInstances};
use failover::rds::{Timers, decide};
use os::sync::Mutex;
use rds::Aws;
use store::Store;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use agent::base::clock;
use agent::base::snapshot::SharedSnapshot;
use watch::InstanceWatch;

const TICK: Duration = Duration::from_millis(50);

/// What the tasks of an observer share.
struct Observer {
    me: NodeId,
    aws: Aws,
    store: Store,
    shared: Arc<SharedSnapshot>,
    watches: Mutex<BTreeMap<NodeId, InstanceWatch>>,
}

/// Returns at once unless this is an RDS cluster.
pub async fn observe(me: NodeId, store: Store, shared: Arc<SharedSnapshot>) {
    let first = store.watch().wait_for(|state| state.exists()).await.map(|state| state.rds.clone());
    let Ok(Some(fleet)) = first else { return };
    // IAM roles are assumed in a region. Prefer this host's, which stays available when the primary's region
    // fails.
    let aws = match Aws::load(None).await {
        Ok(aws) if aws.region().is_ok() => Ok(aws),
        Ok(_) => Aws::load(fleet.instances.get(&fleet.primary).map(|i| i.id.region.as_str())).await,
        Err(why) => Err(why),
    };
    match aws {
        Ok(aws) => Arc::new(Observer { me, aws, store, shared, watches: Mutex::default() }).run().await,
        Err(why) => tracing::error!("{why}"),
    }
}

impl Observer {
    async fn run(self: Arc<Self>) {
        let (mut tasks, mut timers) = (BTreeMap::new(), Timers::default());
        let (mut stepping, mut waiting) = (None::<JoinHandle<()>>, None);
        let mut turned = Instant::now();
        loop {
            sleep(TICK).await;
            let snapshot = self.shared.aged();
            let Some(observers) = Observers::of(&snapshot.state, &snapshot.reports) else { continue };
            self.sync_instance_tasks(&observers, &mut tasks);
            let ages = timers.read(&observers, clock::now());
            let decided = decide(&observers, &self.me, ages);
            let waited = std::mem::replace(&mut waiting, decided.clone().err());
            if let Some(why) = waiting.as_ref().filter(|_| waited != waiting) {
                tracing::warn!("waiting {why}");
            }
            let passed = std::mem::replace(&mut turned, Instant::now()).elapsed();
            let sightings = self
                .watches
                .lock()
                .iter_mut()
                .map(|(name, w)| (name.clone(), w.observation(passed)))
                .collect();
            self.shared.inbox.observe(
                FleetObservation {
                    term: observers.state.leadership.term,
                    sightings,
                    waiting: waiting.clone(),
                },
                ages,
            );
            let step = decided.ok().flatten().or_else(|| self.survey(&observers));
            if let Some(step) = step.filter(|_| stepping.as_ref().is_none_or(JoinHandle::is_finished)) {
                stepping = Some(tokio::spawn(self.clone().take(snapshot.state.revision, step)));
            }
        }
    }

    fn sync_instance_tasks(
        self: &Arc<Self>,
        observers: &Observers<'_>,
        tasks: &mut BTreeMap<NodeId, JoinSet<()>>,
    ) {
        let all = &observers.fleet.instances;
        tasks.retain(|name, _| all.contains_key(name));
        self.watches.lock().retain(|name, _| all.contains_key(name));
        for name in all.keys() {
            tasks.entry(name.clone()).or_insert_with(|| {
                let mut set = JoinSet::new();
                set.spawn(self.clone().probe(name.clone()));
                set.spawn(self.clone().test_logins(name.clone()));
                set.spawn(self.clone().describe(name.clone()));
                set.spawn(self.clone().describe_listed(name.clone()));
                set.spawn(self.clone().reconcile_instance(name.clone()));
                set
            });
        }
    }

    /// Reconciles the list of instances with RDS. Only one observer does this, because two with descriptions
    /// of different ages would undo each other's changes.
    fn survey(&self, observers: &Observers<'_>) -> Option<FleetChange> {
        let primary = &observers.fleet.primary;
        reconcile::is_ours(observers, &self.me, primary).then(|| {
            let listed = self.watch(primary, |w| w.listed.clone());
            reconcile::survey(observers, &self.described(), &listed)
        })?
    }

    async fn take(self: Arc<Self>, revision: u64, step: FleetChange) {
        if let Some(state) = self.submit(revision, &step).await.filter(|_| step == FleetChange::Try) {
            tokio::spawn(async move { self.promote(&state).await });
        }
    }

    /// Returns the new state only if the store confirmed that it applied `step` at `revision`.
    async fn submit(&self, revision: u64, step: &FleetChange) -> Option<Arc<ClusterState>> {
        let change = Change::Rds { revision, step: Box::new(step.clone()) };
        let taken = self.store.submit(Command { at_ms: clock::unix_ms(), by: self.me.clone(), change }).await;
        let taken = taken.inspect(|state| tracing::info!(term = %state.leadership.term, "{step}"));
        taken.inspect_err(|why| tracing::debug!(%step, %why, "the state store did not accept the step")).ok()
    }

    fn described(&self) -> DescribedInstances {
        let watches = self.watches.lock();
        watches.iter().filter_map(|(name, w)| Some((name.clone(), w.description()?.clone()))).collect()
    }

    fn watch<T>(&self, name: &NodeId, with: impl FnOnce(&mut InstanceWatch) -> T) -> T {
        with(self.watches.lock().entry(name.clone()).or_default())
    }
}

fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
