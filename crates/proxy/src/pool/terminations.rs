//! Notices that backends of a pool were terminated, after which its clients must qualify for a login again.
//!
//! An idle client has no backend that an administrator could terminate, and the pool could open the next connection
//! without that client's password. See [`route::login`].

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Pool;
use super::context::{LoginPermit, PoolContext};
use super::pooled::PooledServer;
use super::warm::open_uncounted;
use crate::server::credential::now;
use crate::server::login::unreachable_at;
use crate::server::{ConnectError, QueryError};
use crate::topology::routing::Routing;

const UPTIME: &str = "SELECT pg_catalog.date_part('epoch', \
    pg_catalog.clock_timestamp() OPERATOR(pg_catalog.-) pg_catalog.pg_postmaster_start_time())";
/// A loss is probed at this interval while the pool has clients and is routed to that server.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A pool keeps a connection for idle clients only if the server's connection usage was at most this.
const USAGE_PERCENT_MAX: i64 = 100 / 3;

/// Why a pool logs in on its next tick.
#[derive(PartialEq, Eq)]
pub(super) enum Reopen {
    Lost,
    Closed,
}

impl PooledServer {
    /// Whether this idle connection is still open. If not, its pool learns why.
    #[inline]
    pub(super) fn is_usable(&mut self) -> bool {
        let is_alive = self.is_alive();
        if !is_alive {
            self.note_loss();
        }
        is_alive
    }

    /// Closes an idle connection, after reading any error that it has received.
    pub(super) fn discard(mut self: Box<Self>) {
        self.is_usable();
    }

    /// Call this for a connection that has ended, before its slot is released.
    #[cold]
    pub(crate) fn note_loss(&self) {
        let pool = &self.slot.pool;
        let Some(ctx) = pool.context().filter(|_| self.may_be_terminated) else { return };
        let Ok(routing) = ctx.routing.try_borrow() else { return };
        if routing.is_unknown {
            // The server may have been replaced by the time that it could be asked.
            pool.share.terminations.decide(|_| true);
            return;
        }
        // During a change of the primary, the agents terminate sessions themselves.
        if ctx.config.cluster.is_none() || routing.holding || routing.primary.is_none() {
            return;
        }
        let opened = now() - self.opened.elapsed();
        pool.share.terminations.lost.lock().note(&self.address, opened, routing.term);
        pool.reopens_at.replace(Some((self.address.clone(), Reopen::Lost)));
    }
}

impl Pool {
    /// Without contact to the cluster, idle connections stay open and unused, so that their termination is noticed.
    pub(super) fn may_keep(&self, routing: &Routing, server: &PooledServer) -> bool {
        routing.admits(self.route_request.get(), &server.address) || routing.is_unknown
    }

    /// Whether this is the only backend through which an administrator can see and remove the pool's clients.
    pub(super) fn is_last_for_clients(&self, ctx: &PoolContext, server: &PooledServer) -> bool {
        let is_last = self.share.taken() == 1 && self.share.clients() > 0;
        is_last && ctx.config.cluster.is_some() && server.usage_percent <= USAGE_PERCENT_MAX
    }

    /// Call this for a connection that may be closed because of its age or its state.
    pub(crate) fn replace_if_last(&self, ctx: &PoolContext, server: &PooledServer) {
        if self.is_last_for_clients(ctx, server) {
            self.reopens_at.borrow_mut().get_or_insert((server.address.clone(), Reopen::Closed));
        }
    }

    /// Logs in to explain a loss, or to replace the last connection, without waiting for a client to need one.
    pub(super) fn reopen(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        let Some((address, reason)) = self.reopens_at.borrow_mut().take_if(|_| self.may_open(ctx)) else {
            return;
        };
        let is_routed = {
            let (routing, request) = (ctx.routing.borrow(), self.route_request.get());
            routing.admits(request, &address) && !routing.holds(request)
        };
        if !is_routed || self.share.clients() == 0 {
            return;
        }
        if reason == Reopen::Closed {
            if self.share.taken() == 0 {
                self.open_one(ctx);
            }
        } else if self.share.terminations.lost.lock().contains(&address) {
            tokio::task::spawn_local(self.clone().probe_loss(ctx.clone(), address, ctx.log_in()));
        }
    }

    /// The connection is not kept, because backends are often terminated in order to drop their database.
    async fn probe_loss(self: Rc<Self>, ctx: Rc<PoolContext>, address: Rc<str>, login: LoginPermit) {
        let error = tokio::select! {
            opened = open_uncounted(&ctx, &self, &address, self.share.access.generation()) => opened.err(),
            _ = self.until_ineligible(&ctx, &address) => None,
        };
        drop(login);
        ctx.serve_queues_soon();
        match error {
            Some(error) if error.is_fatal => self.explain_refusal(&ctx, &address, &error),
            Some(_) => {
                sleep(RETRY_INTERVAL).await;
                self.reopens_at.replace(Some((address, Reopen::Lost)));
            }
            None => {}
        }
    }

    /// Uses a new connection to learn why earlier ones to its server were lost.
    pub(super) async fn explain_loss(
        &self,
        ctx: &PoolContext,
        server: &mut PooledServer,
    ) -> Result<(), ConnectError> {
        let (terminations, address) = (&self.share.terminations, server.address.clone());
        if !terminations.lost.lock().contains(&address) {
            return Ok(());
        }
        let asked = now();
        let answer = timeout(ctx.config.timeouts.server_connect, server.query(UPTIME)).await;
        let rows = match answer.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(rows) => rows,
            Err(why) if QueryError::of(&why).is_some() && !server.may_be_terminated => Vec::new(),
            Err(why) => return Err(unreachable_at(&address, &why)),
        };
        let uptime = rows
            .first()
            .and_then(|row| Duration::try_from_secs_f64(row.first()?.as_ref()?.parse().ok()?).ok());
        terminations.decide(|lost| lost.logged_in(&address, uptime.unwrap_or(Duration::MAX), asked));
        Ok(())
    }

    /// A role whose backends were terminated, and which is now refused, also loses its warm connections.
    pub(super) fn explain_refusal(&self, ctx: &PoolContext, address: &str, error: &ConnectError) {
        let term = ctx.routing.borrow().term;
        if !error.is_connection_failure()
            && self.share.terminations.decide(|lost| lost.refused(address, term))
        {
            self.share.access.retire();
            self.close_retired();
        }
    }
}
