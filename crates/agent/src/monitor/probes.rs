//! Tasks that probe the local server, the store and the guard for the main loop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::command::MemberState;
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{Lsn, NodeId, Time};
use failover::ControllerEvent;
use failover::replay::{ReaderPolicy, ReplayPriority};
use guard::cgroup::priority::{self, CpuGroup};
use guard::log::wait_until_written;
use guard::tree;
use postgres::{LocalServer, ProbeResult};
use store::Store;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::base::clock;
use crate::base::cluster_view::ClusterView;
use crate::base::periodic::ROUND;
use crate::base::snapshot::SharedSnapshot;

/// The probe intervals while the cluster is stable, and while it is changing.
pub const PROBE_INTERVALS: (Duration, Duration) = (ROUND, Duration::from_millis(100));
/// The approximate interval between updates of replication slots and roles.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// How often a starting agent contacts the guard.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);
/// The minimum interval between the store reads that confirm a primary's term.
pub const READ: Duration = Duration::from_millis(400);
/// How often the guard's deadline is extended. The deadline itself lies seconds in the future.
pub const ARM_INTERVAL: Duration = Duration::from_millis(250);

type EventSender = mpsc::UnboundedSender<ControllerEvent>;

/// Probes the local server periodically, and whenever `again` is notified.
pub async fn probe(
    local: Arc<LocalServer>,
    (view, shared): (ClusterView, Arc<SharedSnapshot>),
    events: EventSender,
    again: Arc<Notify>,
) {
    let (mut priority, mut draining) = (ReplayPriority::default(), None);
    loop {
        let Some(probe) =
            local.prober.probe_in_order(|probe| deliver(view.name_upstream(probe), &events)).await
        else {
            return;
        };
        let policy =
            priority.decide(&view.state(), &view.me(), &probe.server, (clock::now(), clock::unix_ms()));
        let was_draining = draining.is_some();
        draining = match policy {
            ReaderPolicy::Drain | ReaderPolicy::Terminate(_) => {
                draining.or_else(|| Some(local.prober.drain()))
            }
            ReaderPolicy::Serve | ReaderPolicy::Failover => None,
        };
        if was_draining != draining.is_some() {
            again.notify_one();
        }
        let may_last = probe.server.replay_conflict.as_ref().is_some_and(|conflict| !conflict.is_lasting);
        let urgent = policy != ReaderPolicy::Serve || may_last;
        let moving = {
            let state = &shared.snapshot().state;
            let settled = probe.leading.is_some() || probe.server.streaming == Some(state.leadership.term);
            let voters =
                state.members.values().all(|m| matches!(m.state, MemberState::Voter | MemberState::Removed));
            let in_transition = !settled || state.leadership.phase != Phase::Open || state.rules.len() > 1;
            let switchover = state.leadership.target.as_ref().is_some_and(|t| t.at_ms.is_none());
            (in_transition || !voters || urgent || switchover) && state.standby().is_none()
        };
        let age = match policy {
            ReaderPolicy::Terminate(age) => Some(age),
            ReaderPolicy::Failover => Some(Duration::ZERO),
            ReaderPolicy::Serve | ReaderPolicy::Drain => None,
        };
        if let Some(age) = age
            && let Ok(ended @ 1..) = local.prober.end_recovery_conflicts(age).await
        {
            tracing::warn!(ended, "terminated sessions that blocked WAL replay during a change of primary");
        }
        until_next_probe(&shared, moving, &again).await;
    }
}

/// Sends a probe's result to the main loop and returns it; `None` if the loop has ended.
fn deliver(probe: ProbeResult, events: &EventSender) -> Option<ProbeResult> {
    if let Some(ms) = probe.wal_silent_ms {
        events.send(ControllerEvent::LeaderAlive(Duration::from_millis(ms))).ok()?;
    }
    events.send(ControllerEvent::Hung(probe.hung)).ok()?;
    let leading = probe.leading.clone().map(Box::new);
    events.send(ControllerEvent::Probed(Box::new(probe.server.clone()), leading)).ok()?;
    Some(probe)
}

/// Waits for the probe interval, or until a probe is requested.
pub(crate) async fn until_next_probe(shared: &SharedSnapshot, moving: bool, again: &Notify) {
    tokio::select! {
        () = sleep(PROBE_INTERVALS.1), if moving => {}
        () = shared.periodic.rest(PROBE_INTERVALS.0), if !moving => {}
        () = again.notified() => {}
    }
}

/// Keeps track of whether this member has a CPU limit, which can be set while it runs.
pub(crate) async fn watch_cpu_limit(shared: Arc<SharedSnapshot>) {
    let mut group = CpuGroup::default();
    loop {
        let limited = group.is_limited();
        if !shared.inbox.cpu_limited.swap(limited, Ordering::Relaxed) && limited {
            priority::raise_to_highest();
        }
        tokio::select! {
            () = shared.periodic.rest(ROUND) => {}
            () = shared.ran_late.notified() => {}
        }
    }
}

/// Forwards the main loop's deadline to the guard, which also proves that the agent is responsive. Until the
/// main loop starts, which can take days if the host cannot join, this task sends keepalives instead.
pub async fn arm(local: Arc<LocalServer>, mut deadline: watch::Receiver<Option<Time>>) {
    let (mut turns, mut armed) = (false, None::<Instant>);
    loop {
        tokio::select! {
            changed = deadline.changed() => match changed {
                Ok(()) => turns = true,
                Err(_) => return,
            },
            () = sleep(KEEPALIVE_INTERVAL), if !turns => {}
        }
        if armed.is_some_and(|at| at.elapsed() < ARM_INTERVAL) {
            continue;
        }
        armed = Some(Instant::now());
        let until = *deadline.borrow_and_update();
        let guard = &local.site().guard;
        let asking = async {
            match until {
                Some(t) => guard.arm(Some(clock::boot_ms(t))).await,
                None => guard.status().await.map(|_| ()),
            }
        };
        tokio::pin!(asking);
        let result = loop {
            tokio::select! {
                result = &mut asking => break result,
                // While the guard does not answer, the agent must enforce the newest deadline itself.
                Ok(()) = deadline.changed() => {
                    if let Some(t) = *deadline.borrow_and_update() {
                        guard.record_deadline(clock::boot_ms(t));
                    }
                }
            }
        };
        if let Err(why) = result {
            tracing::error!(%why, "lost the connection to the guard; killing PostgreSQL and exiting");
            // A frozen guard would not enforce the deadline, and this agent is about to exit.
            let pgdata = local.site().dir.pgdata();
            let gone = block_in_place(|| tree::kill_all(&pgdata));
            tracing::info!(gone, "killed PostgreSQL");
            wait_until_written();
            std::process::exit(1);
        }
    }
}

/// On request, confirms the primary's term with a linearizable read.
pub async fn read_store(store: Store, asked: Arc<Notify>, events: EventSender) {
    loop {
        asked.notified().await;
        let started = clock::now();
        if let Ok(state) = store.read().await {
            let _ = events.send(ControllerEvent::StoreRead(started, state.leadership.term));
        }
        // Leases count from the start of a read, so the next one is overdue after a slow or failed read.
        sleep(READ.saturating_sub(clock::now().since(started))).await;
    }
}

/// Maintains the replication slots on every member, and Tanist's roles on the primary.
pub async fn maintain_slots_and_roles(
    local: Arc<LocalServer>,
    view: ClusterView,
    shared: Arc<SharedSnapshot>,
) {
    let (mut last_failure, mut updated_for, mut updated_at) = (None, None, Instant::now());
    loop {
        // Poll faster during a clone, which waits for its slot.
        let clones = |m: &cluster::command::Member| m.state == MemberState::Clone;
        let waits = shared.snapshot().state.members.values().any(clones);
        if waits {
            sleep(PROBE_INTERVALS.1).await
        } else {
            shared.periodic.rest(MAINTENANCE_INTERVAL).await
        }
        let snapshot = shared.snapshot();
        let running = snapshot.reports.get(&view.me()).and_then(|(r, _)| Some(r.server.as_ref()?.state));
        let Some(state @ (ServerState::Standby | ServerState::Primary)) = running else { continue };
        // A clone can take hours, so the faster polls query the server only if something has changed.
        let inputs = Some((state, snapshot.state.revision));
        if waits && updated_for == inputs && updated_at.elapsed() < MAINTENANCE_INTERVAL {
            continue;
        }
        if state == ServerState::Primary
            && view.leads()
            && let Err(why) = local.roles.repair_objects().await
        {
            let why = why.to_string();
            if last_failure.replace(why.clone()) != Some(why.clone()) {
                tracing::warn!(why, "could not check or restore Tanist's roles and database");
            }
        }
        let flushed = |n: &NodeId| Some(snapshot.reports.get(n)?.0.server.as_ref()?.end);
        let mut wanted = view.slots();
        for (member, lsn) in &mut wanted {
            *lsn = flushed(&member.node).unwrap_or(Lsn::ZERO);
        }
        match local.keep_slots(&wanted).await {
            Ok(()) => (updated_for, updated_at) = (inputs, Instant::now()),
            Err(why) => tracing::debug!(%why, "could not update replication slots"),
        }
    }
}
