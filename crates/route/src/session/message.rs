//! What the handlers share: a protocol message in the caller's buffer, and the results of handling it.

use wire::frame::Header;

use crate::backend::Backend;
use crate::plan::{SendPlan, SendPlans};
use crate::prepared::StatementCache;

/// What the session needs before it can process more input from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientStep {
    More,
    /// The buffer must hold this many unconsumed bytes.
    Whole(usize),
    /// A server must be assigned.
    NeedsServer,
    /// The next statement would pin the client, under `PinPolicy::Ask`.
    NeedsPin,
    /// The server must reply first.
    Wait,
    /// The client sent Terminate or caused a fatal error. Send the pending output and disconnect it.
    End,
}

/// The result of processing a buffer of client input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadProgress {
    /// The number of bytes consumed.
    pub bytes: usize,
    pub step: ClientStep,
}

/// What the session needs before it can process more input from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerStep {
    More,
    /// The buffer must hold this many unconsumed bytes.
    Whole(usize),
    /// The unconsumed input begins with a FATAL error of this length.
    Fatal(usize),
    /// The server's message is unexpected. Close both connections.
    Broken,
    /// The client's settings cannot be applied to this connection. Close it and assign another.
    Unfit,
    /// Send the pending output and disconnect the client.
    End,
}

/// The state that the caller lends to the message handlers.
pub struct Context<'a> {
    pub cache: &'a mut StatementCache,
    pub backend: &'a mut Backend,
    pub out: &'a mut SendPlans,
}

/// One message in the caller's buffer.
#[derive(Clone, Copy)]
pub struct Message<'a> {
    pub header: Header,
    /// The bytes from the message's header to the end of the buffer.
    pub bytes: &'a [u8],
    /// The offset of the header in the buffer.
    pub at: usize,
}

impl<'a> Message<'a> {
    pub fn body(&self) -> Option<&'a [u8]> {
        self.header.body(self.bytes)
    }

    /// The buffered part of the body.
    pub fn beginning(&self) -> &'a [u8] {
        let there = self.buffered_len();
        &self.bytes[wire::frame::HEADER_BYTES.min(there)..there]
    }

    pub fn len(&self) -> usize {
        usize::try_from(self.header.bytes()).unwrap_or(usize::MAX)
    }

    pub fn buffered_len(&self) -> usize {
        self.len().min(self.bytes.len())
    }

    /// Whether the message is complete and is the last in the buffer.
    pub fn ends_buffer(&self) -> bool {
        self.len() == self.bytes.len()
    }

    /// Asks the caller to buffer the whole message.
    pub fn whole(&self) -> ClientDisposition {
        ClientDisposition::Stop(ClientStep::Whole(self.len()))
    }
}

/// The result of handling a client message.
pub enum ClientDisposition {
    /// `bytes` were consumed. The rest of the message is forwarded if `is_forwarded`, and dropped otherwise.
    Consumed {
        bytes: usize,
        is_forwarded: bool,
    },
    Stop(ClientStep),
}

pub fn passed(message: &Message<'_>, plan: &mut SendPlan) -> ClientDisposition {
    plan.pass(message.at..message.at + message.buffered_len());
    ClientDisposition::Consumed { bytes: message.buffered_len(), is_forwarded: true }
}

pub fn dropped(message: &Message<'_>) -> ClientDisposition {
    ClientDisposition::Consumed { bytes: message.buffered_len(), is_forwarded: false }
}

/// The result of handling a server message.
pub enum ServerDisposition {
    Forward,
    Discard,
    Stop(ServerStep),
}

impl ServerDisposition {
    pub fn forward_if(is_forwarded: bool) -> Self {
        if is_forwarded { Self::Forward } else { Self::Discard }
    }
}
