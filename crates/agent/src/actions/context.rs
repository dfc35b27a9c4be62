//! What an action may use, and how it records and reports its progress.

use std::sync::Arc;

use cluster::election_state::RebuildMethod;
use cluster::report::Progress;
use cluster::{ElectionState, Lineage, Term};
use failover::ControllerEvent;
use peers::Peers;
use postgres::{DivergedCommits, Error, InitdbOptions, LocalServer, ReplicaMethods, Result};
use store::Store;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::hooks::HookRunner;
use super::routing::RoutePublisher;
use super::vip::VipLeaseSender;
use crate::backups;
use crate::base::cluster_view::ClusterView;
use crate::base::durable_state::DurableState;
use crate::base::snapshot::SharedSnapshot;
use crate::monitor::disk_watch::DiskWatch;
use crate::wal_witness::receiver::WalWitness;

#[derive(Clone)]
pub struct ActionContext {
    pub local: Arc<LocalServer>,
    /// Takes the place of the local server on a WAL witness.
    pub wal: Option<Arc<WalWitness>>,
    pub peers: Peers,
    pub shared: Arc<SharedSnapshot>,
    pub routing: Arc<RoutePublisher>,
    pub durable_state: Arc<DurableState>,
    pub disk: Arc<DiskWatch>,
    pub hooks: HookRunner,
    /// This host's configured methods for cloning and for reading the WAL archive.
    pub replica: ReplicaMethods,
    /// How the database is created, if this host creates the cluster.
    pub initdb: Arc<InitdbOptions>,
    /// Whether `primary_conninfo` gets an IP address instead of a hostname. True only on hosts configured
    /// with `seeds`, because existing monitoring on other hosts might expect a hostname.
    pub resolves_upstream: bool,
    pub vips: VipLeaseSender,
    pub store: Store,
    pub view: ClusterView,
    pub events: mpsc::UnboundedSender<ControllerEvent>,
    /// Actions may block, so they have their own runtime.
    pub runtime: Handle,
    /// An aborted cutover task runs until its next `await`, so the next one waits for this lock.
    pub cutover_turn: Arc<tokio::sync::Mutex<()>>,
}

impl ActionContext {
    /// The methods for cloning and for fetching archived WAL. WAL comes from the backup repository, unless
    /// this host configures its own archive or the cluster is a standby cluster.
    pub(crate) fn replica_methods(&self) -> ReplicaMethods {
        let (state, configured) = (self.view.state(), self.replica.clone());
        if configured.has_archive() || !state.settings.backup.is_enabled() || state.follows.is_some() {
            return configured;
        }
        ReplicaMethods {
            pgbackrest: backups::server::pgbackrest(&self.local, &state, &state.settings.backup)
                .command_line(),
            prefetches: true,
            ..configured
        }
    }

    pub(crate) fn persist(&self, change: impl FnOnce(&mut ElectionState)) -> Result<()> {
        self.durable_state.persist(change).map_err(cancelled_error)
    }

    /// Sends an event to the main loop. Errors are ignored, because they occur only when the agent is
    /// exiting.
    pub(crate) fn send_event(&self, event: ControllerEvent) {
        let _ = self.events.send(event);
    }

    pub(crate) fn report_progress(&self, progress: Progress) {
        self.send_event(ControllerEvent::Progress(Some(progress)));
    }

    pub(crate) fn election_state_event(&self) -> ControllerEvent {
        ControllerEvent::ElectionStatePersisted(Box::new(self.durable_state.current()))
    }

    /// Durably marks the data directory as being rebuilt before `work` changes it, so that a partial
    /// directory is never started.
    ///
    /// If `harmless` returns true for an error, the previous mark is restored, because the old directory
    /// could be the only copy left if the source was just lost.
    pub(crate) async fn while_rebuilding(
        &self,
        how: RebuildMethod,
        work: impl Future<Output = Result<u64>>,
        harmless: impl Fn(&Error) -> bool,
    ) -> Result<()> {
        let before = self.durable_state.current().rebuilding;
        self.persist(|v| v.rebuilding = Some(how))?;
        self.send_event(self.election_state_event());
        match work.await {
            Ok(sysid) => self.persist(|v| (v.rebuilding, v.sysid) = (None, sysid)),
            Err(why) if harmless(&why) => self.persist(|v| v.rebuilding = before).and(Err(why)),
            Err(why) => Err(why),
        }
    }

    /// Saves the local WAL that a rebuild from a server with the history `source` discards.
    pub(crate) async fn save_diverged_wal(&self, source: &Lineage) {
        let (state, promises) = (self.view.state(), self.durable_state.current());
        let Ok(server) = self.local.prober.identify_data().await else { return };
        // A restore in place discards commits on request, and keeps the previous data directory.
        if promises.rebuilding.is_some() || server.sysid != state.sysid || state.is_superseded(&server) {
            return;
        }
        let Ok(own) = self.local.scanner.wal_end().await else { return };
        let mut kept = source.clone();
        if let Some(manual) = state.own_manual_promotion(&server, promises.attached)
            && source.contains(own.lineage.timeline)
        {
            // Another member's manual promotion has produced the same timeline ID.
            kept = manual.supervised;
        }
        let has_weak_commits =
            self.shared.snapshot().reports.values().any(|(report, _)| report.has_weak_commits());
        let commits = if has_weak_commits || failover::may_discard_acknowledged(&state, &own.lineage) {
            DivergedCommits::MayBeAcknowledged
        } else {
            DivergedCommits::Unacknowledged
        };
        self.local.rebuilder.save_diverged_wal(own, &kept, commits).await;
    }

    /// Saves the local WAL that a promotion gives up because it is damaged.
    pub(crate) async fn save_unreadable_wal(&self) {
        let commits = if failover::is_given_up(&self.view.state()) {
            DivergedCommits::MayBeAcknowledged
        } else {
            DivergedCommits::Unacknowledged
        };
        self.local.rebuilder.save_unreadable_wal(commits).await;
    }

    /// Records durably that this member rejects terms before `term` and follows the primary of `term`. This
    /// must precede streaming.
    pub(crate) fn promise_to_follow(&self, term: Term) -> Result<()> {
        let current = self.durable_state.current();
        if current.promise > term {
            return Err(cancelled_error("a newer term has started"));
        }
        if current.promise < term || current.attached < term {
            self.persist(|v| {
                v.promise = v.promise.max(term);
                v.attached = v.attached.max(term);
            })?;
        }
        Ok(())
    }
}

/// Whether a clone failed before it replaced the old data directory.
pub(crate) fn precedes_replacement(why: &Error) -> bool {
    why.is_storage_fault()
        || matches!(why, Error::ProgramFailed { .. } | Error::BadCopy(_) | Error::Archive { .. })
}

pub(crate) fn cancelled_error(why: impl ToString) -> Error {
    Error::Canceled(why.to_string())
}
