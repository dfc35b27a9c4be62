//! Reports that come from another store than ours: one that was given up, one that was founded
//! anew after ours had lost its majority, or a rival that was founded beside ours.
//!
//! Whoever hears of a newer store gives way at once, never the other way round: it kills its
//! server, sets its store aside and asks for a seat in the new one. One that was heard at the
//! founding has its seat there, and goes on with its life and its promises; one that was
//! declared dead is let in as somebody new.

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
use crate::base::{clock, paths};

/// Between two times that a server is killed for a rival, until the store has agreed that there is one.
const KILL_AGAIN: Duration = Duration::from_secs(1);

/// Looks at where reports come from.
#[derive(Clone)]
pub struct ReportFilter {
    config: Arc<HostConfig>,
    store: Store,
    guard: Guard,
    leaves: Arc<AtomicBool>,
    killed_ms: Arc<AtomicU64>,
}

impl ReportFilter {
    /// For the agent of this host.
    #[must_use]
    pub fn new(config: &HostConfig, store: Store, guard: Guard) -> Self {
        let config = Arc::new(config.clone());
        Self { config, store, guard, leaves: Arc::default(), killed_ms: Arc::default() }
    }

    /// Whether `report` is of our store, and so of any meaning here.
    #[must_use]
    pub fn admits(&self, report: &Report) -> bool {
        let state = self.store.state();
        match state.store.relation_to(report.store) {
            StoreRelation::Same => {
                self.store.note_revision(report.revision_seen);
                return true;
            }
            StoreRelation::Older => {}
            StoreRelation::Newer if self.config.etcd().is_some() => self.look_again(report),
            StoreRelation::Newer => self.give_way(report, &state),
            StoreRelation::Rival => self.stop_for(report, &state),
        }
        false
    }

    /// An etcd brings the newer store by itself, if it is the same one: then our life goes on there. A member
    /// that is configured for another etcd would never hear of it, and must not serve.
    fn look_again(&self, report: &Report) {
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
                tokio::time::sleep(KILL_AGAIN).await;
            }
            filter.leaves.store(false, Ordering::Relaxed);
        });
    }

    fn give_way(&self, report: &Report, state: &ClusterState) {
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
            // Tried again from the start where it failed.
            std::process::exit(0);
        });
    }

    /// Until our group has agreed that there is a rival, and where it can't, the server is killed
    /// whenever the rival is heard.
    fn stop_for(&self, report: &Report, state: &ClusterState) {
        let now = clock::boot_ms(clock::now());
        let since = now.saturating_sub(self.killed_ms.load(Ordering::Relaxed));
        if state.contested.is_some() || u128::from(since) < KILL_AGAIN.as_millis() {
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
