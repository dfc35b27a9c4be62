//! A model of `proxy::client` and `proxy::reactor`, which merge routes and relay each client's bytes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cluster::NodeId;
use route::lease::LeaseHolder;
use route::merge::{AgentRoutes, MergedRoutes, merge};
use route::routes::{Routes, TransactionOrigin};
use route::session::{ClientStep, CommitOutcome, ConnectionLoss, LossAction, ServerStep};
use route::{SendPlans, SessionOptions, StatementCache};
use wire::frame::HEADER_BYTES;

use crate::base::clock::{Clock, Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::state::event::{FrontEvent, SimEvent};
use crate::state::front::ProxyTier;
use crate::state::front::app::{App, PendingResolution};
use crate::state::front::conn::UpstreamPacket;
use crate::state::front::op::SendKind;
use crate::state::front::proxy::{Borrower, Proxy};
use crate::state::front::readers::ReadClient;
use crate::world::World;

/// How often a proxy checks its timeouts and the age of its routes.
const TICK: Micros = ms(100);

impl World {
    /// Adds a proxy on a cluster host, or on a separate machine if `home` is `None`.
    pub(crate) fn add_proxy(
        &mut self,
        name: &str,
        home: Option<HostIndex>,
        rules: SessionOptions,
        size: usize,
    ) {
        let first = !self.front.has_proxies();
        self.front.proxies.push(Proxy {
            name: name.to_string(),
            home,
            rules,
            size,
            strict: false,
            leases: LeaseHolder::default(),
            clock: Clock::default(),
            runs: true,
            merged: MergedRoutes::default(),
            deaf: false,
            cut: BTreeMap::new(),
            words: BTreeMap::new(),
            pushed: BTreeMap::new(),
            idle: Vec::new(),
            queue: VecDeque::new(),
            opening: 0,
            statement_cache: StatementCache::new(0, 1),
            told_drained: false,
            readers: None,
        });
        let tick = self.front_span(0, TICK);
        self.after(tick, SimEvent::Front(Box::new(FrontEvent::Tick(self.front.proxies.len() - 1))));
        if first {
            (0..self.hosts.len()).for_each(|at| self.keep_alive(at));
        }
    }

    /// Whether the proxy is running and its host is not paused.
    pub(super) fn proxy_is_awake(&self, proxy: usize) -> bool {
        let p = &self.front.proxies[proxy];
        p.runs && p.home.is_none_or(|home| self.hosts[home].up && !self.hosts[home].paused)
    }

    pub(crate) fn restore_proxy_link(&mut self, proxy: usize, at: HostIndex) {
        if let Some(cuts) = self.front.proxies[proxy].cut.get_mut(&at) {
            *cuts = cuts.saturating_sub(1);
        }
    }

    /// Ends all proxy faults.
    pub(crate) fn calm_front(&mut self) {
        self.front.calmed_at = self.now;
        for p in &mut self.front.proxies {
            p.cut.clear();
            p.deaf = false;
        }
    }

    /// Stops the proxies of a host that lost power. Their connections disappear without FIN or RST.
    pub(crate) fn proxies_lost(&mut self, at: HostIndex) {
        for proxy in 0..self.front.proxies.len() {
            let p = &mut self.front.proxies[proxy];
            if p.home != Some(at) {
                continue;
            }
            p.runs = false;
            p.queue.clear();
            p.idle.clear();
            for conn in self.front.conns.values_mut().filter(|c| c.proxy == proxy) {
                conn.vanish();
            }
            for app in 0..self.front.apps.len() {
                if self.front.apps[app].proxy == proxy {
                    self.reconnect_app(app);
                }
            }
        }
    }

    /// Restarts the proxies of a host, without routes or leases.
    pub(crate) fn proxies_back(&mut self, at: HostIndex) {
        for p in self.front.proxies.iter_mut().filter(|p| p.home == Some(at)) {
            p.runs = true;
            p.leases = LeaseHolder::default();
            p.merged = MergedRoutes::default();
            p.words.clear();
            for client in p.readers.iter_mut().flat_map(|readers| &mut readers.clients) {
                *client = ReadClient { is_fresh: client.is_fresh, ..ReadClient::default() };
            }
            p.told_drained = false;
        }
    }

    /// Lets the proxies of a host that was paused read what their applications sent in the meantime.
    pub(crate) fn thaw_proxies(&mut self, at: HostIndex) {
        for app in 0..self.front.apps.len() {
            if self.front.proxies[self.front.apps[app].proxy].home == Some(at) {
                self.app_turn(app);
            }
        }
    }

    pub(super) fn proxy_tick(&mut self, proxy: usize) {
        self.after(TICK, SimEvent::Front(Box::new(FrontEvent::Tick(proxy))));
        self.time_out_connections(proxy);
        if !self.proxy_is_awake(proxy) {
            return;
        }
        self.merge_routes(proxy);
        self.refuse_late(proxy);
        self.close_stale_connections(proxy);
        self.pump_queue(proxy);
    }

    /// Merges the routes from all agents and applies any change (`Reactor::rerouted`).
    pub(super) fn merge_routes(&mut self, proxy: usize) {
        let now = self.now;
        let p = &mut self.front.proxies[proxy];
        let word = |(routes, at): &(Routes, Micros)| AgentRoutes {
            routes: routes.clone(),
            age: Duration::from_micros(now - at),
        };
        let words: BTreeMap<NodeId, AgentRoutes> =
            p.words.iter().map(|(n, heard)| (n.clone(), word(heard))).collect();
        let new = merge(&words, &p.merged);
        let old = std::mem::replace(&mut p.merged, new);
        let new = &p.merged;
        if !new.members.is_empty() {
            let members = new.members.clone();
            p.words.retain(|name, _| members.iter().any(|m| m.name == *name));
        }
        if old.has_same_routing(&self.front.proxies[proxy].merged) {
            return;
        }
        if old.witnessed_loss < self.front.proxies[proxy].merged.witnessed_loss {
            self.disconnect_apps(proxy);
        }
        let p = &self.front.proxies[proxy];
        let changed = old.leader != p.merged.leader && p.merged.leader.is_some();
        let (term, leader) = (p.merged.term, p.merged.leader.as_ref().map(|l| l.name.clone()));
        if old.leader != p.merged.leader || old.term != term || old.handing_over != p.merged.handing_over {
            let (name, holds) = (p.name.clone(), p.merged.handing_over);
            self.note(None, || format!("{name} routes: term {term} leader {leader:?} handing over {holds}"));
        }
        if !self.holds_clients(proxy) {
            self.send_drained(proxy, false);
        }
        if changed && !self.has_mutation(Env::OldServerKept) {
            let admitted = self.routed_primary(proxy);
            for app in 0..self.front.apps.len() {
                let Some(id) = self.front.apps[app].conn.filter(|_| self.front.apps[app].proxy == proxy)
                else {
                    continue;
                };
                if self.front.conns.get(&id).map(|c| c.at) != admitted {
                    self.mark("front: a server was let go of for a newer leader");
                    self.lose_connection(app, ConnectionLoss::Silent, None);
                }
            }
        }
        self.close_stale_connections(proxy);
        self.pump_queue(proxy);
        for app in 0..self.front.apps.len() {
            if self.front.apps[app].proxy == proxy {
                self.app_turn(app);
            }
        }
        self.report_if_drained(proxy);
    }

    /// During a switchover, notifies the agents once this proxy has no transaction on the primary.
    pub(super) fn report_if_drained(&mut self, proxy: usize) {
        let busy = |a: &App| a.proxy == proxy && a.conn.is_some() && !a.session.is_between();
        if self.front.proxies[proxy].merged.handing_over && !self.front.apps.iter().any(busy) {
            self.send_drained(proxy, true);
        }
    }

    fn send_drained(&mut self, proxy: usize, drained: bool) {
        if std::mem::replace(&mut self.front.proxies[proxy].told_drained, drained) == drained {
            return;
        }
        let term = cluster::Term(self.front.proxies[proxy].merged.term);
        for at in 0..self.hosts.len() {
            let delay = self.front_delay();
            let word = drained.then_some(term);
            self.after(delay, SimEvent::Front(Box::new(FrontEvent::Drained(proxy, at, word))));
        }
    }

    /// Assigns a server connection to an application.
    pub(super) fn attach(&mut self, app: usize, id: u64) {
        let mut out = SendPlans::default();
        let Some(conn) = self.front.conns.get_mut(&id) else { return };
        conn.user = Some(Borrower::App(app));
        conn.numbers = (0, 0);
        let a = &mut self.front.apps[app];
        a.session.attach(&mut conn.known, &mut out);
        (a.conn, a.fresh) = (Some(id), true);
        self.check_sent(app, id, SendKind::First);
        self.send_output(app, &out, &[], &[], SendKind::Ours);
    }

    /// Sends the session's output to the client and the server.
    fn send_output(
        &mut self,
        app: usize,
        out: &SendPlans,
        to_client: &[u8],
        to_server: &[u8],
        sends: SendKind,
    ) {
        let a = &mut self.front.apps[app];
        out.to_client.slices(to_client).for_each(|bytes| a.heard.extend_from_slice(bytes));
        let id = a.conn;
        let bytes: Vec<u8> = out.to_server.slices(to_server).flatten().copied().collect();
        if let Some(id) = id.filter(|_| !bytes.is_empty()) {
            self.front.apps[app].fresh = false;
            self.check_sent(app, id, sends);
            self.send_up(id, UpstreamPacket::Bytes(bytes));
        }
    }

    /// Processes the application's input until it has to wait.
    pub(super) fn app_turn(&mut self, app: usize) {
        loop {
            let a = &self.front.apps[app];
            if a.resolving.is_some() || a.waits_since.is_some() || a.closed || !self.proxy_is_awake(a.proxy) {
                break;
            }
            let proxy = a.proxy;
            if let Some(id) = a.conn {
                if self.holds_clients(proxy) && a.session.is_between() {
                    // A client that has sent nothing on this connection can release it.
                    self.front.apps[app].fresh = false;
                    self.release_connection(app);
                    if self.front.apps[app].conn.is_some() {
                        break;
                    }
                    continue;
                }
                let over = self
                    .front
                    .conns
                    .get(&id)
                    .is_some_and(|c| c.known.term != self.front.proxies[proxy].merged.term);
                if over && !self.has_mutation(Env::TermOutlived) {
                    // The connection's term has ended. A running request may still complete, but gets no more
                    // input. One that needs input fails when the next term opens.
                    let session = &self.front.apps[app].session;
                    let is_term_open = self.routed_primary(proxy).is_some();
                    let may_wait = session.completes_without_input() || session.is_busy() && !is_term_open;
                    if !may_wait {
                        self.mark("front: a block was ended with its term");
                        self.lose_connection(app, ConnectionLoss::Silent, None);
                        continue;
                    }
                    break;
                }
                let a = &self.front.apps[app];
                // A late cancel request must not interrupt the client's next statement.
                let late = self.front.conns.get(&id).is_some_and(|c| c.cancels > 0);
                if late && !a.session.is_busy() {
                    break;
                }
            }
            self.release_connection(app);
            if self.front.apps[app].input.is_empty() {
                break;
            }
            match self.app_feed(app) {
                ClientStep::More | ClientStep::Whole(_) | ClientStep::Wait => break,
                ClientStep::NeedsPin => unreachable!("the simulated proxy allows every pin"),
                ClientStep::End => {
                    self.front.apps[app].closed = true;
                    break;
                }
                ClientStep::NeedsServer => {}
            }
            match self.try_get(proxy) {
                Some(id) => self.attach(app, id),
                None => {
                    self.mark("front: a statement was held");
                    self.front.apps[app].waits_since = Some(self.now);
                    self.wait_in_queue(proxy, Borrower::App(app));
                    break;
                }
            }
        }
        self.report_if_drained(self.front.apps[app].proxy);
        self.app_reads(app);
    }

    fn app_feed(&mut self, app: usize) -> ClientStep {
        let mut out = SendPlans::default();
        let ProxyTier { apps, conns, proxies, .. } = &mut self.front;
        let a = &mut apps[app];
        let received = std::mem::take(&mut a.input);
        let known = a.conn.and_then(|id| conns.get_mut(&id)).map(|c| &mut c.known);
        let taken = a.session.front(&mut proxies[a.proxy].statement_cache, known, &received, &mut out);
        a.input = received[taken.bytes..].to_vec();
        a.fresh &= out.to_client.is_empty();
        self.send_output(app, &out, &[], &received, SendKind::Clients);
        taken.step
    }

    /// Passes bytes from a server to the user of the connection.
    pub(super) fn handle_server_input(&mut self, id: u64) {
        let Some(conn) = self.front.conns.get(&id) else { return };
        match conn.user {
            Some(Borrower::App(app)) => self.relay_server_input(app, id),
            Some(Borrower::Resolver(app)) => self.read_resolution_reply(app, id),
            // Any message on an idle connection is unexpected.
            None => self.close_conn(id),
        }
    }

    fn relay_server_input(&mut self, app: usize, id: u64) {
        let mut out = SendPlans::default();
        let ProxyTier { apps, conns, .. } = &mut self.front;
        let Some(conn) = conns.get_mut(&id) else { return };
        let received = std::mem::take(&mut conn.received);
        let (used, heard) = apps[app].session.back(&mut conn.known, &received, &mut out);
        conn.received = received[used..].to_vec();
        self.send_output(app, &out, &received, &[], SendKind::Ours);
        match heard {
            ServerStep::Fatal(n) => {
                let words = received[used + HEADER_BYTES..used + n].to_vec();
                self.lose_connection(app, ConnectionLoss::Ended, Some(&words));
            }
            ServerStep::Broken | ServerStep::End => {
                let session = format!("{:?}", self.front.apps[app].session);
                self.note(None, || {
                    format!(
                        "app {app} is closed: {heard:?} of {:?}, {session}",
                        String::from_utf8_lossy(&received[used..])
                    )
                });
                self.close_conn(id);
                (self.front.apps[app].conn, self.front.apps[app].closed) = (None, true);
            }
            ServerStep::Unfit => {
                self.close_conn(id);
                self.front.apps[app].conn = None;
            }
            ServerStep::More | ServerStep::Whole(_) => {}
        }
        self.app_turn(app);
    }

    /// Returns the connection to the pool if the session no longer needs it.
    fn release_connection(&mut self, app: usize) {
        let a = &mut self.front.apps[app];
        let Some(id) = a.conn.filter(|_| a.session.is_free() && !a.fresh) else { return };
        if self.front.conns.get(&id).is_some_and(|c| c.received.is_empty() && c.cancels == 0) {
            a.conn = None;
            self.give_back(id);
        }
    }

    /// Handles the loss of an application's server connection (`Client::lose`).
    pub(super) fn lose_connection(&mut self, app: usize, loss: ConnectionLoss, fatal_message: Option<&[u8]>) {
        let Some(id) = self.front.apps[app].conn.take() else { return };
        let mut out = SendPlans::default();
        let (ran_in, unanswered) = self
            .front
            .conns
            .get(&id)
            .map_or_else(Default::default, |c| (c.known.transaction_origin(), c.numbers.0 > c.numbers.1));
        self.remember_loss(app, loss, unanswered);
        let loss = if self.has_mutation(Env::TimeoutTreatedAsClose) { ConnectionLoss::Ended } else { loss };
        self.close_conn(id);
        let outcome = self.front.apps[app].session.lost(loss, fatal_message, &mut out);
        self.note(None, || format!("app {app} loses its server ({loss:?}): {outcome:?}"));
        self.send_output(app, &out, &[], &[], SendKind::Ours);
        self.after_loss(app, outcome, ran_in);
    }

    /// Resumes a session with the outcome of its in-doubt commit, which may be unknown.
    pub(super) fn commit_resolved(&mut self, app: usize, outcome: CommitOutcome) {
        self.front.apps[app].resolving = None;
        self.mark(&format!("front: settled {outcome:?}"));
        self.note(None, || format!("app {app}: {outcome:?}"));
        let mut out = SendPlans::default();
        let outcome = self.front.apps[app].session.commit_resolved(outcome, &mut out);
        self.send_output(app, &out, &[], &[], SendKind::Ours);
        self.after_loss(app, outcome, TransactionOrigin::default());
    }

    fn after_loss(&mut self, app: usize, outcome: LossAction, ran_in: TransactionOrigin) {
        match outcome {
            LossAction::Continue => {}
            LossAction::Disconnect => self.front.apps[app].closed = true,
            LossAction::Retry => {
                self.mark("front: a statement was run again");
                let a = &mut self.front.apps[app];
                let mut again = a.session.take_retry();
                again.append(&mut a.input);
                a.input = again;
            }
            LossAction::ResolveCommit(xid) => {
                self.front.apps[app].resolving = Some(PendingResolution::new(ran_in, xid, self.now));
                self.resolve_commit(app);
            }
        }
        self.app_turn(app);
    }
}
