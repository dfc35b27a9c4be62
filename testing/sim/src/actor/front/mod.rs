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

use crate::base::clock::Us;
use crate::state::event::Due;
use crate::world::World;

impl World {
    pub(crate) fn front(&mut self, due: Due) {
        match due {
            Due::KeepAlive(at) => self.keep_alive(at),
            Due::Routes(proxy, at, routes) => self.hear_routes(proxy, at, &routes),
            Due::Tick(proxy) => self.proxy_tick(proxy),
            Due::Drained(proxy, at, term) => self.hear_drained(proxy, at, term),
            Due::LeaseTick(proxy) => self.lease_tick(proxy),
            Due::LeaseAsked(proxy, at, seq) => self.lease_asked(proxy, at, seq),
            Due::LeaseGiven(proxy, given) => self.lease_given(proxy, given),
            Due::App(app, number) => self.app_goes_on(app, number),
            Due::Cancels(app, number) => self.app_cancels(app, number),
            Due::Up(conn) => self.arrive_up(conn),
            Due::Down(conn) => self.arrive_down(conn),
            Due::LoggedIn(conn, tries) => self.logged_in(conn, tries),
            Due::Work(conn) => self.work(conn),
            Due::Cancel(conn) => self.cancel_backend(conn),
            Due::CancelDone(conn) => self.cancel_done(conn),
            Due::LookAgain(app) => self.ask_fate(app),
        }
    }

    /// From `low` to `high` by the front's own chance, or the middle where chance has no part.
    fn front_span(&mut self, low: Us, high: Us) -> Us {
        if self.chancy { self.front.rng.range(low, high) } else { low.midpoint(high) }
    }

    /// How long one way takes this time.
    fn front_delay(&mut self) -> Us {
        self.network.delay(&mut self.front.rng)
    }

    fn front_chance(&mut self, per_mille: u64) -> bool {
        self.chancy && self.front.rng.chance(per_mille)
    }
}
