//! Signals, and the shutdown modes that they select.
//!
//! | signal | effect |
//! |---|---|
//! | SIGINT | `SHUTDOWN WAIT_FOR_SERVERS` |
//! | SIGTERM | a drain with a time limit, or `SHUTDOWN WAIT_FOR_CLIENTS`, as `sigterm` is configured |
//! | SIGQUIT, or a second shutdown signal | `SHUTDOWN` |
//! | SIGHUP | `RELOAD` |
//! | SIGUSR1, SIGUSR2 | `PAUSE`, `RESUME` |
//!
//! Every mode closes the listening TCP sockets first, so the next proxy can start while this one still serves.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, timeout_at};
use wire::start::Replication;

use crate::admin::change::{reload, set_paused, shutdown};
use crate::config::{PoolMode, Sigterm};
use crate::control::Order;
use crate::gates::Stop;
use crate::reactor::{Listed, Reactor, TICK};

/// How long a drain waits for open transactions.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(30);

/// The installed signal handlers.
pub struct Signals {
    term: Signal,
    int: Signal,
    quit: Signal,
    hup: Signal,
    usr1: Signal,
    usr2: Signal,
}

impl Signals {
    /// Installs the handlers. Signals that arrive before `obey` runs are kept for it.
    ///
    /// # Errors
    /// The operating system refused a handler.
    pub fn install() -> io::Result<Signals> {
        Ok(Signals {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hup: signal(SignalKind::hangup())?,
            usr1: signal(SignalKind::user_defined1())?,
            usr2: signal(SignalKind::user_defined2())?,
        })
    }

    /// Acts on signals until the proxy exits.
    pub async fn obey(mut self, reactor: Rc<Reactor>) {
        let gates = &reactor.threads.gates;
        let mut draining = false;
        loop {
            tokio::select! {
                _ = self.term.recv() => match (reactor.config.sigterm, gates.stop()) {
                    // A service manager and the guard may both send SIGTERM to a member's proxy.
                    (Sigterm::Drain, _) if draining => {}
                    (Sigterm::Drain, Stop::No | Stop::WithLastClient) => {
                        draining = true;
                        tokio::task::spawn_local(drain(reactor.clone()));
                    }
                    (Sigterm::WaitForClients, Stop::No) if !draining => shutdown(&reactor, Stop::WithLastClient),
                    (Sigterm::Drain | Sigterm::WaitForClients, _) => break,
                },
                _ = self.int.recv() => {
                    if draining || gates.stop() != Stop::No {
                        break;
                    }
                    shutdown(&reactor, Stop::WithLastServer);
                }
                _ = self.quit.recv() => break,
                // A failed reload is logged and changes nothing.
                _ = self.hup.recv() => drop(reload(&reactor)),
                _ = self.usr1.recv() => set_paused(&reactor, true).await,
                _ = self.usr2.recv() => set_paused(&reactor, false).await,
            }
        }
        end(&reactor);
    }
}

/// Advances a shutdown that waits for clients or servers. Every thread calls this on each tick.
pub fn advance_shutdown(reactor: &Reactor) {
    match reactor.threads.gates.stop() {
        Stop::No | Stop::Now => return,
        Stop::WithLastClient => {}
        Stop::WithLastServer => dismiss_clients(reactor),
    }
    if reactor.threads.clients() == 0 {
        reactor.threads.stops.notify_one();
    }
}

/// Disconnects this thread's clients for `WAIT_FOR_SERVERS`, each as soon as it has released its server.
pub fn dismiss_clients(reactor: &Reactor) {
    for client in reactor.clients.borrow().values() {
        dismissal(reactor, client).into_iter().for_each(|order| client.control.give(order));
    }
}

/// How a client is disconnected during `WAIT_FOR_SERVERS`; `None` if the proxy waits for it to leave.
fn dismissal(reactor: &Reactor, client: &Listed) -> Option<Order> {
    let has_server = client.facts.server.get() != 0;
    let is_session = reactor.config.mode(&client.key.database, &client.key.user) == PoolMode::Session;
    if client.facts.replication.get() != Replication::Off || has_server && is_session {
        return None;
    }
    // A queued client has begun nothing, and in a paused pool it would wait forever.
    let is_queued = !has_server && client.facts.waits.get().is_some();
    Some(if is_queued { Order::End } else { Order::Leave })
}

async fn drain(reactor: Rc<Reactor>) {
    let threads = &reactor.threads;
    tracing::info!(clients = threads.clients(), "told to end: clients leave between transactions");
    std::mem::take(&mut *reactor.doors.borrow_mut()).iter().for_each(tokio::task::AbortHandle::abort);
    let limit = Instant::now() + DRAIN_LIMIT;
    let mut told = None;
    while threads.clients() > 0 {
        let changed = threads.emptied.notified();
        // Repeated for clients that were still logging in.
        if told.is_none_or(|told: Instant| told.elapsed() >= TICK) {
            told = Some(Instant::now());
            threads.post_all(|reactor| {
                let controls: Vec<_> = reactor.clients.borrow().values().map(|c| c.control.clone()).collect();
                controls.iter().for_each(|control| control.give(Order::Leave));
            });
        }
        if timeout_at(limit, changed).await.is_err() {
            break;
        }
    }
    end(&reactor);
}

fn end(reactor: &Reactor) {
    shutdown(reactor, Stop::Now);
    reactor.threads.stops.notify_one();
}
