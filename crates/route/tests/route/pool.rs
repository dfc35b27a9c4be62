//! A simulated pool that delivers bytes between clients and model servers in random order and pieces.

use std::sync::Arc;

use route::session::{ClientStep, ReadProgress, ServerStep};
use route::{Backend, PoolingMode, SendPlans, Session, SessionOptions, StatementCache};
use wire::frame::Header;
use wire::front;

use crate::server::{FakeServer, SharedDatabase};

/// The run ends after this many steps without progress. Only about one step in 24 advances a long message.
const IDLE_MAX: usize = 1_000;

/// A deterministic random number generator.
pub struct SeededRng(u64);

impl SeededRng {
    pub fn new(seed: u64) -> SeededRng {
        SeededRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from((self.0 >> 11) % n.max(1) as u64).expect("below n")
    }

    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
}

pub struct Client {
    pub session: Session,
    /// All the bytes that the client will send.
    pub script: Vec<u8>,
    pub sent: usize,
    /// Bytes from the client that the session has not consumed.
    pub waiting: Vec<u8>,
    pub received: Vec<u8>,
    pub server: Option<usize>,
    wants: bool,
    pub stops_at_boundaries: bool,
}

pub struct LinkedServer {
    pub backend: Backend,
    pub server: FakeServer,
    /// Bytes from the server that the session has not consumed.
    waiting: Vec<u8>,
    to_server: Vec<u8>,
    client: Option<usize>,
}

pub struct Pool {
    pub clients: Vec<Client>,
    pub servers: Vec<LinkedServer>,
    statement_cache: StatementCache,
    mode: PoolingMode,
    /// Clients do not pipeline, and replies arrive in one piece.
    pub is_lockstep: bool,
    /// Clients that pipeline send a few bytes at a time, so replies arrive in the middle of their messages.
    pub has_slow_clients: bool,
}

pub fn new_session(options: SessionOptions) -> Session {
    Session::new(options, Arc::default(), Arc::new(FakeServer::login_parameters()))
}

pub fn new_backend() -> Backend {
    Backend::new(1, FakeServer::login_parameters(), 2)
}

impl Pool {
    pub fn new(
        options: SessionOptions,
        scripts: Vec<Vec<u8>>,
        servers: usize,
        database: &SharedDatabase,
    ) -> Pool {
        let client = |script| Client {
            session: new_session(options),
            script,
            sent: 0,
            waiting: Vec::new(),
            received: Vec::new(),
            server: None,
            wants: false,
            stops_at_boundaries: false,
        };
        let linked = || LinkedServer {
            backend: new_backend(),
            server: FakeServer::new(database),
            waiting: Vec::new(),
            to_server: Vec::new(),
            client: None,
        };
        Pool {
            clients: scripts.into_iter().map(client).collect(),
            servers: (0..servers).map(|_| linked()).collect(),
            statement_cache: StatementCache::new(0, 1),
            mode: options.mode,
            is_lockstep: false,
            has_slow_clients: false,
        }
    }

    /// Runs all scripts to their end. The error describes a client that stalled or was disconnected.
    pub fn run(&mut self, rng: &mut SeededRng) -> Result<(), String> {
        let mut idle = 0;
        while idle < IDLE_MAX {
            let moved = match rng.below(4) {
                0 => self.client_sends(rng),
                1 => self.front(rng)?,
                2 => self.server_works(rng),
                _ => self.back(rng)?,
            };
            idle = if moved { 0 } else { idle + 1 };
        }
        let left = |c: &Client| c.sent < c.script.len() || !c.waiting.is_empty() || !c.session.is_between();
        match self.clients.iter().position(left) {
            None => Ok(()),
            Some(i) => Err(format!("client {i} is stalled: {:?}", self.clients[i].session)),
        }
    }

    fn client_sends(&mut self, rng: &mut SeededRng) -> bool {
        let i = rng.below(self.clients.len());
        let c = &mut self.clients[i];
        let left = &c.script[c.sent..];
        let n = match self.is_lockstep {
            true if !c.waiting.is_empty() => 0,
            true => first_request(left, c.session.is_busy()),
            false if self.has_slow_clients => left.len().min(rng.below(3) + 1),
            false if rng.one_in(2) => left.len(),
            false => left.len().min(rng.below(60) + 1),
        };
        c.waiting.extend_from_slice(&c.script[c.sent..c.sent + n]);
        c.sent += n;
        n > 0
    }

    fn link(&mut self, i: usize, out: &mut SendPlans) -> bool {
        let c = &mut self.clients[i];
        c.wants = c.server.is_none();
        let Some(s) = self.servers.iter().position(|s| s.client.is_none() && s.backend.clean) else {
            return false;
        };
        c.wants = false;
        c.server = Some(s);
        self.servers[s].client = Some(i);
        c.session.attach(&mut self.servers[s].backend, out);
        self.deliver(i, &[], out);
        true
    }

    fn deliver(&mut self, i: usize, input: &[u8], out: &mut SendPlans) {
        let c = &mut self.clients[i];
        out.to_client.slices(input).for_each(|bytes| c.received.extend_from_slice(bytes));
        let server = c.server;
        for bytes in out.to_server.slices(input) {
            let s = server.expect("bytes for a server that is there");
            self.servers[s].to_server.extend_from_slice(bytes);
        }
        out.clear();
    }

    fn front(&mut self, rng: &mut SeededRng) -> Result<bool, String> {
        let i = rng.below(self.clients.len());
        let mut out = SendPlans::default();
        if self.clients[i].wants && !self.link(i, &mut out) {
            return Ok(false);
        }
        let c = &mut self.clients[i];
        let input = c.waiting.clone();
        let asks = c.server.is_none() && c.session.asks_for_server(&input);
        let backend = c.server.map(|s| &mut self.servers[s].backend);
        c.session.limit_pipeline(u32::from(c.stops_at_boundaries));
        let taken = c.session.front(&mut self.statement_cache, backend, &input, &mut out);
        let links =
            taken == ReadProgress { bytes: 0, step: ClientStep::NeedsServer } && out.to_client.is_empty();
        assert!(links || !asks, "it would get a server without need: {taken:?}");
        c.waiting.drain(..taken.bytes);
        let moved = taken.bytes > 0 || !out.to_client.is_empty();
        self.deliver(i, &input, &mut out);
        match taken.step {
            ClientStep::NeedsServer => return Ok(self.link(i, &mut out) || moved),
            ClientStep::End => return Err(format!("client {i} was ended")),
            ClientStep::NeedsPin => panic!("pins are allowed"),
            ClientStep::More | ClientStep::Wait | ClientStep::Whole(_) => {}
        }
        self.release(i);
        Ok(moved)
    }

    fn server_works(&mut self, rng: &mut SeededRng) -> bool {
        let i = rng.below(self.servers.len());
        let s = &mut self.servers[i];
        let all = self.is_lockstep || rng.one_in(2);
        let n = if all { s.to_server.len() } else { rng.below(40) + 1 }.min(s.to_server.len());
        let bytes: Vec<u8> = s.to_server.drain(..n).collect();
        s.server.take(&bytes);
        let said = s.server.sent();
        s.waiting.extend_from_slice(&said);
        n > 0
    }

    fn back(&mut self, rng: &mut SeededRng) -> Result<bool, String> {
        let i = rng.below(self.servers.len());
        let s = &mut self.servers[i];
        let all = self.is_lockstep || rng.one_in(2);
        let n = if all { s.waiting.len() } else { rng.below(40) + 1 }.min(s.waiting.len());
        let Some(client) = s.client else { return Ok(false) };
        let input = s.waiting[..n].to_vec();
        let mut out = SendPlans::default();
        let (used, received) = self.clients[client].session.back(&mut s.backend, &input, &mut out);
        s.waiting.drain(..used);
        self.deliver(client, &input, &mut out);
        match received {
            ServerStep::More | ServerStep::Whole(_) => {}
            ServerStep::Fatal(_) | ServerStep::Broken | ServerStep::Unfit | ServerStep::End => {
                return Err(format!("client {client}: {received:?}, {:?}", self.clients[client].session));
            }
        }
        self.release(client);
        Ok(used > 0)
    }

    fn release(&mut self, i: usize) {
        let c = &mut self.clients[i];
        let Some(s) = c.server.filter(|_| c.session.is_free() && self.mode != PoolingMode::Session) else {
            return;
        };
        let linked = &mut self.servers[s];
        assert!(linked.waiting.is_empty(), "it was given back with answers under way");
        // The server ignores COPY messages that follow a failed COPY.
        let nothing = |(tag, _): &(char, Vec<u8>)| matches!(tag, 'd' | 'c' | 'f' | 'H');
        let left = crate::messages::messages(&linked.to_server);
        assert!(left.iter().all(nothing), "it was given back with requests under way: {left:?}");
        assert!(linked.backend.clean, "it was given back unclean");
        assert!(linked.server.temps.is_empty(), "it was given back with {:?}", linked.server.temps);
        linked.client = None;
        c.server = None;
    }
}

/// The length of the next request. While the session is `busy`, only COPY messages and Sync count.
fn first_request(script: &[u8], busy: bool) -> usize {
    let mut n = 0;
    while let Ok(Some(header)) = Header::read(&script[n..]) {
        let send_and_run =
            matches!(header.tag, front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL | front::SYNC);
        if busy && !send_and_run {
            return n;
        }
        n += usize::try_from(header.bytes()).expect("small");
        if matches!(header.tag, front::QUERY | front::SYNC) {
            return n;
        }
    }
    n
}

/// The replies of a dedicated server to `script`.
pub fn direct_replies(script: &[u8], database: &SharedDatabase) -> Vec<u8> {
    let mut server = FakeServer::new(database);
    server.take(script);
    server.output
}
