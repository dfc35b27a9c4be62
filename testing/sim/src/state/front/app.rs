//! An application with one session at a proxy.

use route::Session;
use route::routes::TransactionOrigin;

use super::op::{InDoubtCause, OpKind};
use super::proxy::HOLD_LIMIT;
use crate::base::clock::Micros;

/// One.
#[derive(Debug)]
pub struct App {
    /// Whose client it is.
    pub proxy: usize,
    /// What the proxy knows of it.
    pub session: Session,
    /// Sent, and not taken by the proxy.
    pub input: Vec<u8>,
    /// The server that it has.
    pub conn: Option<u64>,
    /// That has not been sent anything of its yet.
    pub fresh: bool,
    /// It waits for one, since then.
    pub waits_since: Option<Micros>,
    /// The fate of its transaction is being asked for.
    pub settling: Option<PendingResolution>,
    /// The proxy has closed it.
    pub closed: bool,
    /// Said to it, and not read.
    pub heard: Vec<u8>,
    /// How its server was last lost.
    pub loss: InDoubtCause,
    /// What it does now.
    pub op: Option<usize>,
    pub kind: OpKind,
    pub step: usize,
    /// Answers that are owed to it.
    pub owed: u32,
    /// What its block has failed with.
    pub failed: Option<String>,
    pub prepared: bool,
    /// Counts its operations and their steps.
    pub number: u64,
    /// Longest pause between two of them; none for one that a scenario moves.
    pub pause: Option<Micros>,
    /// When it was last told that a write is done.
    pub done_at: Micros,
}

impl App {
    /// The number of its operation's present step.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Longest pause between two operations; none for one that a scenario moves.
    #[must_use]
    pub fn pause(&self) -> Option<Micros> {
        self.pause
    }

    /// What it waits for, in words.
    #[must_use]
    pub fn waits_for(&self) -> String {
        format!(
            "in the queue since {:?}, settling {:?}, connection {:?}, sent and not taken {} bytes, {:?}",
            self.waits_since,
            self.settling,
            self.conn,
            self.input.len(),
            self.session
        )
    }
}

/// What is being found out.
#[derive(Clone, Debug)]
pub struct PendingResolution {
    pub ran_in: TransactionOrigin,
    pub xid: u64,
    pub end: Micros,
    /// The barrier is proven; now its status is asked for.
    pub proven: bool,
    pub failed: bool,
    pub said: Option<String>,
}

impl PendingResolution {
    pub fn new(ran_in: TransactionOrigin, xid: u64, now: Micros) -> PendingResolution {
        PendingResolution { ran_in, xid, end: now + HOLD_LIMIT, proven: false, failed: false, said: None }
    }
}
