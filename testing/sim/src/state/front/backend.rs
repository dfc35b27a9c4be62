//! The server's end of a proxied connection.

use std::collections::{BTreeMap, VecDeque};

use wire::back::{Diagnostic, Transaction};
use wire::frame::{HEADER_BYTES, Header};

/// One process.
#[derive(Debug, Default)]
pub struct Backend {
    /// Come in, and not looked at.
    pub input: Vec<u8>,
    /// The other end is closed.
    pub hung_up: bool,
    pub block: Block,
    /// The number of its transaction, and the write that it commits.
    pub xid: Option<(u64, u32)>,
    pub output: Vec<u8>,
    pub statements: BTreeMap<Vec<u8>, String>,
    pub portals: BTreeMap<Vec<u8>, String>,
    pub skips: bool,
    pub rest: VecDeque<String>,
    pub tag: &'static str,
    pub commits: Commits,
    /// A cancel has come that nobody has looked at.
    pub cancelled: bool,
    /// What was just done for which faults may wait.
    pub point: Option<&'static str>,
}

impl Backend {
    /// Whether it waits for a commit to be acknowledged.
    pub fn waits(&self) -> bool {
        self.commits != Commits::No
    }

    pub fn fails(&mut self, why: &Failure) {
        Diagnostic::error(why.0, &why.1).put(&mut self.output);
        self.block =
            if matches!(self.block, Block::Open | Block::Failed) { Block::Failed } else { Block::None };
        self.xid = None;
        self.portals.clear();
        self.rest.clear();
    }

    pub fn state(&self) -> Transaction {
        match self.block {
            Block::None | Block::Implicit => Transaction::Idle,
            Block::Open => Transaction::Open,
            Block::Failed => Transaction::Failed,
        }
    }

    pub fn starts(&mut self) {
        if self.block == Block::None {
            self.block = Block::Implicit;
        }
    }

    pub fn message(&mut self) -> Option<(u8, Vec<u8>)> {
        let header = Header::read(&self.input).ok().flatten()?;
        let body = header.body(&self.input)?.to_vec();
        self.input.drain(..HEADER_BYTES + body.len());
        Some((header.tag, body))
    }
}

/// How far a transaction is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Block {
    #[default]
    None,
    Implicit,
    Open,
    Failed,
}

/// What goes on once a commit is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Commits {
    #[default]
    No,
    /// The rest of a query.
    Query,
    /// The rest of a batch.
    Batch,
    /// The answer to a Sync.
    Sync,
}

/// SQLSTATE and words.
pub type Failure = (&'static str, String);
