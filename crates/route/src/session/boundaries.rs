//! Gives a pipelining client the transaction boundaries at which it can release its server, be held or be moved.

use wire::back::TransactionStatus;
use wire::frame::Header;
use wire::front;

use super::Session;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};

const TERMINATE: [u8; 5] = [front::TERMINATE, 0, 0, 0, 4];

/// How far a pipeline may run ahead.
#[derive(Debug, Default)]
pub(super) struct Boundaries {
    /// The most outstanding requests, once one of them may end a transaction; 0 means no limit.
    window: u32,
    /// A request that may end a transaction was sent since the pipeline was last empty.
    is_outstanding: bool,
    has_stopped: bool,
}

impl Session {
    /// Limits the requests that are sent ahead, because they cannot be recalled. With 1, the session stops at every
    /// end of a transaction. Requests within a transaction block are not limited.
    #[inline]
    pub fn limit_pipeline(&mut self, requests: u32) {
        self.boundaries.window = requests;
    }

    /// Whether the session is between two transactions of a pipeline.
    #[must_use]
    pub fn is_at_pipeline_boundary(&self) -> bool {
        self.boundaries.has_stopped && self.is_between()
    }

    /// Whether the last of the messages in `buf`, which the session has not consumed, is Terminate.
    #[must_use]
    pub fn ends_with_terminate(&self, mut buf: &[u8]) -> bool {
        if !buf.ends_with(&TERMINATE) || self.from_client.is_mid_message() {
            return false;
        }
        while buf != TERMINATE {
            let Ok(Some(header)) = Header::read(buf) else { return false };
            let Some(rest) = usize::try_from(header.bytes()).ok().and_then(|bytes| buf.get(bytes..)) else {
                return false;
            };
            buf = rest;
        }
        true
    }

    /// Whether a message of type `tag` must wait, because it would begin a request beyond the limit.
    pub(super) fn awaits_boundary(&mut self, tag: u8) -> bool {
        self.boundaries.has_stopped = false;
        if self.pending_replies.is_empty() {
            self.boundaries.is_outstanding = false;
            return false;
        }
        let continues = matches!(
            tag,
            front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL | front::FLUSH | front::SYNC
        );
        if continues || self.pipeline.is_open() || self.pipeline.is_copying() {
            return false;
        }
        self.boundaries.is_outstanding |= self.transaction == TransactionStatus::Idle
            || self.last_end().is_some_and(|end| end != TransactionEnd::No);
        let Boundaries { window, is_outstanding, .. } = self.boundaries;
        let requests = self.pipeline.number().wrapping_sub(self.pipeline.completed()).max(1);
        self.boundaries.has_stopped = is_outstanding && window > 0 && requests >= window;
        self.boundaries.has_stopped
    }

    /// What the last outstanding statement does to a transaction block.
    pub(super) fn last_end(&self) -> Option<TransactionEnd> {
        self.pending_replies.iter().rev().find_map(|reply| match reply {
            ExpectedReply::Query(Requester::Client(ends)) | ExpectedReply::Execute { ends, .. } => {
                Some(*ends)
            }
            ExpectedReply::Query(Requester::Commit) => Some(TransactionEnd::Commit),
            _ => None,
        })
    }
}
