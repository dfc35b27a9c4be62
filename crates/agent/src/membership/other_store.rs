//! Handles reports from members of a different state store, which can exist after `force-new-store`.
//!
//! A member that learns of a newer store kills its server, retires its own store and joins the new one. A
//! member that was reachable during `force-new-store` keeps its incarnation and election state; one that was
//! declared dead gets a new incarnation. If two stores were forced independently, both sides stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster::command::{Change, Command};
use cluster::report::Report;
use cluster::{ClusterState, StoreRelation};
use guard::client::Client as Guard;
use host_config::HostConfig;
use store::Store;

use super::retired_store::RetiredStore;
use crate::base::restart::restart_agent;
use crate::base::{clock, paths};

/// The minimum interval between kills of the server while a conflict between stores persists.
const KILL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct ReportFilter {
    config: Arc<HostConfig>,
    store: Store,
    guard: Guard,
    leaves: Arc<AtomicBool>,
    killed_ms: Arc<AtomicU64>,
}

impl ReportFilter {
    #[must_use]
    pub fn new(config: &HostConfig, store: Store, guard: Guard) -> Self {
        let config = Arc::new(config.clone());
        Self { config, store, guard, leaves: Arc::default(), killed_ms: Arc::default() }
    }

    /// Whether `report` comes from this member's store. Also reacts to a newer or conflicting store.
    #[must_use]
    pub fn admits(&self, report: &Report) -> bool {
        let state = self.store.state();
        match state.store.relation_to(report.store) {
            StoreRelation::Same => {
                self.store.note_revision(report.revision_seen);
                return true;
            }
            StoreRelation::Older => {}
            StoreRelation::Newer if self.config.etcd().is_some() => self.check_etcd_has_store(report),
            StoreRelation::Newer => self.leave_for_newer_store(report, &state),
            StoreRelation::Rival => self.stop_for_conflict(report, &state),
        }
        false
    }

    /// Checks that this host's etcd contains the newer store. A member that is configured for a different
    /// etcd would never receive it, so its server is killed.
    fn check_etcd_has_store(&self, report: &Report) {
        if self.leaves.swap(true, Ordering::Relaxed) {
            return;
        }
        let (from, theirs, filter) = (report.member.node.clone(), report.store, self.clone());
        tokio::spawn(async move {
            let read = filter.store.read().await;
            if !read.is_ok_and(|state| state.store.relation_to(theirs) != StoreRelation::Newer) {
                tracing::error!(
                    %from, %theirs,
                    "TAN0219: a new state store was forced, but this host's etcd does not contain it; \
                     killing PostgreSQL. Set the endpoints in [store] to match the other hosts"
                );
                if let Err(why) = filter.guard.kill_tree().await {
                    tracing::error!(%why, "could not kill PostgreSQL");
                }
                tokio::time::sleep(KILL_INTERVAL).await;
            }
            filter.leaves.store(false, Ordering::Relaxed);
        });
    }

    fn leave_for_newer_store(&self, report: &Report, state: &ClusterState) {
        if self.leaves.swap(true, Ordering::Relaxed) {
            return;
        }
        let (theirs, ours) = (report.store, state.store);
        tracing::warn!(
            from = %report.member.node, %theirs, %ours,
            "TAN0212: a new state store was forced without this member; killing PostgreSQL and \
             requesting to rejoin"
        );
        let retired = RetiredStore::from(&self.config, state);
        let (dir, guard) = (paths::store_dir(&self.config), self.guard.clone());
        tokio::spawn(async move {
            if let Err(why) = guard.kill_tree().await {
                tracing::error!(%why, "could not kill PostgreSQL after the state store was replaced");
            }
            if let Err(why) = retired.retire(&dir) {
                tracing::error!(%why, "could not move the replaced state store aside");
            }
            // The restarted agent repeats any step that failed.
            restart_agent();
        });
    }

    /// Kills the server on reports from a conflicting store, until the conflict is recorded in the cluster
    /// state.
    fn stop_for_conflict(&self, report: &Report, state: &ClusterState) {
        let now = clock::boot_ms(clock::now());
        let since = now.saturating_sub(self.killed_ms.load(Ordering::Relaxed));
        if state.contested.is_some() || u128::from(since) < KILL_INTERVAL.as_millis() {
            return;
        }
        self.killed_ms.store(now, Ordering::Relaxed);
        let (rival, ours) = (report.store, state.store);
        tracing::error!(
            from = %report.member.node, %rival, %ours,
            "TAN0213: two new state stores were forced independently; both sides stop until an \
             operator chooses one"
        );
        let change = Change::Contest { rival };
        let command = Command { at_ms: clock::unix_ms(), by: self.config.name.clone(), change };
        let (store, guard) = (self.store.clone(), self.guard.clone());
        tokio::spawn(async move {
            if let Err(why) = guard.kill_tree().await {
                tracing::error!(%why, "could not kill PostgreSQL");
            }
            if let Err(why) = store.submit(command).await {
                tracing::warn!(%why, "could not record the conflicting state store yet");
            }
        });
    }
}
