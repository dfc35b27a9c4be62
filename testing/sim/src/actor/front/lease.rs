//! Leases of proxies: asked for, given and held (`proxy::topology::subscription`, `agent::run`).

use failover::ControllerEvent;
use failover::lease::{Lease, RequestId};
use route::lease::{LeaseGrant, RENEW};

use crate::base::clock::{Micros, us};
use crate::base::network::HostIndex;
use crate::state::event::{FrontEvent, SimEvent};
use crate::state::history::ObservedEvent;
use crate::world::World;

impl World {
    /// A proxy that gives strict reads begins to ask for leases.
    pub(crate) fn make_strict(&mut self, proxy: usize) {
        self.front.proxies[proxy].strict = true;
        let drift = i64::try_from(self.front_span(0, 2000)).unwrap_or(0) - 1000;
        self.front.proxies[proxy].clock.drift_ppm = drift;
        self.lease_in(proxy, 0);
    }

    fn lease_in(&mut self, proxy: usize, delay: Micros) {
        self.after(delay, SimEvent::Front(Box::new(FrontEvent::LeaseTick(proxy))));
    }

    pub(super) fn lease_tick(&mut self, proxy: usize) {
        self.lease_in(proxy, us(RENEW));
        let leader = self.front.proxies[proxy].merged.leader.as_ref();
        let Some(at) = leader.and_then(|l| self.places.get(&l.name).copied()) else { return };
        if !self.acts(proxy) || !self.hears(proxy, at) {
            return;
        }
        let (now, delay) = (self.proxy_time(proxy), self.front_delay());
        let ask = self.front.proxies[proxy].leases.request(now);
        self.after(delay, SimEvent::Front(Box::new(FrontEvent::LeaseAsked(proxy, at, ask.seq))));
    }

    /// Whether an agent and a proxy hear each other.
    fn hears(&self, proxy: usize, at: HostIndex) -> bool {
        let p = &self.front.proxies[proxy];
        p.runs && !p.deaf && p.home.is_none_or(|home| self.network.both(at, home))
    }

    /// A question reaches an agent.
    pub(super) fn lease_asked(&mut self, proxy: usize, at: HostIndex, seq: u64) {
        let life = self.hosts[at].agent.life;
        self.tell(at, life, ControllerEvent::LeaseAsked(RequestId { from: proxy as u64, seq }));
    }

    /// An agent answers.
    pub(crate) fn give_leases(&mut self, at: HostIndex, leases: Vec<Lease>) {
        for lease in leases {
            let proxy = usize::try_from(lease.ticket.from).unwrap_or(usize::MAX);
            if proxy >= self.front.proxies.len() || !self.hears(proxy, at) {
                continue;
            }
            let valid_ms = u64::try_from(lease.valid.as_millis()).unwrap_or(u64::MAX);
            let given = LeaseGrant { seq: lease.ticket.seq, term: lease.term.0, valid_ms };
            let delay = self.front_delay();
            self.after(delay, SimEvent::Front(Box::new(FrontEvent::LeaseGiven(proxy, given))));
        }
    }

    /// An answer reaches its proxy.
    pub(super) fn lease_given(&mut self, proxy: usize, given: LeaseGrant) {
        if !self.front.proxies[proxy].runs {
            return;
        }
        self.front.proxies[proxy].leases.record_grant(given);
        self.mark("front: a lease was given");
        self.check_invariants(&ObservedEvent::Leased { proxy });
    }
}
