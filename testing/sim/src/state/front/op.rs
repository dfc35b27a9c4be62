//! An application's operation and its result.

use crate::base::clock::Micros;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    /// One INSERT, as a simple query.
    Single,
    /// One INSERT by a statement that is prepared once.
    Prepared,
    /// BEGIN, INSERT, COMMIT.
    Block,
    /// BEGIN, INSERT and COMMIT in one pipeline.
    Pipeline,
    /// BEGIN, INSERT, ROLLBACK.
    Rollback,
    /// A SELECT.
    Read,
}

/// The result of an operation as the application sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    Done,
    /// An SQLSTATE, or `ROLLBACK`.
    Failed(String),
    /// The proxy has closed the session.
    Closed,
    /// The proxy crashed, or disconnected its clients because commits may have been discarded.
    Lost,
}

#[derive(Clone, Debug)]
pub struct Op {
    pub app: usize,
    pub kind: OpKind,
    pub since: Micros,
    /// The result, and when the application received it.
    pub told: Option<(OpResult, Micros)>,
    /// One write for each time that a server executed the operation.
    pub runs: Vec<u32>,
    pub loss: InDoubtCause,
    /// How often a wait for standbys was canceled: that of the commit, and those of the proxy's confirmations.
    pub canceled_waits: u32,
    /// The durability was async when the operation began.
    pub leased: bool,
}

impl Op {
    pub fn new(app: usize, kind: OpKind, since: Micros, leased: bool) -> Op {
        Op {
            app,
            kind,
            since,
            told: None,
            runs: Vec::new(),
            loss: InDoubtCause::default(),
            canceled_waits: 0,
            leased,
        }
    }

    /// Whether the operation was reported as definitely failed.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        matches!(&self.told, Some((OpResult::Failed(code), _)) if code != UNKNOWN)
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.told, Some((OpResult::Done, _)))
    }
}

/// The SQLSTATE `transaction_resolution_unknown`.
pub const UNKNOWN: &str = "08007";

/// The circumstances that justify reporting an unknown outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InDoubtCause {
    /// The server connection was lost during the operation.
    pub lost: bool,
    /// The connection failed silently before the proxy had received the transaction ID.
    pub xid_missing: bool,
    /// Why the commit could not be resolved.
    pub unresolved: Option<&'static str>,
}

/// What a proxy sends to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendKind {
    /// The connection has just been assigned to an application.
    First,
    /// Messages from the application.
    Clients,
    /// Messages that the proxy adds itself.
    Ours,
}
