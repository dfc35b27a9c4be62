//! The few SQL statements that the model server supports.

use std::collections::VecDeque;

use wire::back;
use wire::frame::{int16, int32};

use crate::base::network::HostIndex;
use crate::base::wal::WritePhase;
use crate::state::front::backend::{Backend, BlockState, SqlError};
use crate::state::front::conn::Conn;
use crate::world::World;

/// The result of a successful statement.
pub(super) enum Done {
    /// The statement completed with this command tag.
    Tag(&'static str),
    /// The statement commits the transaction.
    Commits,
}

/// Splits a query string into statements.
pub(super) fn split(text: &[u8]) -> VecDeque<String> {
    let text = String::from_utf8_lossy(text);
    text.split(';').map(str::trim).filter(|t| !t.is_empty()).map(String::from).collect()
}

/// The first parameter of a Bind message. `body` starts after the portal and statement names.
pub(super) fn argument(body: &[u8]) -> Option<String> {
    let (formats, mut rest) = int16(body)?;
    for _ in 0..formats {
        (_, rest) = int16(rest)?;
    }
    let (count, rest) = int16(rest)?;
    let (length, rest) = int32(rest).filter(|_| count > 0)?;
    rest.get(..usize::try_from(length).ok()?).map(|b| String::from_utf8_lossy(b).into_owned())
}

impl World {
    pub(super) fn run_text(
        &mut self,
        at: HostIndex,
        id: u64,
        b: &mut Backend,
        text: &str,
    ) -> Result<Done, SqlError> {
        let ends = text.starts_with("COMMIT") || text.starts_with("ROLLBACK");
        if b.block == BlockState::Failed && !ends {
            return Err(("25P02", "current transaction is aborted".into()));
        }
        match text.split_whitespace().next().unwrap_or_default() {
            "BEGIN" => {
                b.block = BlockState::Open;
                Ok(Done::Tag("BEGIN"))
            }
            "COMMIT" if b.block == BlockState::Failed => Ok(rolled_back(b)),
            "ROLLBACK" => Ok(rolled_back(b)),
            "COMMIT" => Ok(Done::Commits),
            "SET" => Ok(Done::Tag("SET")),
            "RESET" => Ok(Done::Tag("RESET")),
            "DISCARD" => Ok(Done::Tag("DISCARD SEQUENCES")),
            "INSERT" => {
                let number = text.split(['(', ')']).nth(1).and_then(|n| n.parse().ok());
                let op: usize = number.ok_or(("42601", format!("syntax error in {text}")))?;
                self.begin_write(at, id, b, Some(op)).map(|()| Done::Tag("INSERT 0 1"))
            }
            "SELECT" if text.contains("pg_logical_emit_message") => {
                self.begin_write(at, id, b, None)?;
                row(b, Some("0/1"));
                Ok(Done::Tag("SELECT 1"))
            }
            "SELECT" if text.contains("txid_status") => {
                let number = text.split(['(', ')']).nth(1).and_then(|n| n.parse().ok());
                let xid = number.ok_or(("42601", format!("syntax error in {text}")))?;
                let said = self.xact_status(at, xid)?;
                row(b, Some(said));
                Ok(Done::Tag("SELECT 1"))
            }
            "SELECT" | "WITH" => {
                row(b, Some("1"));
                Ok(Done::Tag("SELECT 1"))
            }
            _ => Err(("42601", format!("syntax error in {text}"))),
        }
    }

    /// Writes the first WAL record of a transaction, which assigns its ID.
    fn begin_write(
        &mut self,
        at: HostIndex,
        id: u64,
        b: &mut Backend,
        op: Option<usize>,
    ) -> Result<(), SqlError> {
        if !self.hosts[at].server.is_primary() {
            return Err(("25006", "cannot execute INSERT in a read-only transaction".into()));
        }
        if self.hosts[at].disk.full {
            // PostgreSQL panics when the WAL disk is full.
            self.kill_server(at);
            return Err(("53100", "no space left on device".into()));
        }
        let write = self.new_write();
        self.next_record += 1;
        let record = self.next_record;
        let s = &mut self.hosts[at].server;
        s.wal.append_step(record, Some(write), WritePhase::Begins);
        b.xid = Some((s.wal.next_xid() - 1, write));
        if let Some(op) = op.filter(|op| *op < self.front.ops.len()) {
            self.front.op_of.insert(write, op);
            self.front.ops[op].runs.push(write);
            self.note(Some(at), || format!("runs op {op} as w{write} (connection {id})"));
        }
        b.point = Some("front-insert");
        Ok(())
    }

    /// Implements `txid_status`.
    fn xact_status(&self, at: HostIndex, xid: u64) -> Result<&'static str, SqlError> {
        let wal = &self.hosts[at].server.wal;
        let open = |c: &Conn| c.at == at && !c.ended && c.backend.xid.is_some_and(|(x, _)| x == xid);
        let in_progress = self.front.conns.values().any(open);
        match wal.status(xid) {
            _ if in_progress => Ok("in progress"),
            Some(true) => Ok("committed"),
            Some(false) => Ok("aborted"),
            None => Err(("22023", format!("transaction ID {xid} is in the future"))),
        }
    }
}

fn rolled_back(b: &mut Backend) -> Done {
    b.block = BlockState::None;
    b.xid = None;
    Done::Tag("ROLLBACK")
}

fn row(b: &mut Backend, value: Option<&str>) {
    back::text_columns(&mut b.output, &["x"]);
    back::text_row(&mut b.output, [value.map(str::as_bytes)].into_iter());
}
