//! Applications that reach the servers through proxies.
//!
//! ```text
//!   app ──bytes──▶ proxy: route::Session, queue, merge ◀──pushed routes── agents
//!                       │ one connection for a transaction
//!                       ▼ bytes, late, lost with their link, ended by FIN or reset
//!                  backend: PostgreSQL's protocol on the model of its server
//! ```
//! Sessions, route merging and commit resolution run the real `route` code. The proxy's I/O layer, including
//! its pool and queue, is modeled here.
//!
//! This tier has its own random number generator, and is inactive in a scenario without proxies.

mod app;
mod backend;
mod conn;
mod lease;
mod op;
mod pool;
mod proxy;
mod push;
mod readers;
mod resolve_commit;
mod sql;

use crate::base::clock::Micros;
use crate::state::event::FrontEvent;
use crate::world::World;

impl World {
    pub(crate) fn front(&mut self, due: FrontEvent) {
        match due {
            FrontEvent::KeepAlive(at) => self.keep_alive(at),
            FrontEvent::Routes(proxy, at, routes) => self.receive_routes(proxy, at, &routes),
            FrontEvent::Tick(proxy) => self.proxy_tick(proxy),
            FrontEvent::Drained(proxy, at, term) => self.receive_drained(proxy, at, term),
            FrontEvent::LeaseTick(proxy) => self.lease_tick(proxy),
            FrontEvent::LeaseRequested(proxy, at, seq) => self.lease_asked(proxy, at, seq),
            FrontEvent::LeaseGiven(proxy, given) => self.lease_given(proxy, given),
            FrontEvent::ReadTick(proxy) => self.read_tick(proxy),
            FrontEvent::App(app, number) => self.continue_app(app, number),
            FrontEvent::Cancels(app, number) => self.app_cancels(app, number),
            FrontEvent::Up(conn) => self.arrive_up(conn),
            FrontEvent::Down(conn) => self.arrive_down(conn),
            FrontEvent::LoggedIn(conn, tries) => self.logged_in(conn, tries),
            FrontEvent::Work(conn) => self.work(conn),
            FrontEvent::Cancel(conn) => self.cancel_backend(conn),
            FrontEvent::CancelDone(conn) => self.cancel_done(conn),
            FrontEvent::RetryResolution(app) => self.resolve_commit(app),
        }
    }

    /// A random duration from the proxy tier's generator, or the midpoint in a scenario without a seed.
    fn front_span(&mut self, low: Micros, high: Micros) -> Micros {
        if self.randomized { self.front.rng.range(low, high) } else { low.midpoint(high) }
    }

    /// A random one-way network delay.
    fn front_delay(&mut self) -> Micros {
        self.network.delay(&mut self.front.rng)
    }

    fn front_chance(&mut self, per_mille: u64) -> bool {
        self.randomized && self.front.rng.chance(per_mille)
    }
}
