//! Serves the queue of a read pool, in which a client may need a connection to one particular server.
//!
//! A free connection goes to the first waiter that can use it. If the pool is full and the first waiter is passed
//! over for long, a connection to another server is closed for it.

use std::rc::Rc;
use std::time::{Duration, Instant};

use route::Session;

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;
use super::waiter::Waiter;
use crate::topology::routing::Routing;

/// How much longer than the others a client waits for its own server's connections. Replacing one costs a login.
const PATIENCE: Duration = Duration::from_millis(50);

impl Pool {
    /// Takes an idle connection to `address`, unless other clients are already waiting.
    #[inline]
    pub fn try_get_at(
        &self,
        ctx: &PoolContext,
        address: &Rc<str>,
        session: &Session,
    ) -> Option<Box<PooledServer>> {
        if self.has_waiters() {
            return None;
        }
        self.take_idle_at(&ctx.routing.borrow(), address, Some(session))
    }

    /// Whether `address` is a candidate, and the pool has a connection to it or can expect one.
    #[inline]
    pub fn can_use(&self, routing: &Routing, address: &Rc<str>) -> bool {
        routing.admits(self.route_request.get(), address)
            && (!self.backoff.has_failed(address)
                || self.share.distribution.count(address) > self.opening.get())
    }

    /// Whether a client could get a connection to `address` only at the cost of one to another server.
    pub fn lacks_room_at(&self, address: &str) -> bool {
        self.share.taken() >= self.share.capacity() && self.share.distribution.count(address) == 0
    }

    /// The server that a waiter needs. If that is unusable, the waiter takes any connection and then decides again.
    pub(super) fn server_of(&self, routing: &Routing, waiter: &Waiter) -> Option<Rc<str>> {
        let (address, _) = waiter.server.as_ref()?;
        if self.can_use(routing, address) { Some(address.clone()) } else { None }
    }

    /// The server for which other threads should give up a connection; `None` if any helps.
    pub(super) fn server_to_publish(&self, ctx: &PoolContext) -> Option<Rc<str>> {
        let first = self.waiters.borrow().front()?.clone();
        let address = self.server_of(&ctx.routing.borrow(), &first)?;
        let is_starving = first.since.elapsed() >= PATIENCE || self.share.distribution.count(&address) == 0;
        if is_starving && self.needs_replacement() { None } else { Some(address) }
    }

    /// Whether a new connection can only take the place of another, and none is being opened.
    fn needs_replacement(&self) -> bool {
        let is_full = self.share.taken() >= self.slots() || self.ticket.waits_at.get().is_some();
        is_full && self.opening.get() == 0
    }

    pub(super) fn assign_to_readers(&self, ctx: &PoolContext) {
        self.drop_abandoned();
        if self.is_starving_first(ctx) {
            self.close_oldest();
        }
        let routing = ctx.routing.borrow();
        let mut exhausted: Vec<Rc<str>> = Vec::new();
        let mut at = 0;
        while self.idle.count() > 0 {
            let Some(waiter) = self.waiters.borrow().get(at).cloned() else { return };
            let server = match self.server_of(&routing, &waiter) {
                _ if waiter.is_abandoned.get() => None,
                Some(address) if exhausted.contains(&address) => None,
                Some(address) => {
                    let server = self.take_idle_at(&routing, &address, None);
                    if server.is_none() {
                        exhausted.push(address);
                    }
                    server
                }
                None => {
                    let Some(server) = self.take_idle(None) else { return };
                    Some(server)
                }
            };
            match server {
                Some(server) => {
                    self.waiters.borrow_mut().remove(at);
                    waiter.give(Ok(server));
                }
                None => at += 1,
            }
        }
    }

    /// Whether an idle connection to another server should make room for the first waiter.
    fn is_starving_first(&self, ctx: &PoolContext) -> bool {
        let (routing, waiters) = (ctx.routing.borrow(), self.waiters.borrow());
        let Some(first) = waiters.front().filter(|_| self.idle.count() > 0 && self.needs_replacement())
        else {
            return false;
        };
        let Some(address) = self.server_of(&routing, first) else { return false };
        if self.idle.has_one_at(&address) || self.backoff.has_failed(&address) {
            return false;
        }
        let rival = waiters
            .iter()
            .find(|waiter| self.server_of(&routing, waiter).is_none_or(|other| self.idle.has_one_at(&other)));
        let rival_since = rival.map_or_else(Instant::now, |rival| rival.since);
        self.share.distribution.count(&address) == 0 || first.since + PATIENCE <= rival_since
    }

    #[inline]
    fn take_idle_at(
        &self,
        routing: &Routing,
        address: &Rc<str>,
        session: Option<&Session>,
    ) -> Option<Box<PooledServer>> {
        if routing.holds(self.route_request.get()) || self.paused.get() {
            return None;
        }
        loop {
            if let Some(server) = self.check_out(routing, self.idle.best_at(address, session)?) {
                return Some(server);
            }
        }
    }
}
