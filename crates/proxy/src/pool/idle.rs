//! A pool's idle connections. They are reused in LIFO order, so that surplus ones reach their idle timeout.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use route::Session;

use super::load::ServerLoads;
use super::pooled::PooledServer;
use super::shared::SharedPool;
use crate::topology::routing::is_same;

/// Connections are boxed, so that passing one around moves only a pointer.
pub(crate) type ServerList = Vec<Box<PooledServer>>;

/// How many of the most recently used connections are searched for one that needs no reset.
const SEARCH_MAX: usize = 64;

/// The idle connections of one pool on one thread.
pub struct IdleServers {
    servers: RefCell<ServerList>,
    /// Kept for their last clients, and not counted as idle.
    reserved: RefCell<ServerList>,
    share: Arc<SharedPool>,
    thread: usize,
}

impl IdleServers {
    #[must_use]
    pub fn new(share: Arc<SharedPool>, thread: usize) -> Self {
        Self { servers: RefCell::default(), reserved: RefCell::default(), share, thread }
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.servers.borrow().len()
    }

    pub fn push(&self, server: Box<PooledServer>) {
        self.servers.borrow_mut().push(server);
        self.publish_count();
    }

    pub fn reserve(&self, server: Box<PooledServer>) {
        self.reserved.borrow_mut().push(server);
    }

    #[inline]
    pub fn has_reserved_for(&self, session: &Session) -> bool {
        self.reserved.borrow().iter().any(|server| session.is_own(&server.backend))
    }

    pub fn has_reserved(&self) -> bool {
        !self.reserved.borrow().is_empty()
    }

    pub fn take_reserved(&self, which: impl Fn(&PooledServer) -> bool) -> Option<Box<PooledServer>> {
        self.reserved.borrow_mut().extract_if(.., |server| which(server)).next()
    }

    /// Takes the most recently used connection.
    #[must_use]
    pub fn pop(&self) -> Option<Box<PooledServer>> {
        let server = self.servers.borrow_mut().pop();
        self.publish_count();
        server
    }

    /// The connection that `session` can use without a reset; failing that, the one used last.
    #[must_use]
    pub fn best_for(&self, session: &Session) -> Option<Box<PooledServer>> {
        self.remove(|servers| {
            let recent = || servers.iter().map(|s| &s.backend).rev().take(SEARCH_MAX);
            let own = recent().position(|backend| session.is_own(backend));
            let depth = own.or_else(|| recent().position(|backend| !backend.has_untracked_state()));
            servers.len().checked_sub(depth.unwrap_or(0) + 1)
        })
    }

    /// Like `best_for`, among the connections to `address`.
    #[inline]
    pub fn best_at(&self, address: &Rc<str>, session: Option<&Session>) -> Option<Box<PooledServer>> {
        self.remove(|servers| {
            let there =
                || servers.iter().enumerate().rev().filter(|(_, server)| is_same(&server.address, address));
            let own = there()
                .take(SEARCH_MAX)
                .find(|(_, server)| session.is_none_or(|it| it.is_own(&server.backend)));
            own.or_else(|| there().next()).map(|(at, _)| at)
        })
    }

    /// Takes a connection to the least loaded server.
    #[must_use]
    pub fn least(&self, loads: &ServerLoads) -> Option<Box<PooledServer>> {
        self.remove(|servers| loads.pick(servers.iter().map(|s| &s.load)))
    }

    /// Takes the least recently used connection.
    #[must_use]
    pub fn oldest(&self) -> Option<Box<PooledServer>> {
        self.remove(|servers| (!servers.is_empty()).then_some(0))
    }

    /// Takes the least recently used connection that `fits`.
    #[must_use]
    pub fn oldest_where(&self, fits: impl Fn(&PooledServer) -> bool) -> Option<Box<PooledServer>> {
        self.remove(|servers| servers.iter().position(|s| fits(s)))
    }

    /// When the least recently used connection was released.
    pub fn oldest_use(&self) -> Option<Instant> {
        self.servers.borrow().first().map(|server| server.used)
    }

    /// Whether there is a connection to `address`.
    #[must_use]
    pub fn has_one_at(&self, address: &Rc<str>) -> bool {
        self.servers.borrow().iter().any(|s| s.address == *address)
    }

    fn remove(&self, which: impl FnOnce(&[Box<PooledServer>]) -> Option<usize>) -> Option<Box<PooledServer>> {
        let mut servers = self.servers.borrow_mut();
        let found = which(&servers).map(|at| servers.remove(at));
        drop(servers);
        self.publish_count();
        found
    }

    /// Takes all connections, least recently used first.
    #[must_use]
    pub(crate) fn take(&self) -> ServerList {
        let all = self.servers.take();
        self.publish_count();
        all
    }

    /// Returns connections from `take`, ranking them as older than any that were added since.
    pub(crate) fn put_back(&self, mut kept: ServerList) {
        let mut servers = self.servers.borrow_mut();
        kept.append(&mut servers);
        *servers = kept;
        drop(servers);
        self.publish_count();
    }

    #[inline]
    fn publish_count(&self) {
        self.share.set_idle_count(self.thread, self.servers.borrow().len());
    }
}
