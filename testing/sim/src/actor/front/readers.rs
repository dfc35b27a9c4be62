//! Clients of the read port (`proxy::client::reader`). They change nothing, and have their own random numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Time;
use cluster::report::ServerState;
use route::readable::Staleness;
use route::reader::{Binding, Instance, Position, Positions, Preference, Reader, Request, Servers, Step};

use crate::base::clock::{Micros, ms};
use crate::base::network::HostIndex;
use crate::base::rng::Rng;
use crate::base::wal::Wal;
use crate::state::event::{FrontEvent, SimEvent};
use crate::state::front::readers::{PositionQuery, ReadClient, ReadStage, Readers};
use crate::state::history::ObservedEvent;
use crate::world::World;

const QUERY_LIMIT: Duration = Duration::from_secs(2);

/// A proxy's routing table.
struct Table {
    now: Time,
    term: u64,
    primary: Option<HostIndex>,
    has_lease: bool,
    candidates: Vec<HostIndex>,
    followers: Vec<HostIndex>,
    reachable: Vec<HostIndex>,
    /// Stands for the servers' loads.
    salt: u64,
}

impl Servers for Table {
    type Id = HostIndex;

    fn now(&self) -> Time {
        self.now
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn primary(&self) -> Option<&HostIndex> {
        self.primary.as_ref()
    }

    fn primary_lost_at(&self) -> Time {
        self.now
    }

    fn has_lease(&self) -> bool {
        self.has_lease
    }

    fn candidates(&self) -> &[HostIndex] {
        &self.candidates
    }

    fn is_eligible(&self, server: &HostIndex) -> bool {
        self.candidates.contains(server)
    }

    fn is_reachable(&self, server: &HostIndex) -> bool {
        self.reachable.contains(server)
    }

    fn follows(&self, server: &HostIndex) -> bool {
        self.followers.contains(server)
    }

    fn may_be_shared(&self) -> bool {
        false
    }

    fn rank(&self, server: &HostIndex) -> impl Ord {
        (*server as u64 + self.salt) % 5
    }
}

impl World {
    /// Gives each proxy two ordinary readers and, if it requests leases, two with fresh reads.
    pub(crate) fn start_readers(&mut self) {
        for proxy in 0..self.front.proxies.len() {
            let client = |n| ReadClient {
                is_fresh: n > 1 && self.front.proxies[proxy].strict,
                ..ReadClient::default()
            };
            let readers = Readers {
                rng: Rng::new(self.now ^ proxy as u64 ^ self.front.rng.clone().draw()),
                clients: (0..4).map(client).collect(),
                positions: Positions::default(),
                queries: BTreeMap::new(),
                staleness: Staleness::default(),
            };
            self.front.proxies[proxy].readers = Some(readers);
            self.read_in(proxy, 0);
        }
    }

    fn read_in(&mut self, proxy: usize, delay: Micros) {
        self.after(delay, SimEvent::Front(Box::new(FrontEvent::ReadTick(proxy))));
    }

    /// Advances some of the proxy's queries and readers by one stage.
    pub(super) fn read_tick(&mut self, proxy: usize) {
        let Some(mut readers) = self.front.proxies[proxy].readers.take() else { return };
        if self.proxy_is_awake(proxy) {
            let table = self.table(proxy, &mut readers);
            self.run_queries(proxy, &mut readers, table.now);
            for client in &mut readers.clients {
                if readers.rng.chance(600) {
                    self.advance_reader(proxy, client, &table, &mut readers.positions, &mut readers.rng);
                }
            }
        }
        let delay = if readers.rng.chance(600) {
            readers.rng.range(50, ms(3))
        } else {
            readers.rng.range(ms(3), ms(90))
        };
        self.front.proxies[proxy].readers = Some(readers);
        self.read_in(proxy, delay);
    }

    fn table(&self, proxy: usize, readers: &mut Readers) -> Table {
        let (merged, now) = (&self.front.proxies[proxy].merged, Duration::from_micros(self.now));
        readers.staleness.note(&merged.members, now);
        let hosts = |which: &dyn Fn(&route::routes::RouteMember) -> bool| -> Vec<HostIndex> {
            merged
                .members
                .iter()
                .filter(|m| which(m))
                .filter_map(|m| self.host_indexes.get(&m.name).copied())
                .collect()
        };
        let primary = merged.leader.as_ref().and_then(|leader| self.host_indexes.get(&leader.name).copied());
        let mut candidates = hosts(&|m| readers.staleness.is_readable(m, None, now));
        if candidates.is_empty() {
            candidates.extend(primary);
        }
        Table {
            now: Time(now),
            term: merged.term,
            primary,
            has_lease: self.leased(proxy).is_some_and(|term| term.0 == merged.term),
            candidates,
            followers: hosts(&|m| m.streaming),
            reachable: hosts(&|m| !m.unreachable),
            salt: readers.rng.below(5),
        }
    }

    fn run_queries(&self, proxy: usize, readers: &mut Readers, now: Time) {
        readers.positions.begin_flush();
        let wanted: Vec<HostIndex> = readers.positions.wanted().copied().collect();
        for (at, query) in std::mem::take(&mut readers.queries) {
            let next = match query {
                _ if readers.rng.chance(300) => query,
                PositionQuery::Sent(_) if self.link_works(proxy, at) => {
                    PositionQuery::Answered(self.position(at))
                }
                PositionQuery::Sent(since) if now.since(since) > QUERY_LIMIT => PositionQuery::Answered(None),
                PositionQuery::Sent(_) => query,
                PositionQuery::Answered(position) => {
                    readers.positions.end_query(&at, position, now);
                    continue;
                }
            };
            readers.queries.insert(at, next);
        }
        for at in wanted {
            if readers.positions.begin_query(&at) {
                readers.queries.insert(at, PositionQuery::Sent(now));
            }
        }
    }

    fn position(&self, at: HostIndex) -> Option<Position> {
        let server = &self.hosts[at].server;
        let instance = Instance(server.generation.into());
        match server.state {
            ServerState::Primary => {
                Some(Position::of_primary(instance, Wal::lsn(server.wal.flushed).0, server.wal.end().0))
            }
            ServerState::Standby | ServerState::Promoting => {
                Some(Position::of_standby(instance, Wal::lsn(server.replayed).0, server.wal.end().0))
            }
            ServerState::Empty | ServerState::Down | ServerState::Starting => None,
        }
    }

    fn advance_reader(
        &mut self,
        proxy: usize,
        client: &mut ReadClient,
        table: &Table,
        positions: &mut Positions<HostIndex>,
        rng: &mut Rng,
    ) {
        let lacks_lease = client.is_fresh && table.primary.is_some() && !table.has_lease;
        let step = match client.stage {
            ReadStage::Idle => {
                if client.is_fresh {
                    client.must_see = self.observed.acked.last().copied();
                }
                client.stage = ReadStage::Arrived;
                return;
            }
            ReadStage::Arrived | ReadStage::Primary if lacks_lease => return,
            ReadStage::Arrived => client.reader.begin(request(client.is_fresh, table, rng), table, positions),
            ReadStage::Searching => client.reader.resume(table, positions),
            ReadStage::Standby(at) => {
                let position =
                    self.position(at).filter(|_| self.link_works(proxy, at) && table.is_eligible(&at));
                let admit = |it: Position| client.reader.admit_standby(&at, it.instance, table, positions);
                client.stage = ReadStage::Arrived;
                if position.is_some_and(admit) {
                    self.answer_read(client, at);
                }
                return;
            }
            ReadStage::Primary => {
                let is_primary =
                    |at: &HostIndex| self.position(*at).is_some_and(|position| position.is_primary);
                if let Some(at) = table.primary.filter(|at| self.link_works(proxy, *at) && is_primary(at)) {
                    client.reader.admit_primary();
                    self.answer_read(client, at);
                }
                return;
            }
        };
        client.stage = match step {
            Step::Wait => ReadStage::Searching,
            Step::Use(at) => ReadStage::Standby(at),
            Step::Any => match table.candidates.iter().min_by_key(|at| table.rank(at)) {
                Some(at) if table.primary == Some(*at) => ReadStage::Primary,
                Some(at) => ReadStage::Standby(*at),
                None => ReadStage::Arrived,
            },
            Step::Primary(_) | Step::Late => ReadStage::Primary,
            Step::Stranded => {
                (client.reader, client.must_see) = (Reader::default(), None);
                ReadStage::Idle
            }
        };
    }

    fn answer_read(&mut self, client: &mut ReadClient, at: HostIndex) {
        if let Some(write) = client.must_see {
            self.check_invariants(&ObservedEvent::ReadAnswered { at, write, is_fresh: client.is_fresh });
        }
        if self.hosts[at].server.state != ServerState::Primary {
            self.mark(if client.is_fresh {
                "front: a standby gave a fresh read"
            } else {
                "front: a standby gave a read"
            });
        }
        let seen = self.observed.acked.iter().rev().take(200).find(|write| self.shows(at, **write));
        client.must_see = seen.copied().or(client.must_see);
        client.stage = ReadStage::Idle;
    }
}

fn request(is_fresh: bool, table: &Table, rng: &mut Rng) -> Request<HostIndex> {
    let moves = !is_fresh && !table.candidates.is_empty() && rng.chance(100);
    Request {
        is_fresh,
        read_after: None,
        binding: Binding::None,
        preference: if moves { Some(Preference::LessLoaded(*rng.of(&table.candidates))) } else { None },
        short_wait: Duration::from_millis(10),
        long_wait: Duration::from_secs(1),
    }
}
