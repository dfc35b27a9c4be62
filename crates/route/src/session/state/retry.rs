//! What is kept of the requests that are owed, so that they can be run again.
//!
//! Clients send the next request before they have read the end of the one
//! before, or many at once. So all of them are kept, in order, for as long as
//! all are short and whole; one that is over goes from the front.
//!
//! A request is run again at most once. It may be what crashed its server, and
//! would then crash every new primary in turn.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::prepared::Statement;

/// Longest that is kept to be run again, in bytes.
pub const RETRY_BYTES_MAX: usize = 16 << 10;

/// What a name of the client's stood for.
type NameChange = (Box<[u8]>, Option<Arc<Statement>>);

/// Where in what is kept a request ends, counted from the first byte that ever was kept.
#[derive(Clone, Copy, Debug, Default)]
struct RequestEnd {
    bytes: usize,
    renamed: usize,
}

/// The requests that are owed.
#[derive(Debug, Default)]
pub struct RetryBuffer {
    /// All of them are kept.
    enabled: bool,
    bytes: Vec<u8>,
    /// What names of the client's stood for before them, the newest change last.
    renamed: Vec<NameChange>,
    /// Ends of all but the last.
    ends: VecDeque<RequestEnd>,
    /// What has gone from the front.
    dropped: RequestEnd,
    /// How many bytes at the front of the client's input were handed back by `take` and not read yet.
    returned: usize,
    /// How many bytes at the front of `bytes` are being run for the second time.
    repeated: usize,
}

impl RetryBuffer {
    /// Nothing is owed; whether the requests that come now may be kept.
    pub fn begin(&mut self, enabled: bool) {
        self.clear_requests();
        self.enabled = enabled;
        self.clear();
    }

    /// A request begins while others are owed.
    pub fn begin_next(&mut self) {
        let bytes = self.dropped.bytes + self.bytes.len();
        self.ends.push_back(RequestEnd { bytes, renamed: self.dropped.renamed + self.renamed.len() });
    }

    /// A message of the last request, at offset `at` of the client's input: `None` if it can't be said a
    /// second time.
    pub fn record(&mut self, message: Option<&[u8]>, at: usize) {
        let message = message.filter(|m| self.enabled && self.bytes.len() + m.len() <= RETRY_BYTES_MAX);
        let Some(message) = message else {
            self.enabled = false;
            return self.clear();
        };
        self.bytes.extend_from_slice(message);
        if at < self.returned {
            self.repeated = self.bytes.len();
        }
    }

    /// So many bytes of the client's input were read, whether they were sent, refused or skipped.
    pub fn consumed(&mut self, bytes: usize) {
        self.returned = self.returned.saturating_sub(bytes);
    }

    /// Whether anything from this offset of `all` on is being run for the second time.
    pub fn repeats_from(&self, offset: usize) -> bool {
        self.repeated > offset
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.repeated = 0;
    }

    /// A name of the client's stood for `old` before the message that is kept.
    pub fn record_rename(&mut self, name: &[u8], old: Option<Arc<Statement>>) {
        if self.enabled {
            self.renamed.push((name.into(), old));
        }
    }

    /// The first request is over.
    pub fn complete_first(&mut self) {
        // Mostly there is one at a time.
        if self.ends.is_empty() {
            self.clear();
            self.renamed.clear();
            return;
        }
        self.drop_first();
        self.keep_first_names();
        self.dropped = self.ends.pop_front().unwrap_or_default();
    }

    /// Where the first request ends in what there is.
    fn first_end(&self) -> RequestEnd {
        let all = RequestEnd { bytes: self.bytes.len(), renamed: self.renamed.len() };
        // Where nothing is kept any more the ends say nothing.
        self.ends.front().map_or(all, |end| RequestEnd {
            bytes: end.bytes.saturating_sub(self.dropped.bytes).min(all.bytes),
            renamed: end.renamed.saturating_sub(self.dropped.renamed).min(all.renamed),
        })
    }

    /// The first request has failed: those behind it have found the name as it was before.
    pub fn rebase_rename(&mut self, name: &[u8], old: Option<&Arc<Statement>>) {
        let behind = self.first_end().renamed;
        let next = self.renamed.iter_mut().skip(behind).find(|(changed, _)| **changed == *name);
        if let Some((_, found)) = next {
            *found = old.cloned();
        }
    }

    /// What the first request has made of names stays.
    pub fn keep_first_names(&mut self) {
        self.renamed.drain(..self.first_end().renamed);
    }

    /// All but the first is run again.
    pub fn drop_first(&mut self) {
        let first = self.first_end().bytes;
        self.bytes.drain(..first);
        self.repeated = self.repeated.saturating_sub(first);
    }

    /// Nothing is owed any more; the bytes may still be taken.
    pub fn clear_requests(&mut self) {
        self.renamed.clear();
        self.ends.clear();
        self.dropped = RequestEnd::default();
    }

    /// All that is kept.
    pub fn all(&self) -> &[u8] {
        &self.bytes
    }

    /// What is kept of the first request.
    pub fn first(&self) -> &[u8] {
        &self.bytes[..self.first_end().bytes]
    }

    /// What a name stood for before all of them, if one of them has changed that.
    pub fn before(&self, name: &[u8]) -> Option<Option<&Arc<Statement>>> {
        self.renamed.iter().find(|(changed, _)| **changed == *name).map(|(_, old)| old.as_ref())
    }

    /// The newest change of a name, which is forgotten.
    pub fn pop_rename(&mut self) -> Option<NameChange> {
        self.renamed.pop()
    }

    /// All that is kept, for the caller to put in front of the client's input.
    pub fn take(&mut self) -> Vec<u8> {
        self.returned += self.bytes.len();
        self.repeated = 0;
        core::mem::take(&mut self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_kept_than_may_be() {
        let mut retry = RetryBuffer::default();
        retry.begin(true);
        retry.record(Some(&[1; RETRY_BYTES_MAX]), 0);
        assert_eq!(retry.all().len(), RETRY_BYTES_MAX);
        retry.record(Some(&[2]), 0);
        retry.record(Some(&[3]), 0);
        assert!(retry.all().is_empty(), "a part of what was said would be run again");
    }

    #[test]
    fn what_was_said_before_is_not_run_again() {
        let mut retry = RetryBuffer::default();
        retry.begin(true);
        retry.record(Some(b"before"), 0);
        retry.record_rename(b"a", None);
        retry.begin(true);
        retry.record(Some(b"now"), 0);
        assert_eq!(retry.all(), b"now");
        assert!(retry.pop_rename().is_none());
    }
}
