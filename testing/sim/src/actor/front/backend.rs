//! A model backend that speaks the PostgreSQL protocol and writes its transactions to the model WAL.
//!
//! It handles one message at a time and flushes its output at `ReadyForQuery`. It reads nothing while a
//! commit waits for the disk or the standbys.

use wire::back::Diagnostic;
use wire::frame::cstr;
use wire::front::{BindNames, Object, Parse};
use wire::{back, front};

use super::sql::{Done, argument, split};
use crate::base::clock::ms;
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::{CommitWaiter, Process};
use crate::base::wal::WritePhase;
use crate::state::client::WriteOutcome;
use crate::state::event::{FrontEvent, SimEvent};
use crate::state::front::backend::{Backend, BlockState, CommitContinuation, SqlError};
use crate::state::front::conn::DownstreamPacket;
use crate::state::front::proxy::Borrower;
use crate::world::World;
use crate::world::point::InjectionPoint;

impl World {
    /// Handles buffered messages until none is left or a commit has to wait.
    pub(super) fn work(&mut self, id: u64) {
        loop {
            let Some(conn) = self.front.conns.get(&id).filter(|c| !c.ended) else { return };
            let at = conn.at;
            let host = &self.hosts[at];
            if conn.backend.waits() {
                return;
            }
            if host.paused || !host.server.works(Process::Backend) {
                return self.after(ms(50), SimEvent::Front(Box::new(FrontEvent::Work(id))));
            }
            let Some(conn) = self.front.conns.get_mut(&id) else { return };
            let mut backend = std::mem::take(&mut conn.backend);
            let taken = backend.message();
            let over = taken.is_none();
            if let Some((tag, body)) = taken {
                self.on_message(id, at, &mut backend, tag, &body);
            }
            let over_now = over && backend.hung_up;
            let Some(conn) = self.front.conns.get_mut(&id) else { return };
            let point = backend.point.take();
            conn.backend = backend;
            if let Some(what) = point {
                self.reach(InjectionPoint { what, step: 0 }, at);
            }
            if over_now {
                self.end_backend(id, false);
            }
            if over {
                return;
            }
        }
    }

    fn on_message(&mut self, id: u64, at: HostIndex, b: &mut Backend, tag: u8, body: &[u8]) {
        if b.skips && tag != front::SYNC {
            return;
        }
        b.cancelled = false;
        let done = match tag {
            front::QUERY => {
                b.statements.remove(b"".as_slice());
                b.rest = split(cstr(body).map_or(b"", |(text, _)| text));
                return self.continue_query(id, at, b);
            }
            front::FUNCTION_CALL => return self.call(id, b),
            front::SYNC => {
                b.skips = false;
                if b.block == BlockState::Implicit && self.commit_block(id, at, b) {
                    b.commits = CommitContinuation::Sync;
                    return;
                }
                return self.send_ready(id, b);
            }
            front::PARSE => parse(b, body),
            front::BIND => bind(b, body),
            front::DESCRIBE => describe(b, body),
            front::EXECUTE => self.execute_portal(id, at, b, body),
            front::CLOSE => {
                if let Some(Object::Statement(name)) = Object::read(body) {
                    b.statements.remove(name);
                }
                back::bare(&mut b.output, back::CLOSE_COMPLETE);
                Ok(())
            }
            front::TERMINATE => {
                b.hung_up = true;
                Ok(())
            }
            _ => Ok(()),
        };
        if let Err(why) = done {
            b.fails(&why);
            b.skips = true;
        }
    }

    fn send_ready(&mut self, id: u64, b: &mut Backend) {
        let state = b.state();
        back::ready(&mut b.output, state);
        let said = std::mem::take(&mut b.output);
        self.send_down(id, DownstreamPacket::Bytes(said));
    }

    /// Runs the remaining statements of a simple query.
    fn continue_query(&mut self, id: u64, at: HostIndex, b: &mut Backend) {
        while let Some(text) = b.rest.pop_front() {
            b.starts();
            let last = b.rest.is_empty();
            let done = match self.run_text(at, id, b, &text) {
                Err(why) => {
                    b.fails(&why);
                    break;
                }
                Ok(done) => done,
            };
            let (tag, commits) = match done {
                Done::Tag(tag) => (tag, last && b.block == BlockState::Implicit),
                Done::Commits => ("COMMIT", true),
            };
            if commits && self.commit_block(id, at, b) {
                (b.tag, b.commits) = (tag, CommitContinuation::Query);
                return;
            }
            back::command_complete(&mut b.output, tag.as_bytes());
        }
        self.send_ready(id, b);
    }

    fn call(&mut self, id: u64, b: &mut Backend) {
        if b.block == BlockState::Failed {
            b.fails(&("25P02", "current transaction is aborted".into()));
        } else {
            let text = b.xid.map(|(xid, _)| xid.to_string());
            wire::put::message(&mut b.output, back::FUNCTION_RESULT, |to| match &text {
                Some(text) => {
                    to.extend(i32::try_from(text.len()).unwrap_or(0).to_be_bytes());
                    to.extend_from_slice(text.as_bytes());
                }
                None => to.extend((-1_i32).to_be_bytes()),
            });
        }
        self.send_ready(id, b);
    }

    fn execute_portal(
        &mut self,
        id: u64,
        at: HostIndex,
        b: &mut Backend,
        body: &[u8],
    ) -> Result<(), SqlError> {
        let (name, _) = front::execute_of(body).unwrap_or_default();
        b.starts();
        let Some(text) = b.portals.get(name).cloned() else {
            return Err(("34000", "portal does not exist".into()));
        };
        match self.run_text(at, id, b, &text)? {
            Done::Tag(tag) => back::command_complete(&mut b.output, tag.as_bytes()),
            Done::Commits if self.commit_block(id, at, b) => {
                (b.tag, b.commits) = ("COMMIT", CommitContinuation::Batch)
            }
            Done::Commits => back::command_complete(&mut b.output, b"COMMIT"),
        }
        Ok(())
    }

    /// Commits the transaction. Returns whether it wrote WAL and therefore has to wait.
    fn commit_block(&mut self, id: u64, at: HostIndex, b: &mut Backend) -> bool {
        b.block = BlockState::None;
        b.portals.clear();
        let Some((xid, write)) = b.xid else { return false };
        self.next_record += 1;
        let record = self.next_record;
        let s = &mut self.hosts[at].server;
        s.wal.append_step(record, Some(write), WritePhase::Commits);
        let count = s.wal.records.len();
        s.flushing.push_back(CommitWaiter { count, write, client: usize::MAX, conn: Some(id) });
        let ran_in = self.hosts[at].ghost.leads;
        self.writes[write as usize].place(at, ran_in, (count, record), xid);
        self.sync(at);
        self.check_commit(at, write);
        b.point = Some("front-commit");
        true
    }

    /// Resumes a backend whose commit was acknowledged, or whose wait for standbys was canceled.
    pub(crate) fn resume_after_commit(&mut self, id: u64, write: u32, cut_short: bool) {
        let Some(conn) = self.front.conns.get_mut(&id).filter(|c| !c.ended) else { return };
        let (at, user) = (conn.at, conn.user);
        let mut b = std::mem::take(&mut conn.backend);
        b.xid = None;
        if cut_short {
            self.mark("front: a commit's wait was cut short");
            if let Some(Borrower::App(app)) = user
                && let Some(op) = self.front.apps[app].op
            {
                self.front.ops[op].canceled_waits += 1;
            }
        }
        if cut_short && !self.has_mutation(Env::NoticeLost) {
            wire::put::message(&mut b.output, back::NOTICE, |to| {
                for (key, text) in
                    [(b'S', "WARNING"), (b'V', "WARNING"), (b'C', "01000"), (b'R', "SyncRepWaitForLSN")]
                {
                    to.push(key);
                    wire::put::cstr(to, text.as_bytes());
                }
                to.push(0);
            });
        } else {
            self.writes[write as usize].outcome = WriteOutcome::Acked;
        }
        match std::mem::take(&mut b.commits) {
            CommitContinuation::No => {}
            CommitContinuation::Sync => self.send_ready(id, &mut b),
            CommitContinuation::Batch => back::command_complete(&mut b.output, b.tag.as_bytes()),
            CommitContinuation::Query => {
                back::command_complete(&mut b.output, b.tag.as_bytes());
                self.continue_query(id, at, &mut b);
            }
        }
        b.point = Some("front-answer");
        if let Some(conn) = self.front.conns.get_mut(&id) {
            conn.backend = b;
        }
        self.after(0, SimEvent::Front(Box::new(FrontEvent::Work(id))));
    }

    /// Handles a cancel request. It can interrupt only a commit, since other statements take no time.
    pub(super) fn cancel_backend(&mut self, id: u64) {
        let delay = self.front_delay();
        self.after(delay, SimEvent::Front(Box::new(FrontEvent::CancelDone(id))));
        self.cut_wait(id);
    }

    /// Cancels a backend's wait for standbys. If its commit is still being flushed locally, the cancellation
    /// takes effect after the flush.
    pub(super) fn cut_wait(&mut self, id: u64) {
        let Some(conn) = self.front.conns.get_mut(&id).filter(|c| !c.ended && c.backend.waits()) else {
            return;
        };
        let at = conn.at;
        conn.backend.cancelled = true;
        self.cut_cancelled(at);
    }

    /// Releases the waiting commits that have a pending cancellation.
    pub(crate) fn cut_cancelled(&mut self, at: HostIndex) {
        let cancelled = |w: &CommitWaiter| {
            let conn = w.conn.and_then(|id| self.front.conns.get(&id));
            conn.is_some_and(|c| c.backend.cancelled)
        };
        let cut: Vec<CommitWaiter> =
            self.hosts[at].server.waiting.iter().filter(|w| cancelled(w)).copied().collect();
        for waiter in cut {
            self.hosts[at].server.waiting.retain(|w| w.conn != waiter.conn);
            if let Some(id) = waiter.conn {
                self.resume_after_commit(id, waiter.write, true);
            }
        }
    }

    /// Cancels the commit wait of every proxied backend, like `pg_cancel_backend`.
    pub(crate) fn cancel_waits(&mut self, at: HostIndex) {
        let ids: Vec<u64> = self.front.conns.iter().filter(|(_, c)| c.at == at).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.cut_wait(id));
    }

    /// Ends all proxied backends of a server. If `told` is true, those that are not committing first send a
    /// `FATAL` message.
    pub(crate) fn end_backends(&mut self, at: HostIndex, told: bool) {
        let ids: Vec<u64> = self.front.conns.iter().filter(|(_, c)| c.at == at).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.end_backend(id, told));
    }

    /// Ends one backend and its transaction.
    pub(super) fn end_backend(&mut self, id: u64, told: bool) {
        let Some(conn) = self.front.conns.get_mut(&id).filter(|c| !c.ended) else { return };
        conn.ended = true;
        let at = conn.at;
        let mut b = std::mem::take(&mut conn.backend);
        if let Some((_, write)) = b.xid.take()
            && self.writes[write as usize].outcome == WriteOutcome::Open
        {
            self.writes[write as usize].outcome = WriteOutcome::Ambiguous;
        }
        if !self.hosts[at].up || !conn.open {
            return self.forget_conn(id);
        }
        if told && !b.waits() {
            Diagnostic::fatal("57P01", "terminating connection due to administrator command")
                .put(&mut b.output);
            let said = std::mem::take(&mut b.output);
            self.send_down(id, DownstreamPacket::Bytes(said));
        }
        let end = if b.input.is_empty() { DownstreamPacket::Fin } else { DownstreamPacket::Reset };
        self.send_down(id, end);
        self.forget_conn(id);
    }
}

fn parse(b: &mut Backend, body: &[u8]) -> Result<(), SqlError> {
    let Some(parse) = Parse::read(body) else { return Err(("08P01", "no Parse".into())) };
    b.starts();
    if b.block == BlockState::Failed {
        return Err(("25P02", "current transaction is aborted".into()));
    }
    if !parse.name.is_empty() && b.statements.contains_key(parse.name) {
        return Err(("42P05", "prepared statement already exists".into()));
    }
    b.statements.insert(parse.name.to_vec(), String::from_utf8_lossy(parse.text).into_owned());
    back::bare(&mut b.output, back::PARSE_COMPLETE);
    Ok(())
}

fn bind(b: &mut Backend, body: &[u8]) -> Result<(), SqlError> {
    let Some(names) = BindNames::read(body) else { return Err(("08P01", "no Bind".into())) };
    b.starts();
    let Some(text) = b.statements.get(names.statement) else {
        return Err(("26000", "prepared statement does not exist".into()));
    };
    if b.block == BlockState::Failed {
        return Err(("25P02", "current transaction is aborted".into()));
    }
    let text =
        argument(&body[names.bytes..]).map_or_else(|| text.clone(), |value| text.replace("$1", &value));
    b.portals.insert(names.portal.to_vec(), text);
    back::bare(&mut b.output, back::BIND_COMPLETE);
    Ok(())
}

fn describe(b: &mut Backend, body: &[u8]) -> Result<(), SqlError> {
    if let Some(Object::Statement(_)) = Object::read(body) {
        wire::put::message(&mut b.output, back::PARAMETER_DESCRIPTION, |to| to.extend([0, 0]));
    }
    back::bare(&mut b.output, back::NO_DATA);
    Ok(())
}
