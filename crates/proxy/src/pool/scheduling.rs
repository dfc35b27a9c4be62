//! Applies [`route::scheduler`] to the pools of all threads.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Time;
use route::scheduler::{Need, Scope, Waiter};

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;
use super::shared::PoolPermit;
use super::shared_scheduler::{Grant, Ticket};
use crate::base::stats::TICK;
use crate::config::target::Target;

/// Stands for the server of a connection that needs no room there: it is for replication, or it exists already.
pub(super) const NO_SERVER: &str = "";

impl Pool {
    /// Takes a slot for a connection to `server`, for the first client that no login is under way for.
    pub(super) fn take_permit(&self, ctx: &PoolContext, server: &str) -> Option<PoolPermit> {
        self.take_permit_for(ctx, server, self.first_unserved().map(|waiter| (&self.ticket, waiter.since)))
    }

    /// Takes a slot for a warm connection.
    pub(super) fn adopt(&self, ctx: &PoolContext, server: &str) -> Option<PoolPermit> {
        let mut permit = self.take_permit(ctx, NO_SERVER)?;
        permit.grant.as_mut()?.move_to(&self.key.user, &self.key.database, server);
        Some(permit)
    }

    /// Takes a slot for the client that has waited since the given time, or keeps its place with the ticket.
    pub(super) fn take_permit_for(
        &self,
        ctx: &PoolContext,
        server: &str,
        client: Option<(&Ticket, Instant)>,
    ) -> Option<PoolPermit> {
        let has_alternative = self.share.taken() > self.share.pinned();
        let mut permit = self.share.take(self.slots())?;
        let (user, database) = (&self.key.user, &self.key.database);
        let shared = &ctx.global.scheduler;
        let waiter = client.map(|(ticket, since)| Waiter {
            queue: ticket.queue,
            since: shared.time(since),
            has_alternative,
        });
        let opened = shared.change(|scheduler| {
            let limits = scheduler.limits(user, database, server);
            scheduler.configure(limits, Scope::User, ctx.config.connections_of_user(user));
            scheduler.configure(limits, Scope::Database, ctx.config.connections_of_database(database));
            scheduler.open(limits, waiter, shared.time(Instant::now())).map(|()| limits)
        });
        if let Some((ticket, _)) = client {
            ticket.waits_at.set(opened.err());
        }
        if let Ok(limits) = opened {
            self.asked_for_room.set(None);
            permit.grant = Some(Grant::new(Arc::clone(shared), limits));
            return Some(permit);
        }
        if client.is_some() && self.asked_for_room.replace(Some(ctx.now.get())) != Some(ctx.now.get()) {
            ctx.global.serve_all_queues_soon();
            if opened == Err(Scope::Server) && self.key.target != Target::Primary {
                // A standby's warm connections are not the scheduler's.
                self.make_room_at(ctx, server, Scope::Server);
            }
        }
        None
    }

    /// Handles a login that the server refused with 53300. Only its `message` tells which limit was reached.
    pub(super) fn note_refusal(&self, ctx: &PoolContext, server: &str, message: &str) {
        let scope = if message.contains("for role \"") {
            Scope::User
        } else if message.contains("for database \"") {
            Scope::Database
        } else {
            Scope::Server
        };
        let shared = &ctx.global.scheduler;
        shared.change(|scheduler| {
            let limits = scheduler.limits(&self.key.user, &self.key.database, server);
            scheduler.refused(limits, scope, shared.time(Instant::now()));
        });
        self.make_room_at(ctx, server, scope);
    }

    /// Whether to close a connection that no client is using, to make room for another pool or program.
    #[cold]
    pub(super) fn must_yield(&self, ctx: &PoolContext, server: &PooledServer) -> bool {
        let Some(limits) = server.slot.limits() else { return false };
        let shared = &ctx.global.scheduler;
        let need = match self.oldest(ctx).into_iter().chain(self.share.waits_since()).min() {
            Some(since_us) => Need::Waiting(Time(Duration::from_micros(since_us))),
            None if server.used + TICK >= ctx.now.get() => Need::Recent,
            None => Need::Unused,
        };
        shared.read(|scheduler| scheduler.must_close(limits, need, shared.time(Instant::now())))
    }
}

impl PoolContext {
    /// Closes the idle connections that are in the way, beginning with the pool whose connection has idled longest.
    pub(super) fn make_room(&self) {
        if !self.global.scheduler.is_contended() {
            return;
        }
        let mut pools: Vec<Rc<Pool>> = self.pools();
        pools.retain(|pool| pool.idle.count() > 0);
        pools.sort_by_cached_key(|pool| pool.idle.oldest_use());
        for pool in pools {
            while let Some(server) = pool.idle.oldest_where(|server| pool.must_yield(self, server)) {
                server.discard();
            }
        }
    }
}
