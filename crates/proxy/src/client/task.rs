//! The task that serves a client from its login until its socket is closed.
//!
//! The future is written by hand, because an `async` block stores its captured values twice, which would
//! nearly double the memory of an idle client.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use route::{PoolingMode, SendPlans};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Sleep, sleep, timeout};

use super::context::ClientSlot;
use super::{CLOSE_TIMEOUT, Client, cancel};

pub(crate) struct ClientTask {
    client: Client,
    /// The deadline for flushing and closing the socket; set once the session has ended.
    ends: Option<Pin<Box<Sleep>>>,
    /// Removes the session's locks and temporary tables. Drivers take the socket's end to mean that this is done.
    cleanup: Option<JoinHandle<()>>,
    /// Declared last, so that the slot is released after the client is dropped.
    slot: Option<ClientSlot>,
}

impl ClientTask {
    pub(super) fn new(client: Client, slot: ClientSlot) -> Self {
        Self { client, ends: None, cleanup: None, slot: Some(slot) }
    }
}

impl Future for ClientTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        if this.ends.is_none() {
            ready!(this.client.poll(cx));
            this.cleanup = this.client.leave(cx);
            if this.cleanup.is_some() {
                // The client no longer delays a switchover or counts toward a limit.
                this.client.account();
                this.slot = None;
            }
        }
        // Output that the client does not read in time is discarded.
        let ends = this.ends.get_or_insert_with(|| Box::pin(sleep(CLOSE_TIMEOUT)));
        this.cleanup.take_if(|cleanup| Pin::new(cleanup).poll(cx).is_ready());
        if this.cleanup.is_none() && this.client.socket.poll_close(cx).is_ready() {
            return Poll::Ready(());
        }
        ends.as_mut().poll(cx)
    }
}

impl Client {
    /// Returns the server connection to its pool, or closes it if it holds client state. Cancels a running request
    /// if that is safe. After a Terminate message the request is left to finish, as in PostgreSQL, and the result
    /// is the task that cleans up.
    fn leave(&mut self, cx: &mut Context<'_>) -> Option<JoinHandle<()>> {
        self.pool.end_reservation(&self.session);
        if let Some(waiter) = self.waiting.take() {
            waiter.is_abandoned.set(true);
            if let Some(Ok(server)) = waiter.result.take() {
                server.slot.pool.clone().give_back_unused(server);
            }
        }
        let mut server = self.server.take().filter(|_| self.termination.is_none())?;
        let pool = server.slot.pool.clone();
        pool.replace_if_last(&self.ctx.pooler, &server);
        if !self.sent_fatal {
            let mut out = SendPlans::default();
            self.session.client_left(&mut out);
            let _ = server.socket.send(cx, &out.to_server, &[]);
        }
        let is_reusable =
            self.session.is_between() && self.session.pins().is_empty() && server.cancels.get() == 0;
        if is_reusable && self.session.mode() != PoolingMode::Session {
            pool.give_back(server);
            return None;
        }
        let cleanup = if is_reusable && !server.backend.has_login_trigger {
            spawn_local(pool.reset(server))
        } else if self.session.is_mid_request() && !self.session.may_stop() {
            spawn_local(server.finish_mid_message())
        } else if self.session.is_busy() && (self.sent_terminate || !self.session.may_stop()) {
            spawn_local(server.finish())
        } else if self.session.is_busy() {
            cancel::send(server);
            return None;
        } else if self.sent_terminate {
            spawn_local(async {
                let _ = timeout(CLOSE_TIMEOUT, server.finish()).await;
            })
        } else {
            return None;
        };
        if self.sent_terminate { Some(cleanup) } else { None }
    }
}
