//! Notices that a client has left while its request waits, so that the request is never started.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use wire::frame::HEADER_BYTES;

use super::{Client, SessionEnd};
use crate::net::buffered::BUFFER_BYTES;
use crate::pool::waiter::HeldBytes;

/// A Terminate that follows a request within this time belongs to it: the client never meant to wait for the reply.
/// A later one means that the client has given up.
const SAME_SEND: Duration = Duration::from_millis(250);
/// The most input that is buffered to find the end of the stream. Behind more, a departure goes unnoticed.
const READ_AHEAD_MAX: usize = 1 << 20;

/// Input that could not be sent to a server at once.
pub(super) struct DelayedInput {
    /// When the last part of a request arrived.
    since: Instant,
    /// What was read during the wait.
    held: Option<HeldBytes>,
    is_complete: bool,
}

impl Client {
    /// Reads on while the client's input is delayed. Fails if the client has given up.
    pub(super) fn watch_for_departure(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        loop {
            if self.delayed.is_none() && !self.socket.input.filled().is_empty() {
                self.delayed =
                    Some(Box::new(DelayedInput { since: Instant::now(), held: None, is_complete: false }));
            }
            if !self.may_read_ahead()? {
                return Ok(());
            }
            match self.socket.poll_read_ahead(cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0) | Err(_)) => return Err(SessionEnd),
                Poll::Ready(Ok(bytes)) => {
                    if let Some(delayed) = &mut self.delayed {
                        // More than a Terminate message has arrived.
                        if bytes > HEADER_BYTES {
                            delayed.since = Instant::now();
                        }
                        delayed
                            .held
                            .get_or_insert_with(|| HeldBytes::none(&self.ctx.pooler.global))
                            .grow(bytes);
                    }
                }
            }
        }
    }

    fn may_read_ahead(&mut self) -> Result<bool, SessionEnd> {
        let Some(delayed) = &mut self.delayed else { return Ok(true) };
        let input = self.socket.input.filled();
        if !delayed.is_complete && self.session.ends_with_terminate(input) {
            self.sent_terminate = true;
            // The application may have repeated a lost request on another connection.
            if delayed.since.elapsed() > SAME_SEND || self.lost.is_some() {
                return Err(SessionEnd);
            }
            delayed.is_complete = true;
        }
        // A pipeline that has yielded its server would refill the buffer in every turn.
        let bytes_max = if self.stalled { BUFFER_BYTES } else { READ_AHEAD_MAX };
        // Half of the memory is left to requests that would otherwise be refused.
        let has_room = |held: &HeldBytes| held.total() < self.ctx.config.hold.bytes_max / 2;
        Ok(!delayed.is_complete && input.len() < bytes_max && delayed.held.as_ref().is_none_or(has_room))
    }
}
