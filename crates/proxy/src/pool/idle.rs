//! Connections of a pool that nobody uses, the one used last on top: those at the bottom grow old and are closed.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use route::Session;

use super::load::ServerLoads;
use super::pooled::PooledServer;
use super::shared::SharedPool;

/// Each stays where it is in memory while it changes hands.
pub(crate) type ServerList = Vec<Box<PooledServer>>;

/// How many of the most recently used connections are searched for one that needs no reset.
const SEARCH_MAX: usize = 64;

/// On one thread.
pub struct IdleServers {
    servers: RefCell<ServerList>,
    share: Arc<SharedPool>,
    thread: usize,
}

impl IdleServers {
    #[must_use]
    pub fn new(share: Arc<SharedPool>, thread: usize) -> Self {
        Self { servers: RefCell::default(), share, thread }
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.servers.borrow().len()
    }

    pub fn push(&self, server: Box<PooledServer>) {
        self.servers.borrow_mut().push(server);
        self.publish_count();
    }

    /// The one used last.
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

    /// One whose server has least to do.
    #[must_use]
    pub fn least(&self, loads: &ServerLoads) -> Option<Box<PooledServer>> {
        self.remove(|servers| loads.pick(servers.iter().map(|s| &s.load)))
    }

    /// One that leads to `address`.
    #[must_use]
    pub fn one_at(&self, address: &Rc<str>) -> Option<Box<PooledServer>> {
        self.remove(|servers| servers.iter().position(|s| s.address == *address))
    }

    /// The one unused longest.
    #[must_use]
    pub fn oldest(&self) -> Option<Box<PooledServer>> {
        self.remove(|servers| (!servers.is_empty()).then_some(0))
    }

    /// The longest unused connection to a server that is not a standby.
    #[must_use]
    pub fn oldest_on_primary(&self) -> Option<Box<PooledServer>> {
        self.remove(|servers| servers.iter().position(|s| !s.backend.on_standby()))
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

    /// All of them, the one unused longest first.
    #[must_use]
    pub(crate) fn take(&self) -> ServerList {
        let all = self.servers.take();
        self.publish_count();
        all
    }

    /// Those that are kept of what `take` gave; what has come in meanwhile was used later.
    pub(crate) fn put_back(&self, mut kept: ServerList) {
        let mut servers = self.servers.borrow_mut();
        kept.append(&mut servers);
        *servers = kept;
        drop(servers);
        self.publish_count();
    }

    #[inline]
    fn publish_count(&self) {
        self.share.idle_is(self.thread, self.servers.borrow().len());
    }
}
