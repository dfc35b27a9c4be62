//! Keeps a thread's routing table current, and tells its pools and clients when it changes.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use route::merge::MergedRoutes;
use tokio::time::timeout;

use super::Reactor;
use crate::base::control::ClientSignal;
use crate::base::stats::count;
use crate::pool::context::WarmCounts;
use crate::topology::reachability::{self, PROBE_INTERVAL, PROBE_TIMEOUT};
use crate::topology::routing::{DatabaseLocation, ReadPolicy, RouteRequest, Routing};

/// The longest grace period.
const REMOVED_FOR: Duration = Duration::from_secs(30);

impl Reactor {
    /// The current merged routes; `None` without a cluster.
    #[must_use]
    pub fn merged(&self) -> Option<Arc<MergedRoutes>> {
        self.pooler.dialer.routes.as_ref().map(|routes| routes.borrow().clone())
    }

    /// Rebuilds the routing table from the agents' routes.
    pub fn follow(self: &Rc<Self>, merged: &MergedRoutes) {
        if self.handled_loss.replace(merged.witnessed_loss) < merged.witnessed_loss {
            tracing::warn!("TAN0854: disconnecting all clients, because commits may have been discarded");
            self.frontend.order(ClientSignal::HistoryChanged, |_| true);
        }
        let now = Instant::now();
        self.staleness.borrow_mut().note(&merged.members, now);
        let (cut_off, staleness) = (self.reachability.cut_off(), self.staleness.borrow().clone());
        let policy = ReadPolicy { cut_off, staleness, ..ReadPolicy::of(&self.config) };
        let mut routing = Routing::of(merged, &policy, now);
        if self.config.rds.is_none() {
            self.keep_removed_standbys(merged, &mut routing, now);
        }
        self.set_routing(routing);
    }

    /// Lets reads finish on a standby that has left the cluster. Its agent stops it after the grace period.
    fn keep_removed_standbys(&self, merged: &MergedRoutes, routing: &mut Routing, now: Instant) {
        let is_member = |address: &Rc<str>| merged.members.iter().any(|m| m.postgres == **address);
        let mut removed = self.removed.borrow_mut();
        for address in self.pooler.routing.borrow().drainable.iter().filter(|address| !is_member(address)) {
            removed.entry(address.clone()).or_insert(now);
        }
        removed.retain(|address, since| !is_member(address) && now < *since + REMOVED_FOR);
        routing.drainable.extend(removed.keys().cloned());
    }

    /// Installs a routing table, and notifies pools and clients if it has changed.
    pub fn set_routing(self: &Rc<Self>, routing: Routing) {
        // A new primary may run another version of PostgreSQL, and a login during an upgrade must wait for it.
        let is_new = routing.primary.is_some() && self.served_term.replace(routing.term) != routing.term;
        // If the same member leads again, its virtual IP is about to return.
        if is_new && self.served_primary.replace(routing.primary.clone()) != routing.primary {
            self.term_began.set(Some(Instant::now()));
            self.frontend.end_stranded();
        }
        let is_upgrade = |routing: &Routing| routing.handover.as_ref().is_some_and(|to| to.restarts);
        if is_new || is_upgrade(&routing) || is_upgrade(&self.pooler.routing.borrow()) {
            self.pooler.pools().iter().for_each(|pool| pool.share.parameters.clear());
        }
        let old = self.pooler.routing.replace(routing);
        let (changed, holds) = {
            let new = self.pooler.routing.borrow();
            if old == *new {
                return;
            }
            if old.term != 0 && old.term != new.term {
                count(&self.frontend.counters.terms);
            }
            if old.primary != new.primary || old.holding != new.holding || old.term != new.term {
                tracing::info!(term = new.term, primary = ?new.primary, holding = new.holding, "routes");
            }
            if old.primary.is_some() {
                self.pooler.positions.primary_lost_at.set(crate::server::credential::now());
            }
            if old.primary != new.primary && new.primary.is_some() {
                self.frontend.cut_off.set(None);
            }
            if let (None, Some(handover)) = (&old.handover, &new.handover) {
                self.frontend.begin_grace(Duration::from_millis(handover.grace_ms));
            }
            // On RDS, losing the primary also counts as a change. Closing the connections to a former primary
            // is the only way to stop it from acknowledging commits.
            let primary_changed =
                old.primary != new.primary && (new.primary.is_some() || self.config.rds.is_some());
            let has_lost_server =
                !old.drainable.is_subset(&new.drainable) || !new.stuck.is_subset(&old.stuck);
            (primary_changed || has_lost_server, new.holding)
        };
        if !holds {
            self.frontend.report_drained(false);
        }
        // Clients must leave a server that is unreachable or no longer the primary.
        let signal = if changed { ClientSignal::ServerDemoted } else { ClientSignal::Wake };
        self.frontend.order(signal, |_| true);
        let is_promoting = self.pooler.routing.borrow().elected.is_some();
        let mut warm_counts = WarmCounts::default();
        self.pooler.pools_by_wait().iter().for_each(|pool| {
            pool.backoff.forget();
            pool.close_expired();
            pool.use_warm(&self.pooler);
            if is_promoting {
                pool.warm_up(&self.pooler, &mut warm_counts);
            }
        });
        // Logins that hang at a former primary must free their slots now, not at the next tick.
        self.pooler.global.capacity_changed.notify_waiters();
        self.pooler.serve_queues();
        self.frontend.account(0);
    }

    /// Probes the standbys whose agents are silent.
    pub fn probe_standbys(self: &Rc<Self>, merged: &MergedRoutes) {
        let all: BTreeMap<Rc<str>, bool> = reachability::standbys(merged).collect();
        self.reachability.keep(&all.keys().cloned().collect());
        for (address, silent) in all {
            if !silent {
                self.reachability.set(&address, false);
            } else if self.reachability.is_due(&address, Instant::now()) {
                let reactor = self.clone();
                tokio::task::spawn_local(async move {
                    let answers = reachability::answers(&address).await;
                    reactor.reachability.set(&address, !answers);
                });
            }
        }
    }

    /// Excludes a `[[server]]` standby after a failed login, until it accepts connections again. In a
    /// cluster, the agents report availability instead.
    pub fn on_login_failure(self: &Rc<Self>, address: &Rc<str>) {
        let fixed = self.config.servers.iter().any(|s| s.replica && s.address == **address);
        if !fixed {
            return;
        }
        self.reachability.set(address, true);
        if !self.reachability.take_changed() {
            return;
        }
        self.reroute_fixed();
        let (reactor, address) = (self.clone(), address.clone());
        tokio::task::spawn_local(async move {
            let gone = || !reactor.config.servers.iter().any(|s| s.address == *address);
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                let answers = timeout(PROBE_TIMEOUT, reactor.pooler.dialer.connect(&address, false)).await;
                if matches!(answers, Ok(Ok(_))) || gone() {
                    break;
                }
            }
            reactor.reachability.set(&address, false);
            let _ = reactor.reachability.take_changed();
            reactor.reroute_fixed();
        });
    }

    /// Applies the configured servers outside a cluster. Clients of a removed database are disconnected.
    pub fn reroute_fixed(self: &Rc<Self>) {
        let routing = Routing::configured(&self.config, self.reachability.cut_off());
        for pool in self.pooler.pools() {
            let mut route_request = RouteRequest::of(&self.config, &pool.key.database, pool.key.target);
            if pool.route_request.get().location != DatabaseLocation::Common
                && !self.config.has_database(&pool.key.database)
            {
                route_request.location = DatabaseLocation::Removed;
            }
            pool.route_request.set(route_request);
        }
        for client in self.frontend.clients.borrow().values() {
            if client.pool.route_request.get().location == DatabaseLocation::Removed {
                let is_queued = client.info.server.get() == 0 && client.info.waits.get().is_some();
                client.control.give(if is_queued { ClientSignal::End } else { ClientSignal::Drain });
            }
        }
        self.pooler.close_when_free(|server| {
            let route_request = server.pool.route_request.get();
            route_request.location != DatabaseLocation::Common
                && !routing.admits(route_request, &server.address)
        });
        self.set_routing(routing);
    }
}
