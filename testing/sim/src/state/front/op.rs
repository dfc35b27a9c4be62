//! An application's operation and its result.

use crate::base::clock::Micros;

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    /// One INSERT, as a simple query.
    Single,
    /// One INSERT by a statement that is prepared once.
    Prepared,
    /// BEGIN, INSERT, COMMIT.
    Block,
    /// The same in one batch.
    AtOnce,
    /// BEGIN, INSERT, ROLLBACK.
    Undone,
    /// A SELECT.
    Read,
}

/// What an application was told of its operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// It is done.
    Done,
    /// It is not, and why: an SQLSTATE, or that it was rolled back.
    Failed(String),
    /// The proxy has closed the session.
    Closed,
    /// Its proxy has died.
    Lost,
}

/// Something that an application wanted.
#[derive(Clone, Debug)]
pub struct Op {
    /// Who.
    pub app: usize,
    /// What.
    pub kind: OpKind,
    /// Since when.
    pub since: Micros,
    /// What it was told, and when.
    pub told: Option<(OpResult, Micros)>,
    /// The writes that servers began for it.
    pub runs: Vec<u32>,
    /// How the server was lost that had it, the last time.
    pub loss: InDoubtCause,
    /// A commit's wait of its was cut short.
    pub cut_short: bool,
    /// Commits were acknowledged by lease when it began.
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
            cut_short: false,
            leased,
        }
    }

    /// Whether it was refused for certain.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        matches!(&self.told, Some((OpResult::Failed(code), _)) if code != UNKNOWN)
    }

    /// Whether it was said to be done.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.told, Some((OpResult::Done, _)))
    }
}

/// "Whether it was committed is not known."
pub const UNKNOWN: &str = "08007";

/// What makes it right to say that nobody knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InDoubtCause {
    /// A server was lost that had it.
    pub lost: bool,
    /// Its connection went silent, while an answer to the question for the number was owed.
    pub unnumbered: bool,
    /// Its fate could not be settled, and why.
    pub unsettled: Option<&'static str>,
}

/// What a proxy sends to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendKind {
    /// An application has only now got that server.
    First,
    /// What the application has said.
    Clients,
    /// What the proxy adds to what is under way.
    Ours,
}
