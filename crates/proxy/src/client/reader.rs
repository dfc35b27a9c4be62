//! Carries out the decisions of [`route::reader`] for a client of the read port.

use std::rc::Rc;
use std::task::Context;

use cluster::{Lsn, Time};
use route::read_after::{self, READ_AFTER};
use route::reader::{
    self, Binding, FRESH_READS, Positions, Preference, Reader, Reason, Request, Servers, Step,
};
use route::{PoolingMode, Session};
use wire::back::Diagnostic;

use super::context::ClientContext;
use super::{Client, SessionEnd};
use crate::base::stats::{PoolStat, count};
use crate::config::target::Target;
use crate::config::types::LateReplicaPolicy;
use crate::pool::Pool;
use crate::pool::exports::Export;
use crate::pool::pooled::PooledServer;
use crate::pool::waiter::Waiter;
use crate::server::credential;
use crate::topology::routing::Routing;

type Address = Rc<str>;

#[derive(Default)]
pub(super) struct ReadRouting {
    reader: Reader<Address>,
    /// The client's waiter while it waits for a position. It is in no pool's queue.
    search: Option<Rc<Waiter>>,
    /// Whether the current transaction must be fresh.
    is_fresh: bool,
    /// Why the current request was sent to the primary.
    reason: Option<Reason>,
    export: Option<Export>,
}

impl ReadRouting {
    pub fn is_searching(&self, waiting: Option<&Rc<Waiter>>) -> bool {
        self.search.as_ref().zip(waiting).is_some_and(|(search, waiting)| Rc::ptr_eq(search, waiting))
    }

    #[inline]
    pub fn track_export(&mut self, pool: &Pool, session: &Session, server: Option<&PooledServer>) {
        match server {
            Some(server) if session.exports_snapshot() => {
                self.export.get_or_insert_with(|| Export::new(&pool.share.exports, &server.address));
            }
            Some(_) | None => self.export = None,
        }
    }
}

struct PoolView<'a> {
    ctx: &'a ClientContext,
    pool: &'a Pool,
    routing: &'a Routing,
}

impl Servers for PoolView<'_> {
    type Id = Address;

    fn now(&self) -> Time {
        credential::now()
    }

    fn term(&self) -> u64 {
        self.routing.term
    }

    fn primary(&self) -> Option<&Address> {
        self.routing.primary_for(self.pool.route_request.get())
    }

    fn primary_lost_at(&self) -> Time {
        self.ctx.pooler.positions.primary_lost_at.get()
    }

    fn has_lease(&self) -> bool {
        self.ctx.lease.covers_on_demand(self.routing.term, self.ctx.pooler.now.get())
    }

    fn candidates(&self) -> &[Address] {
        self.routing.candidates(self.pool.route_request.get())
    }

    #[inline]
    fn is_eligible(&self, server: &Address) -> bool {
        self.pool.can_use(self.routing, server)
    }

    fn is_reachable(&self, server: &Address) -> bool {
        self.routing.drainable.contains(server)
    }

    fn follows(&self, server: &Address) -> bool {
        self.ctx.config.cluster.is_none() || self.routing.followers.contains(server)
    }

    fn may_be_shared(&self) -> bool {
        self.ctx.config.cluster.is_none()
    }

    fn rank(&self, server: &Address) -> impl Ord {
        (self.pool.lacks_room_at(server), self.ctx.pooler.loads.of(server).rank())
    }
}

impl Client {
    /// Whether the client's current or next transaction must be fresh.
    #[inline]
    pub(super) fn has_fresh_reads(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.is_fresh)
    }

    /// Reads the client's choice again. Call this between transactions.
    #[inline]
    pub(super) fn update_fresh_reads(&mut self) {
        let Some(routing) = &mut self.reader else { return };
        let own = self.session.settings().get(FRESH_READS).and_then(|value| reader::fresh_reads(value));
        routing.is_fresh =
            own.or_else(|| self.pool.share.access.fresh_reads()).unwrap_or(self.pool.fresh_reads.get());
    }

    /// Assigns a server or makes the client wait, and returns whether the input can be processed now.
    pub(super) fn route_read(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        // A client of the target `any` may have inserted a row on the primary.
        if let Some(server) = self.pool.take_reserved_for(&self.session, self.socket.input.filled()) {
            if let Some(routing) = &mut self.reader {
                routing.reader.admit_primary();
            }
            self.link(cx, server)?;
        } else {
            let is_session = self.session.mode() == PoolingMode::Session;
            let request = self.read_request(if is_session { Binding::Session } else { Binding::None });
            let step = self.decide(|reader, view, positions| reader.begin(request, view, positions));
            self.follow(cx, step.unwrap_or(Step::Any))?;
        }
        // A connection to the primary needs a lease of its own term.
        let is_on_primary = self.server.as_ref().is_some_and(|server| server.was_primary);
        Ok(self.waiting.is_none() && (!is_on_primary || self.check_lease(cx)?))
    }

    /// Makes a fresh read wait if its client is pinned to a standby, and returns whether it may be sent now.
    #[inline]
    pub(super) fn check_freshness(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let is_on_primary = self.server.as_ref().is_some_and(|server| server.was_primary);
        if !self.has_fresh_reads() || is_on_primary || !self.session.needs_server(self.socket.input.filled())
        {
            return Ok(true);
        }
        let request = self.read_request(Binding::Pinned);
        let step = self.decide(|reader, view, positions| reader.begin(request, view, positions));
        self.follow(cx, step.unwrap_or(Step::Any))?;
        Ok(self.waiting.is_none())
    }

    /// Continues the wait for a position, and returns whether it has ended.
    pub(super) fn poll_search(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let step = self.decide(|reader, view, positions| reader.resume(view, positions));
        let Some(step) = step.filter(|step| *step != Step::Wait) else {
            self.ctx.pooler.positions.wait(self.info.id, &self.control);
            return Ok(false);
        };
        let waited = self.waiting.take().map(|waiter| waiter.since.elapsed()).unwrap_or_default();
        self.pool.totals.add_time(PoolStat::WaitUs, waited);
        self.unread = true;
        self.follow(cx, step)?;
        Ok(true)
    }

    /// Whether the current request may run on this connection.
    #[inline]
    pub(super) fn admit_read(&mut self, server: &PooledServer) -> bool {
        let Some(routing) = &mut self.reader else { return true };
        let counters = &self.ctx.counters;
        if server.was_primary {
            if !routing.reader.permits_primary(&server.address) {
                return false;
            }
            routing.reader.admit_primary();
            if routing.is_fresh {
                count(&counters.fresh_on_primary[routing.reason.unwrap_or(Reason::NoStandby) as usize]);
            }
            return true;
        }
        let pooler = &self.ctx.pooler;
        let view = PoolView { ctx: &self.ctx, pool: &self.pool, routing: &pooler.routing.borrow() };
        let positions = &mut pooler.positions.known.borrow_mut();
        let is_admitted =
            routing.reader.admit_standby(&server.address, server.backend.instance, &view, positions);
        if is_admitted && routing.is_fresh {
            count(&counters.fresh_on_standby);
            pooler.loads.record_choice(&server.load);
        }
        is_admitted
    }

    #[inline]
    fn read_request(&self, binding: Binding) -> Request<Address> {
        let is_fresh = self.has_fresh_reads();
        let standby = self.reader.as_ref().and_then(|routing| routing.reader.standby());
        let preference = match (self.pool.share.exports.server(), standby) {
            (Some(exporter), _) => Some(Preference::Exporter(exporter.into())),
            (None, Some(from)) if !is_fresh => {
                self.pool.claim_move(&self.ctx.pooler, from).map(Preference::LessLoaded)
            }
            (None, _) => None,
        };
        let config = &self.ctx.config.pool;
        Request {
            is_fresh,
            // The value was validated when it was set, so only an empty one fails to parse.
            read_after: self.session.settings().get(READ_AFTER).and_then(|text| read_after::position(text)),
            binding,
            preference,
            short_wait: config.fresh_reads_wait,
            long_wait: config.read_after_timeout,
        }
    }

    /// Calls the reader, and starts the queries that it asks for.
    #[inline]
    fn decide(
        &mut self,
        call: impl FnOnce(&mut Reader<Address>, &PoolView<'_>, &mut Positions<Address>) -> Step<Address>,
    ) -> Option<Step<Address>> {
        let (routing, pooler) = (self.reader.as_mut()?, &self.ctx.pooler);
        let view = PoolView { ctx: &self.ctx, pool: &self.pool, routing: &pooler.routing.borrow() };
        let step = call(&mut routing.reader, &view, &mut pooler.positions.known.borrow_mut());
        if !matches!(step, Step::Use(_) | Step::Any) {
            self.pool.query_positions(pooler);
        }
        Some(step)
    }

    #[inline]
    fn follow(&mut self, cx: &mut Context<'_>, step: Step<Address>) -> Result<(), SessionEnd> {
        if let Some(routing) = &mut self.reader {
            routing.search = None;
        }
        match step {
            Step::Wait => self.begin_search(),
            Step::Late => return self.handle_late(cx),
            Step::Stranded => {
                self.send_diagnostic(cx, &stranded());
                return Err(SessionEnd);
            }
            // A pinned client may now use the server that it has.
            _ if self.server.is_some() => self.fresh = true,
            Step::Any => return self.acquire(cx, &self.pool.clone()),
            Step::Use(address) => return self.acquire_at(cx, &address),
            Step::Primary(reason) => return self.acquire_primary(cx, reason),
        }
        Ok(())
    }

    fn begin_search(&mut self) {
        let positions = &self.ctx.pooler.positions;
        positions.wait(self.info.id, &self.control);
        let search = self.begin_wait(positions.waiting() - 1, None);
        if let Some(routing) = &mut self.reader {
            routing.search = search;
        }
    }

    #[inline]
    fn acquire_at(&mut self, cx: &mut Context<'_>, address: &Address) -> Result<(), SessionEnd> {
        match self.pool.try_get_at(&self.ctx.pooler, address, &self.session) {
            Some(server) => return self.link(cx, server),
            None => self.wait_in(&self.pool.clone(), Some(address)),
        }
        Ok(())
    }

    /// The read pool has connections to the primary only while that is a candidate. Otherwise the write pool lends one.
    fn acquire_primary(&mut self, cx: &mut Context<'_>, reason: Reason) -> Result<(), SessionEnd> {
        if let Some(routing) = &mut self.reader {
            routing.reason = Some(reason);
        }
        let (request, routing) = (self.pool.route_request.get(), self.ctx.pooler.routing.borrow());
        let own =
            routing.primary_for(request).filter(|primary| self.pool.can_use(&routing, primary)).cloned();
        let has_candidates = !routing.candidates(request).is_empty();
        drop(routing);
        match own {
            Some(primary) => self.acquire_at(cx, &primary),
            None if has_candidates => self.acquire(cx, &self.pool.sibling(&self.ctx.pooler, Target::Primary)),
            None => self.acquire(cx, &self.pool.clone()),
        }
    }

    #[cold]
    fn handle_late(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        let config = &self.ctx.config.pool;
        let limit_ms = config.read_after_timeout.as_millis();
        let message = if self.server.is_some() {
            format!("TAN0866: this session is pinned to a standby that did not catch up within {limit_ms} ms")
        } else if config.read_after_late == LateReplicaPolicy::Fail {
            let lsn = self.session.settings().get(READ_AFTER).map_or("", String::as_str);
            let standby = self.reader.as_ref().and_then(|routing| routing.reader.standby());
            let position = standby.and_then(|address| self.ctx.pooler.positions.known.borrow().get(address));
            let reached =
                position.map_or("unknown".to_string(), |position| Lsn(position.reached).to_string());
            format!(
                "the standby did not replay WAL up to {READ_AFTER} = {lsn} within {limit_ms} ms (replay position: {reached})"
            )
        } else {
            return self.acquire_primary(cx, Reason::Lag);
        };
        self.refuse("57014", &message);
        Ok(())
    }
}

/// Drivers and pools reconnect after the SQLSTATE of a server shutdown.
fn stranded() -> Diagnostic<'static> {
    Diagnostic::fatal("57P01", "terminating connection because its next read could return older data than its last")
        .detail("TAN0865: the server of this connection was lost, and there is no primary to compare the standbys with.")
        .hint("Reconnect.")
}
