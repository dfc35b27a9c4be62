//! What an agent does in a cluster over RDS, beside being a witness (docs/concepts/rds.md).
//!
//! ```text
//!   SQL, RDS, CloudWatch ─▶ Watch, one for each instance ─▶ our report ─▶ every observer's Panel
//!                                         RDS ◀─ orders ◀─ store ◀─ steps ◀─ failover::rds ◀─┘
//! ```
//! Decides nothing. No wait for Amazon holds up a turn.

mod listed;
mod orders;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::command::{Change, Command};
use cluster::rds::Observers;
use cluster::rds::observation::FleetObservation;
use cluster::rds::step::FleetChange;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId, Term};
use failover::rds::reconcile::{self, DescribedInstances};
use failover::rds::{Ages, decide};
use os::sync::Mutex;
use rds::Aws;
use store::Store;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use crate::base::clock;
use crate::base::snapshot::SharedSnapshot;
use watch::InstanceWatch;

/// Between two turns.
const TURN: Duration = Duration::from_millis(50);

/// What the tasks of an observer share.
struct Observer {
    me: NodeId,
    aws: Aws,
    store: Store,
    shared: Arc<SharedSnapshot>,
    watches: Mutex<BTreeMap<NodeId, InstanceWatch>>,
}

/// Runs as long as the agent does; ends at once in a cluster with servers of its own.
pub(crate) async fn observe(me: NodeId, store: Store, shared: Arc<SharedSnapshot>) {
    let first = store.watch().wait_for(|state| state.exists()).await.map(|state| state.rds.clone());
    let Ok(Some(fleet)) = first else { return };
    // Roles are assumed in a region; this host's own is the one that lives as long as it does.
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
        let (mut tasks, mut timers) = (BTreeMap::new(), ObserverTimers::default());
        let (mut stepping, mut waiting) = (None::<JoinHandle<()>>, None);
        let mut turned = Instant::now();
        loop {
            sleep(TURN).await;
            let snapshot = self.shared.aged();
            let Some(observers) = Observers::of(&snapshot.state, &snapshot.reports) else { continue };
            self.keep_tasks(&observers, &mut tasks);
            let ages = timers.read(&observers);
            let decided = decide(&observers, &self.me, ages);
            let waited = std::mem::replace(&mut waiting, decided.clone().err());
            if let Some(why) = waiting.as_ref().filter(|_| waited != waiting) {
                tracing::warn!("waiting {why}");
            }
            let passed = std::mem::replace(&mut turned, Instant::now()).elapsed();
            let sightings =
                self.watches.lock().iter_mut().map(|(name, w)| (name.clone(), w.sighting(passed))).collect();
            self.shared.observe(
                FleetObservation { term: observers.state.ctl.term, sightings, waiting: waiting.clone() },
                ages,
            );
            let step = decided.ok().flatten().or_else(|| self.survey(&observers));
            if let Some(step) = step.filter(|_| stepping.as_ref().is_none_or(JoinHandle::is_finished)) {
                stepping = Some(tokio::spawn(self.clone().take(snapshot.state.revision, step)));
            }
        }
    }

    fn keep_tasks(self: &Arc<Self>, observers: &Observers<'_>, tasks: &mut BTreeMap<NodeId, JoinSet<()>>) {
        let all = &observers.fleet.instances;
        tasks.retain(|name, _| all.contains_key(name));
        self.watches.lock().retain(|name, _| all.contains_key(name));
        for name in all.keys() {
            tasks.entry(name.clone()).or_insert_with(|| {
                let mut set = JoinSet::new();
                set.spawn(self.clone().probe(name.clone()));
                set.spawn(self.clone().describe(name.clone()));
                set.spawn(self.clone().describe_listed(name.clone()));
                set.spawn(self.clone().look_after(name.clone()));
                set
            });
        }
    }

    /// By one observer: two whose descriptions are of different ages would undo each other's.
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

    /// The state after `step`, if that is known to have been taken on `revision`.
    async fn submit(&self, revision: u64, step: &FleetChange) -> Option<Arc<ClusterState>> {
        let change = Change::Rds { revision, step: Box::new(step.clone()) };
        let taken = self.store.submit(Command { at_ms: clock::unix_ms(), by: self.me.clone(), change }).await;
        let taken = taken.inspect(|state| tracing::info!(term = %state.ctl.term, "{step}"));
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

/// Since when this process knows things as they are. A restart makes each wait longer and each loss greater.
#[derive(Default)]
struct ObserverTimers {
    closed: Option<((Term, bool), Instant)>,
    phase: Option<((Term, Phase), Instant)>,
    tried: Option<((Term, u32), Instant)>,
}

impl ObserverTimers {
    fn read(&mut self, observers: &Observers<'_>) -> Ages {
        let (ctl, fleet) = (&observers.state.ctl, observers.fleet);
        let closed = age(&mut self.closed, (fleet.opened, ctl.phase == Phase::Open));
        Ages {
            closed: if ctl.phase == Phase::Open { 0 } else { closed },
            phase: age(&mut self.phase, (ctl.term, ctl.phase)),
            tried: age(&mut self.tried, (ctl.term, fleet.tries)),
        }
    }
}

fn age<T: PartialEq>(known: &mut Option<(T, Instant)>, now: T) -> u64 {
    known.take_if(|(was, _)| *was != now);
    ms(known.get_or_insert_with(|| (now, Instant::now())).1.elapsed())
}

fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
