//! An application with one proxy session. It runs one operation at a time and records each result.

use std::sync::Arc;

use cluster::Durability;
use route::Session;
use wire::back::{Diagnostic, TransactionStatus};
use wire::frame::{HEADER_BYTES, Header};
use wire::{back, front};

use crate::base::clock::{Micros, ms};
use crate::state::event::{FrontEvent, SimEvent};
use crate::state::front::app::App;
use crate::state::front::op::{InDoubtCause, Op, OpKind, OpResult};
use crate::state::front::proxy::Borrower;
use crate::world::World;

impl World {
    /// Starts `count` applications, spread over the proxies, that wait up to `pause` between operations.
    pub(crate) fn start_apps(&mut self, count: usize, pause: Micros) {
        self.load = true;
        for i in 0..count {
            let app = self.add_app(i % self.front.proxies.len(), Some(pause));
            let first = self.front_span(0, pause);
            self.after(first, SimEvent::Front(Box::new(FrontEvent::App(app, 0))));
        }
    }

    pub(crate) fn add_app(&mut self, proxy: usize, pause: Option<Micros>) -> usize {
        let app = self.new_app(proxy, pause);
        self.front.apps.push(app);
        self.front.apps.len() - 1
    }

    fn new_app(&self, proxy: usize, pause: Option<Micros>) -> App {
        let reported = [("in_hot_standby", "off"), ("server_version", "18")];
        let reported = Arc::new(reported.map(|(n, v)| (n.to_string(), v.to_string())).into());
        let mut session = Session::new(self.front.proxies[proxy].rules, Arc::default(), reported);
        session.track_functions(std::rc::Rc::default());
        App {
            proxy,
            session,
            input: Vec::new(),
            conn: None,
            fresh: false,
            waits_since: None,
            resolving: None,
            closed: false,
            heard: Vec::new(),
            loss: InDoubtCause::default(),
            op: None,
            kind: OpKind::Read,
            step: 0,
            owed: 0,
            failed: None,
            prepared: false,
            number: 0,
            pause,
            done_at: 0,
        }
    }

    /// Sends the next statement of the current operation, or starts a new operation.
    pub(super) fn continue_app(&mut self, app: usize, number: u64) {
        let a = &self.front.apps[app];
        if a.number != number || a.closed || a.owed > 0 {
            return;
        }
        if a.op.is_some() {
            return self.app_sends(app);
        }
        if !self.load {
            return;
        }
        let kind = match self.front.rng.below(20) {
            0..6 => OpKind::Single,
            6..10 => OpKind::Prepared,
            10..15 => OpKind::Block,
            15 => OpKind::Pipeline,
            16 | 17 => OpKind::Rollback,
            _ => OpKind::Read,
        };
        self.app_begins(app, kind);
    }

    /// Starts an operation and returns its index.
    pub(crate) fn app_begins(&mut self, app: usize, kind: OpKind) -> usize {
        self.counts.operations += 1;
        let op = self.front.ops.len();
        let settings = &self.truth.settings;
        let asynchronous = settings.durability == Durability::Async;
        self.front.ops.push(Op::new(app, kind, self.now, asynchronous));
        let a = &mut self.front.apps[app];
        (a.op, a.kind, a.step, a.failed) = (Some(op), kind, 0, None);
        a.loss = InDoubtCause::default();
        if self.front_chance(60) {
            let when = self.front.rng.below(ms(60));
            let number = self.front.apps[app].number + 1;
            self.after(when, SimEvent::Front(Box::new(FrontEvent::Cancels(app, number))));
        }
        self.app_sends(app);
        op
    }

    fn app_sends(&mut self, app: usize) {
        let a = &mut self.front.apps[app];
        let Some(op) = a.op else { return };
        a.number += 1;
        let to = &mut a.input;
        let insert = format!("INSERT INTO t VALUES ({op})");
        match (a.kind, a.step) {
            _ if a.failed.is_some() => front::query(to, b"ROLLBACK"),
            (OpKind::Single, _) => front::query(to, insert.as_bytes()),
            (OpKind::Prepared, _) => prepared(to, op, !a.prepared),
            (OpKind::Read, _) => front::query(to, b"SELECT 1"),
            (OpKind::Block | OpKind::Rollback, 0) => front::query(to, b"BEGIN"),
            (OpKind::Block | OpKind::Rollback, 1) => front::query(to, insert.as_bytes()),
            (OpKind::Block, _) => front::query(to, b"COMMIT"),
            (OpKind::Rollback, _) => front::query(to, b"ROLLBACK"),
            (OpKind::Pipeline, _) => pipeline(to, &["BEGIN", &insert, "COMMIT"]),
        }
        a.owed = 1;
        self.app_turn(app);
    }

    /// Handles every complete response that the application has received.
    pub(super) fn app_reads(&mut self, app: usize) {
        if self.front.apps[app].closed && self.front.apps[app].op.is_some() {
            return self.finish_operation(app, OpResult::Closed);
        }
        while let Some(answer) = take_answer(&mut self.front.apps[app].heard) {
            let a = &mut self.front.apps[app];
            a.prepared |= answer.parsed && a.kind == OpKind::Prepared;
            a.owed = a.owed.saturating_sub(1);
            if a.failed.is_none() {
                a.failed.clone_from(&answer.code);
            }
            self.handle_app_response(app, &answer);
        }
    }

    fn handle_app_response(&mut self, app: usize, answer: &AppResponse) {
        let a = &mut self.front.apps[app];
        let last = match a.kind {
            OpKind::Single | OpKind::Prepared | OpKind::Pipeline | OpKind::Read => true,
            OpKind::Block | OpKind::Rollback => a.step >= 2,
        };
        a.step += 1;
        let open = answer.state != TransactionStatus::Idle;
        match a.failed.clone() {
            // After an error the application rolls back, and treats the operation as failed.
            Some(_) if open => self.schedule_app_step(app),
            Some(code) => self.finish_operation(app, OpResult::Failed(code)),
            None if !last => self.schedule_app_step(app),
            None if answer.rolled_back => self.finish_operation(app, OpResult::Failed("ROLLBACK".into())),
            None => self.finish_operation(app, OpResult::Done),
        }
    }

    fn schedule_app_step(&mut self, app: usize) {
        let number = self.front.apps[app].number;
        let pause = if self.front_chance(100) { ms(150) } else { ms(4) };
        let pause = self.front_span(200, pause);
        self.after(pause, SimEvent::Front(Box::new(FrontEvent::App(app, number))));
    }

    fn finish_operation(&mut self, app: usize, told: OpResult) {
        let Some(op) = self.front.apps[app].op.take() else { return };
        self.front.apps[app].owed = 0;
        self.note(None, || format!("app {app} is told of op {op}: {told:?}"));
        self.check_result(op, told);
        let Some(pause) = self.front.apps[app].pause else { return };
        let pause = ms(1) + self.front.rng.below(pause);
        let number = self.front.apps[app].number;
        self.after(pause, SimEvent::Front(Box::new(FrontEvent::App(app, number))));
    }

    /// Ends all sessions of a proxy, because commits may have been discarded (`Reactor::follow`).
    pub(super) fn disconnect_apps(&mut self, proxy: usize) {
        self.mark("front: clients were disconnected after a loss");
        self.front.proxies[proxy].queue.clear();
        let mut borrowed = Vec::new();
        for (id, conn) in &mut self.front.conns {
            if conn.proxy == proxy && conn.user.take().is_some() {
                borrowed.push(*id);
            }
        }
        for id in borrowed {
            self.close_conn(id);
        }
        for app in 0..self.front.apps.len() {
            if self.front.apps[app].proxy == proxy {
                self.reconnect_app(app);
            }
        }
    }

    /// Gives an application a new session.
    pub(super) fn reconnect_app(&mut self, app: usize) {
        self.finish_operation(app, OpResult::Lost);
        let (proxy, pause, done_at) = {
            let a = &self.front.apps[app];
            (a.proxy, a.pause, a.done_at)
        };
        let number = self.front.apps[app].number;
        let mut fresh = self.new_app(proxy, pause);
        (fresh.number, fresh.done_at) = (number, done_at);
        self.front.apps[app] = fresh;
    }

    /// Cancels the application's pending request (`Client::cancel`).
    pub(crate) fn app_cancels(&mut self, app: usize, number: u64) {
        let a = &mut self.front.apps[app];
        if a.number != number || a.owed == 0 || a.closed {
            return;
        }
        let proxy = a.proxy;
        if a.waits_since.take().is_some() {
            a.session.refuse(Diagnostic::error("57014", "canceling statement due to user request"));
            self.leave_queue(proxy, Borrower::App(app));
            return self.app_turn(app);
        }
        let Some(id) = a.conn.filter(|_| a.session.may_cancel()) else { return };
        a.session.cancelled();
        self.mark("front: a cancel was passed on");
        if let Some(conn) = self.front.conns.get_mut(&id) {
            conn.cancels += 1;
            let delay = 2 * self.front_delay();
            self.after(delay, SimEvent::Front(Box::new(FrontEvent::Cancel(id))));
        }
    }

    /// Resumes the session after the connection that carried its cancel request has closed.
    pub(super) fn cancel_done(&mut self, id: u64) {
        let Some(conn) = self.front.conns.get_mut(&id) else { return };
        conn.cancels = conn.cancels.saturating_sub(1);
        let user = conn.user;
        self.forget_conn(id);
        if let Some(Borrower::App(app)) = user {
            self.app_turn(app);
        }
    }
}

/// Writes an extended-protocol batch that inserts with a prepared statement.
fn prepared(to: &mut Vec<u8>, op: usize, parse: bool) {
    if parse {
        front::parse(to, b"w", b"INSERT INTO t VALUES ($1)\0\0\0");
    }
    let value = op.to_string();
    let tail_bytes = 2 + 2 + 4 + value.len() as u64 + 2;
    front::bind_head(to, b"", b"w", tail_bytes);
    to.extend([0, 0, 0, 1]);
    to.extend(u32::try_from(value.len()).unwrap_or(0).to_be_bytes());
    to.extend_from_slice(value.as_bytes());
    to.extend([0, 0]);
    wire::put::message(to, front::EXECUTE, |to| to.extend([0; 5]));
    front::sync(to);
}

/// Writes the statements as one pipeline with a single Sync.
fn pipeline(to: &mut Vec<u8>, texts: &[&str]) {
    for text in texts {
        front::parse(to, b"", format!("{text}\0\0\0").as_bytes());
        front::bind_head(to, b"", b"", 6);
        to.extend([0; 6]);
        wire::put::message(to, front::EXECUTE, |to| to.extend([0; 5]));
    }
    front::sync(to);
}

/// A summary of the messages up to one `ReadyForQuery`.
struct AppResponse {
    code: Option<String>,
    rolled_back: bool,
    parsed: bool,
    state: TransactionStatus,
}

fn take_answer(heard: &mut Vec<u8>) -> Option<AppResponse> {
    let mut answer =
        AppResponse { code: None, rolled_back: false, parsed: false, state: TransactionStatus::Idle };
    let mut at = 0;
    loop {
        let header = Header::read(&heard[at..]).ok().flatten()?;
        let body = header.body(&heard[at..])?;
        match header.tag {
            back::ERROR => {
                let code = back::field(body, b'C').unwrap_or_default();
                answer.code = Some(String::from_utf8_lossy(code).into_owned());
            }
            back::PARSE_COMPLETE => answer.parsed = true,
            back::COMMAND_COMPLETE => answer.rolled_back = body.starts_with(b"ROLLBACK"),
            back::READY => answer.state = TransactionStatus::read(body).unwrap_or_default(),
            _ => {}
        }
        at += HEADER_BYTES + body.len();
        if header.tag == back::READY {
            heard.drain(..at);
            return Some(answer);
        }
    }
}
