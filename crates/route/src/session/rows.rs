//! Rows and COPY's data: most of what servers say, and nothing that changes anything for their client.

use wire::back::{self, TransactionStatus};
use wire::frame::HEADER_BYTES;

use super::Session;
use super::message::{Message, ServerDisposition, ServerStep};
use super::reset::{ResetState, reset_row};
use super::state::Effects;
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

impl Session {
    /// Whether rows that come now are the client's, and nothing of them is kept back.
    pub(super) fn shows_rows(&self) -> bool {
        let theirs = matches!(
            self.owed.front(),
            Some(ExpectedReply::Query(Requester::Client(_)) | ExpectedReply::Execute { .. })
        );
        theirs
            && !self.commit.is_wrapped()
            && !self.pipeline.is_interrupted()
            && !self.commit.awaits_proof()
            && self.reset != ResetState::Sent
    }

    /// Passes the rows at the front, and the plain end of their request if that is all that there is behind them. `at`
    /// is where this stands in the buffer. Gives how many bytes that were.
    pub(super) fn pass_rows(&mut self, buf: &[u8], at: usize, out: &mut SendPlans) -> usize {
        let simple = matches!(self.owed.front(), Some(ExpectedReply::Query(_)));
        let rows = rows_of(buf, simple);
        if rows > 0 {
            self.pipeline.note_forwarded(back::DATA_ROW);
        }
        let whole = simple && self.ends_plainly(&buf[rows..]);
        let passed = if whole { buf.len() } else { rows };
        out.to_client.pass(at..at + passed);
        passed
    }

    /// Whether the rest is the plain end of a request, which is then over: CommandComplete and ReadyForQuery of one
    /// SELECT by itself, with which nothing else is to be done. Most requests end so.
    fn ends_plainly(&mut self, rest: &[u8]) -> bool {
        let plain = is_plain_end(rest) && self.owed.len() == 1 && self.leaves_nothing();
        if plain {
            self.owed.clear();
            self.pipeline.complete(1);
            self.pipeline.end_copy();
            self.update_transaction(TransactionStatus::Idle, true);
            self.answered_request();
        }
        plain
    }

    /// Whether what is under way is a query outside of a block of which nothing is noted that matters once it is
    /// over: there `complete` and `ready_for_query` find nothing to do either. What they look at is to be looked at here.
    fn leaves_nothing(&self) -> bool {
        let simple =
            matches!(self.owed.front(), Some(ExpectedReply::Query(Requester::Client(TransactionEnd::No))));
        let sets = self.effects != Effects::default()
            || self.settings.is_dirty()
            || self.settings.is_stale()
            || self.inspection.is_due()
            || self.functions.is_due()
            || !self.early_checks.is_empty();
        let told = self.commit.is_cancelled()
            || self.commit.has_error()
            || self.options.rides && self.settings.hides_warnings();
        simple && self.transaction == TransactionStatus::Idle && !self.pipeline.is_open() && !sets && !told
    }

    /// A row by itself, of the client's or of ours.
    pub(super) fn row(&mut self, message: &Message<'_>, backend: &mut Backend) -> ServerDisposition {
        let body = message.body().unwrap_or_default();
        match self.owed.front() {
            Some(ExpectedReply::Query(Requester::ReadSettings)) => self.settings.refresh_row(message.body()),
            Some(ExpectedReply::Query(Requester::Probe)) => {
                self.inspection.probe_row(self.pins, &mut self.settings, body, backend)
            }
            Some(ExpectedReply::Query(Requester::Pins)) => self.inspection.pins_row(&mut self.pins, body),
            Some(ExpectedReply::Query(Requester::Functions)) => match message.body() {
                Some(body) => self.functions.add_row(body),
                None => return ServerDisposition::Stop(ServerStep::Whole(message.len())),
            },
            Some(ExpectedReply::Query(Requester::Apply)) => reset_row(body, backend),
            _ => {}
        }
        ServerDisposition::show_if(self.is_for_client())
    }
}

/// Bytes of the whole rows, and of the COPY's data, at the front. In the answer to a simple query their description
/// changes nothing either.
fn rows_of(buf: &[u8], simple: bool) -> usize {
    let mut rest = buf;
    while let [tag, a, b, c, d, ..] = *rest {
        let described = simple && tag == back::ROW_DESCRIPTION;
        if !described && !matches!(tag, back::DATA_ROW | back::COPY_DATA) {
            break;
        }
        let body = (u32::from_be_bytes([a, b, c, d]) as usize).wrapping_sub(HEADER_BYTES - 1);
        let Some(next) = rest.get(HEADER_BYTES..).and_then(|rest| rest.get(body..)) else { break };
        rest = next;
    }
    buf.len() - rest.len()
}

/// Bytes of ReadyForQuery.
const READY_BYTES: usize = HEADER_BYTES + 1;
/// Tags of statements that leave nothing behind begin so.
const PLAIN_TAG: &[u8] = b"SELECT ";

/// Whether these bytes are the end of a SELECT outside of a block, and nothing else.
fn is_plain_end(rest: &[u8]) -> bool {
    let Some((complete, ready)) = rest.split_last_chunk::<READY_BYTES>() else { return false };
    let [back::COMMAND_COMPLETE, a, b, c, d, tag @ ..] = complete else { return false };
    let whole = u32::from_be_bytes([*a, *b, *c, *d]) as usize == tag.len() + HEADER_BYTES - 1;
    whole && tag.starts_with(PLAIN_TAG) && *ready == [back::READY, 0, 0, 0, 5, b'I']
}
