//! What the handlers share: a protocol message in the caller's buffer, and the results of handling it.

use wire::frame::Header;

use crate::backend::Backend;
use crate::plan::{SendPlan, SendPlans};
use crate::prepared::StatementCache;

/// What is needed before more can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientStep {
    /// More bytes.
    More,
    /// So many bytes in the buffer, from the first that was not taken.
    Whole(usize),
    /// A server.
    Link,
    /// Something from the server first.
    Wait,
    /// Nothing: the client has said good-bye, or can't be followed; its last words are in `out`.
    End,
}

/// How far a buffer was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadProgress {
    /// Bytes that were, which the caller must not hand in again.
    pub bytes: usize,
    /// What comes next.
    pub step: ClientStep,
}

/// What is needed before more can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerStep {
    /// More bytes.
    More,
    /// So many bytes in the buffer, from the first that was not taken.
    Whole(usize),
    /// It has said that it ends this connection, why is in the message of so many bytes at the front
    /// of what was not taken.
    Fatal(usize),
    /// It says what it can't: the connection must not be used any more, and the client must be closed.
    Broken,
    /// It can't be set up for this client any more, which has nothing in it: close it, and link another.
    Unfit,
    /// The client must be closed; its last words are in `out`.
    End,
}

/// What one call works with.
pub struct Context<'a> {
    pub cache: &'a mut StatementCache,
    pub backend: &'a mut Backend,
    pub out: &'a mut SendPlans,
}

/// One message in the caller's buffer.
#[derive(Clone, Copy)]
pub struct Message<'a> {
    pub header: Header,
    /// From its header to the end of the buffer.
    pub bytes: &'a [u8],
    /// Where that is in the buffer.
    pub at: usize,
}

impl<'a> Message<'a> {
    pub fn body(&self) -> Option<&'a [u8]> {
        self.header.body(self.bytes)
    }

    /// What there is of the body.
    pub fn beginning(&self) -> &'a [u8] {
        let there = self.buffered_len();
        &self.bytes[wire::frame::HEADER_BYTES.min(there)..there]
    }

    /// Bytes of the whole message.
    pub fn len(&self) -> usize {
        usize::try_from(self.header.bytes()).unwrap_or(usize::MAX)
    }

    /// Bytes of it that are in the buffer.
    pub fn buffered_len(&self) -> usize {
        self.len().min(self.bytes.len())
    }

    /// Whether it is complete and nothing follows it in the buffer.
    pub fn ends_buffer(&self) -> bool {
        self.len() == self.bytes.len()
    }

    /// The step that waits for all of it.
    pub fn whole(&self) -> ClientDisposition {
        ClientDisposition::Stop(ClientStep::Whole(self.len()))
    }
}

/// What became of one message.
pub enum ClientDisposition {
    /// So many bytes of it were used; the rest goes the same way.
    Took {
        bytes: usize,
        shown: bool,
    },
    Stop(ClientStep),
}

pub fn passed(message: &Message<'_>, plan: &mut SendPlan) -> ClientDisposition {
    plan.pass(message.at..message.at + message.buffered_len());
    ClientDisposition::Took { bytes: message.buffered_len(), shown: true }
}

pub fn dropped(message: &Message<'_>) -> ClientDisposition {
    ClientDisposition::Took { bytes: message.buffered_len(), shown: false }
}

/// What becomes of one message.
pub enum ServerDisposition {
    Show,
    Swallow,
    Stop(ServerStep),
}

impl ServerDisposition {
    pub fn show_if(shown: bool) -> Self {
        if shown { Self::Show } else { Self::Swallow }
    }
}
