//! The requests that the client has sent since nothing was owed, and how far their answers have got.

use wire::front;

use crate::expect::{Expect, Owed};
use crate::plan::Out;

/// The progress of a DEALLOCATE or DISCARD in the open batch. The rest of the batch waits for its outcome, which
/// decides what the names of prepared statements mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Deallocation {
    #[default]
    None,
    Sent,
    /// The server has been asked for its answer.
    Flushed,
}

#[derive(Debug, Default)]
pub struct Pipeline {
    /// An extended batch is open: messages were sent, and no Sync.
    pub open: bool,
    /// Requests (simple queries, or batches up to Sync) since nothing was owed.
    requests: u32,
    /// The number of the request that is being sent. Wraps around.
    number: u32,
    /// The number of the first request that is not complete.
    completed: u32,
    /// The client has received a part of the first answer that is owed.
    pub answered: bool,
    /// The first request only reads, and the server exits before it ends. Its partial answer is held back.
    pub interrupted: bool,
    /// The client has asked for answers before the end of a request.
    pub flushed: bool,
    /// Something in the open batch may end the transaction.
    pub may_end: bool,
    deallocation: Deallocation,
    /// COPY FROM STDIN is running.
    pub copying: bool,
    /// Messages are dropped until Sync.
    pub skipping: bool,
    /// The next request must wait until nothing is owed.
    pub barrier: bool,
}

impl Pipeline {
    pub fn requests(&self) -> u32 {
        self.requests
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn completed(&self) -> u32 {
        self.completed
    }

    /// Whether request `number` is completely answered.
    pub fn is_complete(&self, number: u32) -> bool {
        self.completed.wrapping_sub(number).wrapping_sub(1) < u32::MAX / 2
    }

    /// A request begins while nothing is owed.
    pub fn restart(&mut self) {
        self.requests = 0;
        self.answered = false;
        self.flushed = false;
    }

    /// A query, a function call or a Sync was sent.
    pub fn end_request(&mut self) {
        self.requests = self.requests.saturating_add(1);
        self.next_number();
        self.open = false;
        self.may_end = false;
        self.deallocation = Deallocation::None;
    }

    pub fn next_number(&mut self) {
        self.number = self.number.wrapping_add(1);
    }

    pub fn complete(&mut self, requests: u32) {
        self.completed = self.completed.wrapping_add(requests);
    }

    /// A batch has failed before its Sync was sent.
    pub fn skip_to_sync(&mut self) {
        self.skipping = true;
        self.open = true;
    }

    pub fn note_deallocation(&mut self) {
        self.deallocation = Deallocation::Sent;
    }

    pub fn is_deallocating(&self) -> bool {
        self.deallocation != Deallocation::None
    }

    /// Whether the next message of the batch has to wait for the outcome of its `Deallocation`.
    #[cold]
    pub fn awaits_deallocation(&mut self, owed: &Owed, out: &mut Out) -> bool {
        let waits = owed.iter().any(|expect| matches!(expect, Expect::Execute { .. }));
        if waits && self.deallocation == Deallocation::Sent {
            out.to_server.make(|to| wire::put::message(to, front::FLUSH, |_| {}));
        }
        self.deallocation = if waits { Deallocation::Flushed } else { Deallocation::None };
        waits
    }

    /// Lifts the barrier if nothing is owed, and returns whether it still blocks the next request.
    pub fn check_barrier(&mut self, owed: &Owed) -> bool {
        self.barrier &= !owed.is_empty();
        self.barrier && !self.open
    }

    /// Gives up all requests after their server was lost.
    pub fn reset(&mut self) {
        self.barrier = false;
        self.completed = self.number;
        self.open = false;
        self.interrupted = false;
        self.may_end = false;
    }
}
