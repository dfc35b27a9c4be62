//! What a server still owes: one entry for each message that it will answer, in order.
//!
//! Its answers carry no numbers, so this queue is what tells the client's from
//! our own, and what must be undone when a batch fails midway.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::prepared::Statement;
use crate::sql::{StatementKind, StatementTraits};

/// Most answers that may be owed at a time. A client that has so many outstanding is not read until
/// some have come.
pub const PENDING_REPLIES_MAX: usize = 65_536;

/// What a request does to the transaction block that it runs in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransactionEnd {
    /// The block goes on, or fails.
    #[default]
    No,
    /// It ends by COMMIT.
    Commit,
    /// It ends by ROLLBACK.
    Rollback,
    /// It may end in one way or the other, and another may have begun.
    Maybe,
}

impl TransactionEnd {
    /// Of a text.
    #[must_use]
    pub fn of(traits: &StatementTraits) -> Self {
        let alone = !traits.many && !traits.chains;
        match traits.verb {
            StatementKind::Commit if alone => Self::Commit,
            StatementKind::Rollback if alone => Self::Rollback,
            _ if traits.ends => Self::Maybe,
            _ => Self::No,
        }
    }

    /// Of this and what comes after it together.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        if self == Self::No { next } else { Self::Maybe }
    }
}

/// What asked for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The client, with something that may end its transaction or not.
    Client(TransactionEnd),
    /// We: BEGIN around a single statement.
    Begin,
    /// We: the number of the transaction.
    Xid,
    /// We: COMMIT after a single statement.
    Commit,
    /// We: the settings of this client on this server.
    Apply,
    /// We: what the client has set.
    ReadSettings,
    /// We: whether a function has changed the role or `search_path`, or made something temporary.
    Probe,
    /// We: which reasons for a pin still hold.
    Pins,
    /// The proxy verifies or reads the function catalog.
    Functions,
    /// A check that was sent early and is not needed.
    Discarded,
    /// We: the startup values of settings that the client has reset.
    Restore,
    /// We: a statement whose answer is ignored, such as DISCARD SEQUENCES.
    Unchecked,
    /// We: a commit of our own that proves that all before it has reached the standbys.
    Prove,
}

impl Requester {
    /// Whether the client gets the answer.
    #[must_use]
    pub fn is_client(self) -> bool {
        matches!(self, Self::Client(_))
    }
}

/// What is taken back when a batch fails before this was done.
#[derive(Clone, Debug)]
pub enum UndoAction {
    /// The client's name stands for this again, or for nothing.
    Name(Box<[u8]>, Option<Arc<Statement>>),
    /// The server has not prepared it.
    Prepared(u64),
    /// The server's unnamed statement is not the client's.
    Unnamed,
}

impl UndoAction {
    /// What the unnamed statement was, if that is what is taken back.
    pub(crate) fn of_unnamed(&mut self) -> Option<&mut Option<Arc<Statement>>> {
        match self {
            Self::Name(name, old) if name.is_empty() => Some(old),
            Self::Name(..) | Self::Prepared(_) | Self::Unnamed => None,
        }
    }
}

/// A Describe of the proxy's own, sent behind a Parse.
#[derive(Clone, Debug)]
pub struct PendingDescribe {
    /// The statement, with its shape if that is to be checked and not learned.
    pub(crate) statement: Arc<Statement>,
    /// The client's name for it, where it is known.
    pub(crate) name: Box<[u8]>,
    /// When the server's copy was prepared.
    pub(crate) parsed: u64,
    /// The body of ParameterDescription, once it has come.
    pub(crate) parameters: Box<[u8]>,
}

/// One answer that is owed.
#[derive(Clone, Debug)]
pub enum ExpectedReply {
    /// To a simple query, or a function call: everything up to ReadyForQuery.
    Query(Requester),
    /// To Parse; `shown` if the client sent it.
    Parse {
        shown: bool,
        /// What is taken back if it fails.
        undo: Vec<UndoAction>,
    },
    /// To Bind.
    Bind {
        /// The statement of ours that is bound; 0 for the unnamed one.
        id: u64,
    },
    /// To Describe; of a statement it has two parts.
    Describe {
        /// Of a statement, and not of a portal.
        statement: bool,
        /// The statement of ours; 0 for another.
        id: u64,
    },
    /// To a Describe of ours.
    Shape(Box<PendingDescribe>),
    /// To Execute.
    Execute {
        /// What it does to the transaction.
        ends: TransactionEnd,
        /// What is taken back if it fails.
        undo: Option<UndoAction>,
    },
    /// To Close; `shown` if the client sent it.
    Close {
        shown: bool,
        /// The statement of ours that is closed; 0 for a portal of the client's.
        id: u64,
    },
    /// To Sync; `shown` if the client sent it.
    Sync { shown: bool },
    /// Nothing, but a COPY of the client's ends here if there is one.
    CopyEnd,
    /// Nothing from the server: this message without a body is ours to say when its turn has come.
    LocalReply {
        /// Its type.
        tag: u8,
        /// What is taken back if the batch has failed before.
        undo: Option<UndoAction>,
    },
    /// An error that we caused on purpose, for which the client gets these bytes.
    Refused(Box<[u8]>),
}

/// The queue.
pub type ReplyQueue = VecDeque<ExpectedReply>;

impl ExpectedReply {
    /// Whether it is (a part of) a request of the client's.
    #[must_use]
    pub fn is_clients(&self) -> bool {
        match self {
            Self::Query(requester) => requester.is_client(),
            Self::Parse { shown, .. } | Self::Close { shown, .. } | Self::Sync { shown } => *shown,
            Self::Bind { .. } | Self::Describe { .. } | Self::Execute { .. } | Self::Refused(_) => true,
            Self::CopyEnd | Self::LocalReply { .. } | Self::Shape(_) => false,
        }
    }

    /// Whether ReadyForQuery is what ends it.
    #[must_use]
    pub fn ends_ready(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Sync { .. })
    }
}
