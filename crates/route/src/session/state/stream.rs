//! The position in the byte stream from the client or from the server.

use crate::plan::SendPlan;

/// Tracks a message of which only the beginning has arrived.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamPosition {
    remaining: u64,
    forwarded: bool,
}

impl StreamPosition {
    /// Starts a message with `remaining` bytes still to come, which are either forwarded or dropped.
    pub fn begin(&mut self, remaining: u64, forwarded: bool) {
        *self = Self { remaining, forwarded };
    }

    pub fn is_mid_message(&self) -> bool {
        self.remaining > 0
    }

    /// Whether the receiver has got only a part of the current message.
    pub fn is_partly_forwarded(&self) -> bool {
        self.is_mid_message() && self.forwarded
    }

    /// Drops the rest of the current message.
    pub fn stop_forwarding(&mut self) {
        self.forwarded = false;
    }

    /// Consumes the bytes of the current message from `buf[at..]`, and returns their number.
    pub fn advance(&mut self, buf: &[u8], at: usize, plan: &mut SendPlan) -> usize {
        let n = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(buf.len() - at);
        self.remaining -= n as u64;
        if self.forwarded {
            plan.pass(at..at + n);
        }
        n
    }
}
