//! The snapshot that the main loop publishes for all other tasks, above all the HTTP API.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::Status;
use api::proxies::{MemberProxy, ProxyStatus};
use api::routers::RouterStatus;
use api::status::EtcdStatus;
use assess::{Observed, Restarts};
use cluster::health::Stalls;
use cluster::report::Report;
use cluster::{ClusterState, NodeId};
use failover::Controller;
use failover::forecast::ClusterSnapshot;
use itertools::Itertools;
use peers::subscribers::{SUBSCRIBERS_MAX, Subscriber};
use peers::{Principal, Subscribers};
use tokio::sync::{Notify, watch};

use super::clock;
use super::inbox::Inbox;
use super::periodic::PeriodicSchedule;

/// The main loop counts as stalled if it has not run for this long.
pub const STALL_MS: u64 = 3_000;
/// A proxy's status expires after this long. Proxies send it every second.
pub const PROXY_STATUS_AGE_MAX: Duration = Duration::from_secs(5);

/// The agent's view of the cluster, replaced as a whole by the main loop.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub state: Arc<ClusterState>,
    /// The last report of each member, including this one, and its age in milliseconds.
    pub reports: BTreeMap<NodeId, (Report, u64)>,
    /// A description of what the controller is waiting for.
    pub waiting: Option<String>,
    /// Whether enough standbys have recently confirmed this member as the primary, or it needs no such
    /// confirmation.
    pub grants: bool,
    /// The guard's deadline for the local server, in `CLOCK_BOOTTIME`. With asynchronous replication it is
    /// the end of the primary's lease. It is 0 until the first deadline is set.
    pub deadline_ms: u64,
    /// When the main loop last ran, in `CLOCK_BOOTTIME`.
    pub updated_ms: u64,
    /// `None` with the embedded store.
    pub etcd: Option<EtcdStatus>,
    /// The IDs of Raft's voters; empty with etcd.
    pub raft_voters: Vec<u64>,
    /// WAL positions that have stopped advancing.
    pub stalls: Stalls,
    /// Proxies that cannot serve their clients, as reported to any agent.
    pub troubled_proxies: Vec<ProxyStatus>,
    pub routers: Arc<[RouterStatus]>,
    pub restarts: Restarts,
    /// Why the agents of these members could not start.
    pub start_errors: BTreeMap<NodeId, String>,
}

impl Snapshot {
    /// Whether the main loop has run recently.
    #[must_use]
    pub fn is_live(&self) -> bool {
        clock::boot_ms(clock::now()).saturating_sub(self.updated_ms) < STALL_MS
    }

    #[must_use]
    pub fn forecast_input(&self) -> ClusterSnapshot<'_> {
        ClusterSnapshot { state: &self.state, reports: &self.reports }
    }

    /// `/v1/status` without the list of proxies.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status_with(&[])
    }

    #[must_use]
    pub fn status_with(&self, proxies: &[ProxyStatus]) -> Status {
        assess::status(&Observed {
            state: &self.state,
            reports: &self.reports,
            stalls: &self.stalls,
            restarts: Some(&self.restarts),
            waiting: self.waiting.as_deref(),
            etcd: self.etcd.as_ref(),
            raft_voters: &self.raft_voters,
            proxies,
            proxies_max: SUBSCRIBERS_MAX,
            troubled_proxies: &self.troubled_proxies,
            routers: &self.routers,
            start_errors: &self.start_errors,
            now_ms: clock::unix_ms(),
        })
    }
}

#[derive(Debug, Default)]
pub struct SharedSnapshot {
    snapshot: watch::Sender<Arc<Snapshot>>,
    /// The number of main loop iterations that started late.
    pub late_turns: AtomicU64,
    /// Notified when the main loop runs late, which may be the first sign of a new CPU limit.
    pub(crate) ran_late: Notify,
    pub inbox: Inbox,
    pub(crate) periodic: PeriodicSchedule,
    pub(crate) subscribers: OnceLock<Subscribers>,
}

impl SharedSnapshot {
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.borrow().clone()
    }

    /// The cluster state of the newest snapshot.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        self.snapshot.borrow().state.clone()
    }

    /// Subscribes to snapshots, which are published on every change and with every heartbeat.
    #[must_use]
    pub fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshot.subscribe()
    }

    /// The newest snapshot. If the main loop is stalled, the stall is added to the age of every report, so
    /// that stale reports do not appear current.
    #[must_use]
    pub fn aged(&self) -> Arc<Snapshot> {
        let snapshot = self.snapshot();
        let still_ms = clock::boot_ms(clock::now()).saturating_sub(snapshot.updated_ms);
        if still_ms < STALL_MS {
            return snapshot;
        }
        let mut old = Snapshot::clone(&snapshot);
        old.reports.values_mut().for_each(|(_, age)| *age = age.saturating_add(still_ms));
        Arc::new(old)
    }

    /// Waits briefly until the primary's report lists a standby that has just connected, so that a planned operation
    /// is not refused on a cluster that `status` already shows as settled.
    pub async fn wait_for_primary_report(&self) {
        const LIMIT: Duration = Duration::from_secs(1);
        self.wait_for(LIMIT, |snapshot| !snapshot.forecast_input().primary_lacks_a_standby()).await;
    }

    /// Returns the first snapshot that satisfies `holds`, or the current one after `limit`.
    pub async fn wait_for(&self, limit: Duration, holds: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let (until, mut snapshots) = (tokio::time::Instant::now() + limit, self.snapshots());
        loop {
            let snapshot = self.aged();
            if holds(&snapshot) {
                return snapshot;
            }
            if tokio::time::timeout_at(until, snapshots.changed()).await.is_err() {
                return self.aged();
            }
        }
    }

    pub fn set_subscribers(&self, subscribers: Subscribers) {
        let _ = self.subscribers.set(subscribers);
    }

    /// The names of the proxies that are subscribed to this agent.
    #[must_use]
    pub fn proxies(&self) -> Vec<String> {
        self.subscriber_names(|_| true).collect()
    }

    /// The names of the subscribed proxies that run on separate hosts, with their own certificates.
    #[must_use]
    pub fn standalone_proxies(&self) -> Vec<String> {
        self.subscriber_names(|who| matches!(who, Principal::Proxy(_))).sorted().dedup().collect()
    }

    fn subscriber_names(&self, chosen: fn(&Principal) -> bool) -> impl Iterator<Item = String> {
        let present = self.subscribers.get().map(|s| s.present().borrow().clone()).unwrap_or_default();
        let chosen = present.into_values().map(|s| s.who).filter(chosen);
        chosen.map(|(Principal::Proxy(name) | Principal::Node(name))| name.to_string())
    }

    /// `/v1/status` as of `snapshot`, with the currently subscribed proxies.
    #[must_use]
    pub fn status(&self, snapshot: &Snapshot) -> Status {
        let member_proxies = self
            .proxy_statuses_of(|who| matches!(who, Principal::Node(_)))
            .into_iter()
            .map(MemberProxy::from)
            .collect();
        Status { member_proxies, ..snapshot.status_with(&self.proxy_statuses()) }
    }

    /// The recent statuses of the subscribed standalone proxies, sorted by name.
    #[must_use]
    pub fn proxy_statuses(&self) -> Vec<ProxyStatus> {
        self.proxy_statuses_of(|who| matches!(who, Principal::Proxy(_)))
    }

    /// The recent statuses of the subscribed proxies that `chosen` selects. A proxy on a database host uses
    /// its member's certificate, so it appears as `Principal::Node`.
    pub fn proxy_statuses_of(&self, chosen: impl Fn(&Principal) -> bool) -> Vec<ProxyStatus> {
        let Some(subscribers) = self.subscribers.get() else { return Vec::new() };
        let present = subscribers.present();
        let said = |s: &Subscriber| match (&s.who, &s.presence) {
            (Principal::Proxy(name) | Principal::Node(name), Some((body, at)))
                if chosen(&s.who) && at.elapsed() < PROXY_STATUS_AGE_MAX =>
            {
                let mut status = ProxyStatus::from_bytes(name.as_str(), body)?;
                // A proxy of an earlier release does not report its files.
                if status.expiries.is_empty() && matches!(s.who, Principal::Proxy(_)) {
                    status.expiries.extend(
                        s.expiry.map(|expiry| api::certificates::file_expiry("cluster.cert", expiry)),
                    );
                }
                Some(status)
            }
            _ => None,
        };
        let mut all: Vec<ProxyStatus> = present.borrow().values().filter_map(said).collect();
        all.sort_by(|a, b| (&a.name, &a.listens).cmp(&(&b.name, &b.listens)));
        all
    }

    /// Publishes the controller's current view as the new snapshot.
    pub fn update(
        &self,
        controller: &Controller,
        state: Arc<ClusterState>,
        own: Option<Report>,
        etcd: Option<EtcdStatus>,
        raft_voters: Vec<u64>,
    ) {
        let now = clock::now();
        let view = controller.view(now, 0);
        let age = |n: &NodeId| view.silent_ms(n).unwrap_or(u64::MAX);
        let heard = view.peers.iter().map(|(n, h)| (n.clone(), (h.report.clone(), age(n))));
        let own = own.map(|own| (own.member.node.clone(), (own, 0)));
        let leader_only = state.rules.iter().all(|r| r.rule.is_leader_only());
        // This runs for each heartbeat, so the snapshot is updated in place unless a reader still holds it.
        self.snapshot.send_modify(|snapshot| {
            let snapshot = Arc::make_mut(snapshot);
            let mut reports = std::mem::take(&mut snapshot.reports);
            reports.retain(|n, _| view.peers.contains_key(n) || own.as_ref().is_some_and(|(me, _)| me == n));
            reports.extend(heard.chain(own));
            let mut stalls = std::mem::take(&mut snapshot.stalls);
            stalls.observe(&state, &reports, now);
            let mut restarts = std::mem::take(&mut snapshot.restarts);
            restarts.observe(&state, &reports, now);
            *snapshot = Snapshot {
                stalls,
                restarts,
                start_errors: self.inbox.current_start_errors(&reports),
                troubled_proxies: self.inbox.failing_proxies.all(),
                routers: self.inbox.routers.lock().clone(),
                grants: leader_only || failover::fencing::has_grants(&view),
                waiting: controller.waiting().map(ToString::to_string),
                deadline_ms: controller.guard_deadline(now).map_or(snapshot.deadline_ms, clock::boot_ms),
                updated_ms: clock::boot_ms(now),
                state,
                reports,
                etcd,
                raft_voters,
            };
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::MemberId;

    #[test]
    fn member_reports_keep_aging_while_the_main_loop_is_stalled() {
        let node = NodeId::new("n1").unwrap();
        let report = Report::first(MemberId::new(node.clone(), 1));
        let age = |updated_ms| {
            let reports = BTreeMap::from([(node.clone(), (report.clone(), 0))]);
            let snapshot = Snapshot { updated_ms, reports, ..Snapshot::default() };
            let shared = SharedSnapshot {
                snapshot: watch::Sender::new(Arc::new(snapshot)),
                ..SharedSnapshot::default()
            };
            shared.aged().reports[&node].1
        };
        let now_ms = clock::boot_ms(clock::now());
        assert_eq!(age(now_ms), 0);
        assert!(age(now_ms.saturating_sub(STALL_MS + 1)) > STALL_MS);
    }
}
