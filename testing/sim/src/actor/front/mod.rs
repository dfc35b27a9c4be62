//! Applications that reach the servers through proxies.
//!
//! ```text
//!   app ──bytes──▶ proxy: route::Session, queue, merge ◀──pushed routes── agents
//!                       │ one connection for a transaction
//!                       ▼ bytes, late, lost with their link, ended by FIN or reset
//!                  backend: PostgreSQL's protocol on the model of its server
//! ```
//! `Session`, `merge`, `routes` and `fate` are the code that ships. What holds a socket
//! in the proxy (its queue, its pool, how it asks for a fate) is modelled here, call for call.
//!
//! A world without a proxy has none of this. Its chance is a stream of its own.

mod app;
mod backend;
mod conn;
mod lease;
mod op;
mod pool;
mod proxy;
mod push;
mod resolve_commit;
mod sql;

use crate::base::clock::Micros;
use crate::state::event::FrontEvent;
use crate::world::World;

impl World {
    pub(crate) fn front(&mut self, due: FrontEvent) {
        match due {
            FrontEvent::KeepAlive(at) => self.keep_alive(at),
            FrontEvent::Routes(proxy, at, routes) => self.hear_routes(proxy, at, &routes),
            FrontEvent::Tick(proxy) => self.proxy_tick(proxy),
            FrontEvent::Drained(proxy, at, term) => self.hear_drained(proxy, at, term),
            FrontEvent::LeaseTick(proxy) => self.lease_tick(proxy),
            FrontEvent::LeaseAsked(proxy, at, seq) => self.lease_asked(proxy, at, seq),
            FrontEvent::LeaseGiven(proxy, given) => self.lease_given(proxy, given),
            FrontEvent::App(app, number) => self.app_goes_on(app, number),
            FrontEvent::Cancels(app, number) => self.app_cancels(app, number),
            FrontEvent::Up(conn) => self.arrive_up(conn),
            FrontEvent::Down(conn) => self.arrive_down(conn),
            FrontEvent::LoggedIn(conn, tries) => self.logged_in(conn, tries),
            FrontEvent::Work(conn) => self.work(conn),
            FrontEvent::Cancel(conn) => self.cancel_backend(conn),
            FrontEvent::CancelDone(conn) => self.cancel_done(conn),
            FrontEvent::LookAgain(app) => self.ask_fate(app),
        }
    }

    /// From `low` to `high` by the front's own chance, or the middle where chance has no part.
    fn front_span(&mut self, low: Micros, high: Micros) -> Micros {
        if self.chancy { self.front.rng.range(low, high) } else { low.midpoint(high) }
    }

    /// How long one way takes this time.
    fn front_delay(&mut self) -> Micros {
        self.network.delay(&mut self.front.rng)
    }

    fn front_chance(&mut self, per_mille: u64) -> bool {
        self.chancy && self.front.rng.chance(per_mille)
    }
}
