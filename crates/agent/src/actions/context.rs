//! What an action may use, and how it records and reports its progress.

use std::sync::Arc;

use cluster::Term;
use failover::Event;
use peers::Peers;
use postgres::Error as HandsError;
use postgres::perform::{Hands, Means};
use store::Store;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::hooks::Hooks;
use super::routing::Routing;
use super::vip::Addresses;
use crate::base::cluster_view::Source;
use crate::base::durable_state::Keeper;
use crate::base::snapshot::Shared;
use crate::monitor::disk_watch::DiskWatch;
use crate::wal_witness::receiver::WalHands;

/// What a deed may use.
#[derive(Clone)]
pub struct Tools {
    /// The own server.
    pub hands: Arc<Hands>,
    /// What a witness that keeps WAL has in its place.
    pub wal: Option<Arc<WalHands>>,
    /// Other agents, who may have WAL for us.
    pub peers: Peers,
    /// What everybody last said.
    pub shared: Arc<Shared>,
    /// Who routes clients, and is told before they lose their server.
    pub routing: Arc<Routing>,
    /// The promises.
    pub keeper: Arc<Keeper>,
    /// Whether the disk hangs.
    pub disk: Arc<DiskWatch>,
    /// Commands of the operator's.
    pub hooks: Hooks,
    /// How copies are made here, and how the WAL archive is read.
    pub replica: Arc<Means>,
    /// Addresses that this host has while it leads.
    pub addresses: Addresses,
    /// The store, to validate a promotion.
    pub store: Store,
    /// Where other members are.
    pub source: Source,
    /// To the agent's loop.
    pub events: mpsc::UnboundedSender<Event>,
    /// Where deeds run, which may block.
    pub runtime: Handle,
}

impl Tools {
    pub(crate) fn vow(&self, change: impl FnOnce(&mut cluster::Vows)) -> Result<(), HandsError> {
        self.keeper.vow(change).map_err(|e| called_off(&e.to_string()))
    }

    /// The loop's end of the channel only closes when the agent ends.
    pub(crate) fn tell(&self, event: Event) {
        let _ = self.events.send(event);
    }

    /// Attaching is itself a promise: to that term, and to having attached (O-8).
    pub(crate) fn vow_to_follow(&self, term: Term) -> Result<(), HandsError> {
        let vows = self.keeper.vows();
        if vows.promise > term {
            return Err(called_off("a later term is promised"));
        }
        if vows.promise < term || vows.attached < term {
            self.vow(|v| {
                v.promise = v.promise.max(term);
                v.attached = v.attached.max(term);
            })?;
        }
        Ok(())
    }
}

pub(crate) fn called_off(why: &str) -> HandsError {
    HandsError::CalledOff(why.to_string())
}
