//! What an action may use, and how it records and reports its progress.

use std::sync::Arc;

use cluster::Term;
use failover::Event;
use peers::Peers;
use postgres::{Error as PostgresError, LocalServer, ReplicaMethods};
use store::Store;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::hooks::Hooks;
use super::routing::Routing;
use super::vip::VipManager;
use crate::base::cluster_view::ClusterView;
use crate::base::durable_state::DurableState;
use crate::base::snapshot::Shared;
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
    pub shared: Arc<Shared>,
    /// Who routes clients, and is told before they lose their server.
    pub routing: Arc<Routing>,
    pub durable_state: Arc<DurableState>,
    /// Whether the disk hangs.
    pub disk: Arc<DiskWatch>,
    /// Commands of the operator's.
    pub hooks: Hooks,
    /// How copies are made here, and how the WAL archive is read.
    pub replica: Arc<ReplicaMethods>,
    /// Addresses that this host has while it leads.
    pub vips: VipManager,
    /// The store, to validate a promotion.
    pub store: Store,
    /// Where other members are.
    pub view: ClusterView,
    pub events: mpsc::UnboundedSender<Event>,
    /// Where actions run, which may block.
    pub runtime: Handle,
}

impl ActionContext {
    pub(crate) fn persist(
        &self,
        change: impl FnOnce(&mut cluster::ElectionState),
    ) -> Result<(), PostgresError> {
        self.durable_state.persist(change).map_err(|e| called_off(&e.to_string()))
    }

    /// The loop's end of the channel only closes when the agent ends.
    pub(crate) fn tell(&self, event: Event) {
        let _ = self.events.send(event);
    }

    /// Attaching is itself a promise: to that term, and to having attached (O-8).
    pub(crate) fn promise_to_follow(&self, term: Term) -> Result<(), PostgresError> {
        let vows = self.durable_state.vows();
        if vows.promise > term {
            return Err(called_off("a later term is promised"));
        }
        if vows.promise < term || vows.attached < term {
            self.persist(|v| {
                v.promise = v.promise.max(term);
                v.attached = v.attached.max(term);
            })?;
        }
        Ok(())
    }
}

pub(crate) fn called_off(why: &str) -> PostgresError {
    PostgresError::CalledOff(why.to_string())
}
