//! Gives a pipelining client the transaction boundaries at which it can release its server, be held or be moved.

use wire::back::TransactionStatus;
use wire::frame::Header;
use wire::front;

use super::Session;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};

/// The most transactions that are sent ahead. They cannot be recalled when another client begins to wait.
const OUTSTANDING_MAX: u32 = 64;
const TERMINATE: [u8; 5] = [front::TERMINATE, 0, 0, 0, 4];

impl Session {
    /// While this is on, a request is not sent behind one that may end the transaction.
    #[inline]
    pub fn stop_at_boundaries(&mut self, is_on: bool) {
        self.stops_at_boundaries = is_on;
    }

    /// Whether the session is between two transactions of a pipeline.
    #[must_use]
    pub fn is_at_pipeline_boundary(&self) -> bool {
        self.has_stopped_at_boundary && self.is_between()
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

    pub(super) fn awaits_boundary(&self) -> bool {
        if self.pending_replies.is_empty() || self.pipeline.is_open() || self.pipeline.is_copying() {
            return false;
        }
        let outstanding = self.pipeline.number().wrapping_sub(self.pipeline.completed());
        if !self.stops_at_boundaries && outstanding < OUTSTANDING_MAX {
            return false;
        }
        self.transaction == TransactionStatus::Idle
            || self.last_end().is_some_and(|end| end != TransactionEnd::No)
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
