//! One client, its session, and a server that is lost while it works.

use route::session::{ClientStep, CommitOutcome, ConnectionLoss, LossAction, ServerStep};
use route::{Backend, SendPlans, Session, SessionOptions, StatementCache};
use wire::back::{self, Diagnostic};

use crate::pool::{new_backend, new_session};
use crate::server::{FakeServer, SharedDatabase};

const READY_BYTES: usize = 6;

/// One request, and the rows whose commit its reply reports.
pub struct ScriptStep {
    pub bytes: Vec<u8>,
    pub rows: Vec<u64>,
    /// The request belongs to a transaction block.
    pub block: bool,
}

/// When and how the first server fails.
#[derive(Clone, Copy, Debug)]
pub struct ServerCrash {
    /// The number of messages that the server processes before the crash.
    pub processed: usize,
    /// The server processes one more message without replying.
    pub silently: bool,
    /// The number of bytes of the server's output that reach the proxy.
    pub arrives: usize,
    pub loss: ConnectionLoss,
    /// The server sends a FATAL error.
    pub sends_fatal: bool,
    /// All requests are sent at once.
    pub pipelined: bool,
    /// The outcome of an in-doubt commit cannot be looked up.
    pub outcome_unknown: bool,
    /// Every commit's wait for the standbys is cut short.
    pub interrupts_sync_wait: bool,
    /// The server last reported being a standby, but has been promoted.
    pub promoted: bool,
}

impl ServerCrash {
    /// The server closes the connection before it processes any message.
    pub fn ended() -> ServerCrash {
        ServerCrash {
            processed: 0,
            silently: false,
            arrives: usize::MAX,
            loss: ConnectionLoss::Ended,
            sends_fatal: false,
            pipelined: false,
            outcome_unknown: false,
            interrupts_sync_wait: false,
            promoted: false,
        }
    }
}

pub struct World {
    session: Session,
    statement_cache: StatementCache,
    pub shared: SharedDatabase,
    backend: Option<Backend>,
    server: FakeServer,
    /// Bytes that the server has not processed yet.
    to_server: Vec<u8>,
    from_server: Vec<u8>,
    pub received: Vec<u8>,
    processed: usize,
    arrived: usize,
    pub crash: Option<ServerCrash>,
    interrupts_sync_wait: bool,
    /// The server has not reported its promotion yet.
    promoted: bool,
    waiting: Vec<u8>,
    pub is_disconnected: bool,
    asked: bool,
}

impl World {
    fn deliver(&mut self, out: &mut SendPlans, input: &[u8]) {
        out.to_client.slices(input).for_each(|bytes| self.received.extend_from_slice(bytes));
        out.to_server.slices(input).for_each(|bytes| self.to_server.extend_from_slice(bytes));
        out.clear();
    }

    fn front(&mut self) {
        loop {
            let mut out = SendPlans::default();
            let input = self.waiting.clone();
            let taken =
                self.session.front(&mut self.statement_cache, self.backend.as_mut(), &input, &mut out);
            self.waiting.drain(..taken.bytes);
            self.deliver(&mut out, &input);
            match taken.step {
                ClientStep::NeedsServer => {
                    assert!(self.backend.is_none());
                    let mut backend = new_backend();
                    if self.crash.is_some_and(|crash| crash.promoted) {
                        backend.report(b"in_hot_standby", b"on");
                        self.promoted = true;
                    }
                    self.session.attach(&mut backend, &mut out);
                    self.deliver(&mut out, &[]);
                    self.backend = Some(backend);
                }
                ClientStep::More | ClientStep::Whole(_) | ClientStep::Wait => return,
                ClientStep::End => panic!("ended"),
                ClientStep::NeedsPin => panic!("pins are allowed"),
            }
        }
    }

    /// Sends `bytes` from the client, and runs until there is no more progress.
    pub fn send_and_run(&mut self, bytes: &[u8]) {
        self.waiting.extend_from_slice(bytes);
        for _ in 0..500 {
            self.front();
            if !self.step_server() || self.is_disconnected {
                return;
            }
        }
    }

    /// Delivers one message to the server and returns its output to the session. False if no message is
    /// waiting.
    fn step_server(&mut self) -> bool {
        let crash = self.crash.filter(|crash| self.processed == crash.processed);
        if let Some(crash) = crash.filter(|d| !self.to_server.is_empty() || d.sends_fatal) {
            self.lose_server(crash);
            return true;
        }
        let bytes = std::mem::take(&mut self.to_server);
        let Some((n, _)) = first_of(&bytes) else { return false };
        self.to_server = bytes[n..].to_vec();
        self.server.interrupts_sync_wait = self.interrupts_sync_wait;
        self.server.take(&bytes[..n]);
        self.processed += 1;
        let mut sent = self.server.sent();
        if sent.len() >= READY_BYTES && sent[sent.len() - READY_BYTES] == back::READY && self.promoted {
            // PostgreSQL reports the promotion just before its next ReadyForQuery.
            self.promoted = false;
            let ready = sent.split_off(sent.len() - READY_BYTES);
            back::parameter_status(&mut sent, b"in_hot_standby", b"off");
            sent.extend(ready);
        }
        self.arrives(&sent);
        true
    }

    fn arrives(&mut self, sent: &[u8]) {
        let limit = self.crash.map_or(usize::MAX, |crash| crash.arrives.saturating_sub(self.arrived));
        let n = sent.len().min(limit);
        self.arrived += n;
        self.from_server.extend_from_slice(&sent[..n]);
        let input = std::mem::take(&mut self.from_server);
        let mut out = SendPlans::default();
        let Some(backend) = self.backend.as_mut() else { return };
        let (used, received) = self.session.back(backend, &input, &mut out);
        self.from_server = input[used..].to_vec();
        self.deliver(&mut out, &input);
        let lose_server =
            self.crash.is_some_and(|crash| crash.sends_fatal && self.processed == crash.processed);
        let expected = matches!(received, ServerStep::More | ServerStep::Whole(_))
            || lose_server && matches!(received, ServerStep::Fatal(_));
        assert!(expected, "{received:?} {:?}", self.session);
    }

    /// Sends `bytes` from the client, and loses the server before it replies.
    pub fn send_and_lose_server(&mut self, bytes: &[u8], loss: ConnectionLoss) {
        self.waiting.extend_from_slice(bytes);
        self.front();
        self.lose_server(ServerCrash { loss, ..ServerCrash::ended() });
    }

    /// The client sends `request`, and the server sends only `message` before it closes the connection.
    pub fn crashes_with(&mut self, request: &[u8], message: &[u8]) {
        self.waiting.extend_from_slice(request);
        self.front();
        self.arrives(message);
        self.lose_server(ServerCrash::ended());
    }

    fn lose_server(&mut self, crash: ServerCrash) {
        let mut fatal = Vec::new();
        Diagnostic::fatal("57P01", "terminating").put(&mut fatal);
        if crash.sends_fatal {
            // PostgreSQL sends the error in one write with the answers that it had buffered.
            self.server.flush();
            let sent = [self.server.sent(), fatal.clone()].concat();
            self.arrives(&sent);
        }
        self.crash = None;
        if crash.silently {
            let bytes = std::mem::take(&mut self.to_server);
            if let Some((n, _)) = first_of(&bytes) {
                self.server.take(&bytes[..n]);
                self.to_server = bytes[n..].to_vec();
            }
        }
        if crash.loss == ConnectionLoss::Silent && crash.silently {
            // An unreachable server may go on to process everything that it has received.
            let rest = std::mem::take(&mut self.to_server);
            self.server.take(&rest);
        }
        let fatal_body = crash.sends_fatal.then(|| &fatal[wire::frame::HEADER_BYTES..]);
        self.server = FakeServer::new(&self.shared);
        self.to_server.clear();
        self.from_server.clear();
        self.backend = None;
        let mut out = SendPlans::default();
        let mut outcome = self.session.lost(crash.loss, fatal_body, &mut out);
        self.deliver(&mut out, &[]);
        if let LossAction::ResolveCommit(xid) = outcome {
            self.asked = true;
            let fate = match self.shared.borrow().outcomes.get(&xid) {
                _ if crash.outcome_unknown => CommitOutcome::Unknown,
                Some(true) => CommitOutcome::Committed,
                Some(false) | None => CommitOutcome::NotCommitted,
            };
            outcome = self.session.commit_resolved(fate, &mut out);
            self.deliver(&mut out, &[]);
        }
        match outcome {
            LossAction::Continue => {}
            LossAction::Retry => {
                let again = self.session.take_retry();
                assert!(!again.is_empty());
                self.waiting = [again, std::mem::take(&mut self.waiting)].concat();
            }
            LossAction::ResolveCommit(_) => panic!("settled twice"),
            LossAction::Disconnect => self.is_disconnected = true,
        }
    }
}

fn first_of(bytes: &[u8]) -> Option<(usize, u8)> {
    let header = wire::frame::Header::read(bytes).expect("valid")?;
    let n = usize::try_from(header.bytes()).expect("small");
    (n <= bytes.len()).then_some((n, header.tag))
}

/// Runs a script in which the server dies.
pub fn run_script(steps: &[ScriptStep], options: SessionOptions, crash: ServerCrash) -> World {
    let shared = SharedDatabase::default();
    let mut world = World {
        session: new_session(options),
        statement_cache: StatementCache::new(0, 1),
        server: FakeServer::new(&shared),
        shared: shared.clone(),
        backend: None,
        to_server: Vec::new(),
        from_server: Vec::new(),
        received: Vec::new(),
        processed: 0,
        arrived: 0,
        crash: Some(crash),
        interrupts_sync_wait: crash.interrupts_sync_wait,
        promoted: false,
        waiting: Vec::new(),
        is_disconnected: false,
        asked: false,
    };
    world.session.track_functions(std::rc::Rc::default());
    for (i, step) in steps.iter().enumerate() {
        if crash.pipelined && i + 1 < steps.len() {
            world.waiting.extend_from_slice(&step.bytes);
            continue;
        }
        world.send_and_run(&step.bytes);
        if world.is_disconnected {
            break;
        }
    }
    if let Some(crash) = world.crash.filter(|crash| crash.arrives < usize::MAX && !world.is_disconnected) {
        // The server processed everything, but the rest of its output was lost.
        world.lose_server(crash);
        world.send_and_run(&[]);
    }
    world
}
