//! Shutdown: closes the listeners, dismisses the clients and ends the threads.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};
use wire::start::Replication;

use super::Reactor;
use crate::base::control::ClientSignal;
use crate::client::context::ClientEntry;
use crate::config::types::PoolMode;
use crate::pool::gates::ShutdownMode;

/// How long the final step of a shutdown waits for clients to disconnect.
const LEAVE_LIMIT: std::time::Duration = std::time::Duration::from_secs(5);

/// What a reactor needs to shut down.
#[derive(Default)]
pub struct Lifecycle {
    /// Notified when the process is to exit; shared by all threads.
    pub stops: Arc<Notify>,
    /// Makes this thread's event loop return after the current jobs.
    pub over: Cell<bool>,
    /// The accept loops; only the first thread has any.
    pub(super) listeners: RefCell<Vec<AbortHandle>>,
    /// Whether a shutdown has begun.
    pub is_stopping: Cell<bool>,
}

impl Lifecycle {
    /// Registers an accept loop that a shutdown ends.
    pub fn add_listener(&self, task: AbortHandle) {
        self.listeners.borrow_mut().push(task);
    }

    /// Stops accepting connections.
    pub fn close_listeners(&self) {
        self.is_stopping.set(true);
        self.listeners.take().iter().for_each(AbortHandle::abort);
    }
}

/// Stops accepting clients and begins a shutdown in this mode.
pub fn shutdown(reactor: &Reactor, mode: ShutdownMode) {
    let threads = &reactor.threads;
    match mode {
        ShutdownMode::WithLastClient => tracing::info!("shutting down: waiting for clients to disconnect"),
        ShutdownMode::WithLastServer => {
            tracing::info!("shutting down: waiting for server connections to be released")
        }
        ShutdownMode::No | ShutdownMode::Now => {}
    }
    reactor.pooler.global.admin.set_stop(mode);
    let here = move |reactor: &Rc<Reactor>| {
        reactor.lifecycle.close_listeners();
        if mode == ShutdownMode::WithLastServer {
            dismiss_clients(reactor);
        }
        if mode == ShutdownMode::Now {
            // The console wakes `Reactor::ended` after it has sent its reply.
            reactor.frontend.order(ClientSignal::End, |_| true);
        }
    };
    threads.post_all(here);
}

impl Reactor {
    /// Waits for a shutdown request, and then for the clients to disconnect.
    pub async fn ended(self: &Rc<Self>) {
        self.lifecycle.stops.notified().await;
        let end = Instant::now() + LEAVE_LIMIT;
        while self.frontend.global.clients() > 0 {
            let changed = self.pooler.global.capacity_changed.notified();
            if timeout_at(end, changed).await.is_err() {
                break;
            }
        }
        tracing::info!("shutdown complete");
    }
}

/// Advances a shutdown that waits for clients or servers. Every thread calls this on each tick.
pub fn advance_shutdown(reactor: &Reactor) {
    match reactor.pooler.global.admin.stop() {
        ShutdownMode::No | ShutdownMode::Now => return,
        ShutdownMode::WithLastClient => {}
        ShutdownMode::WithLastServer => dismiss_clients(reactor),
    }
    if reactor.frontend.global.clients() == 0 {
        reactor.lifecycle.stops.notify_one();
    }
}

/// Disconnects this thread's clients for `WAIT_FOR_SERVERS`, each as soon as it has released its server.
pub fn dismiss_clients(reactor: &Reactor) {
    for client in reactor.frontend.clients.borrow().values() {
        dismissal(reactor, client).into_iter().for_each(|signal| client.control.give(signal));
    }
}

/// How a client is disconnected during `WAIT_FOR_SERVERS`; `None` if the proxy waits for it to leave.
fn dismissal(reactor: &Reactor, client: &ClientEntry) -> Option<ClientSignal> {
    let has_server = client.info.server.get() != 0;
    let is_session =
        reactor.config.mode(&client.pool.key.database, &client.pool.key.user) == PoolMode::Session;
    if client.info.replication.get() != Replication::Off || has_server && is_session {
        return None;
    }
    // Disconnect a queued client at once. It has no open transaction, and in a paused pool it would wait
    // forever.
    let is_queued = !has_server && client.info.waits.get().is_some();
    Some(if is_queued { ClientSignal::End } else { ClientSignal::Drain })
}
