//! What an action may use, and how it records and reports its progress.

use std::sync::Arc;

use cluster::election_state::RebuildMethod;
use cluster::report::Progress;
use cluster::{ElectionState, Term};
use failover::ControllerEvent;
use peers::Peers;
use postgres::{Error, InitdbOptions, LocalServer, ReplicaMethods, Result};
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

/// What an action may use.
#[derive(Clone)]
pub struct ActionContext {
    pub local: Arc<LocalServer>,
    /// What a witness that keeps WAL has in its place.
    pub wal: Option<Arc<WalWitness>>,
    /// Other agents, who may have WAL for us.
    pub peers: Peers,
    /// What everybody last said.
    pub shared: Arc<SharedSnapshot>,
    /// Who routes clients, and is told before they lose their server.
    pub routing: Arc<RoutePublisher>,
    pub durable_state: Arc<DurableState>,
    /// Whether the disk hangs.
    pub disk: Arc<DiskWatch>,
    /// Commands of the operator's.
    pub hooks: HookRunner,
    /// How copies are made here, and how the WAL archive is read.
    pub replica: ReplicaMethods,
    /// How the database is created, if this host creates the cluster.
    pub initdb: Arc<InitdbOptions>,
    /// Whether `primary_conninfo` gets an IP address. Only on declared hosts, since others' monitoring may expect a name.
    pub resolves_upstream: bool,
    /// Addresses that this host has while it leads.
    pub vips: VipLeaseSender,
    /// The store, to validate a promotion.
    pub store: Store,
    /// Where other members are.
    pub view: ClusterView,
    pub events: mpsc::UnboundedSender<ControllerEvent>,
    /// Where actions run, which may block.
    pub runtime: Handle,
}

impl ActionContext {
    /// WAL is read from the backup repository, unless the host names its own archive or the WAL is another cluster's.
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

    /// The loop's end of the channel only closes when the agent ends.
    pub(crate) fn send_event(&self, event: ControllerEvent) {
        let _ = self.events.send(event);
    }

    pub(crate) fn report_progress(&self, progress: Progress) {
        self.send_event(ControllerEvent::Progress(Some(progress)));
    }

    pub(crate) fn election_state_event(&self) -> ControllerEvent {
        ControllerEvent::Vows(Box::new(self.durable_state.current()))
    }

    /// The mark is on disk before `work` changes the first byte: a directory that was left half made is
    /// never started. After a `harmless` failure it counts again: with the source lost just then, it may
    /// be the only copy.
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

    /// Attaching is itself a promise: to that term, and to having attached (O-8).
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
    why.is_of_the_storage()
        || matches!(why, Error::ProgramFailed { .. } | Error::BadCopy(_) | Error::Archive { .. })
}

pub(crate) fn cancelled_error(why: impl ToString) -> Error {
    Error::CalledOff(why.to_string())
}
