//! The state of proxies, their applications and their server connections.

pub mod app;
pub mod backend;
pub mod conn;
pub mod op;
pub mod proxy;
pub mod readers;

use std::collections::BTreeMap;
use std::rc::Rc;

use cluster::Term;
use cluster::report::Report;
use route::routes::Routes;

use self::app::App;
use self::conn::Conn;
use self::op::Op;
use self::proxy::Proxy;
use crate::base::clock::Micros;
use crate::base::network::HostIndex;
use crate::base::rng::Rng;

#[derive(Debug)]
pub struct ProxyTier {
    pub rng: Rng,
    pub proxies: Vec<Proxy>,
    pub apps: Vec<App>,
    pub conns: BTreeMap<u64, Conn>,
    /// Every operation that an application has started.
    pub ops: Vec<Op>,
    /// The operation to which each write belongs.
    pub op_of: BTreeMap<u32, usize>,
    /// Operations by their names in the scenario.
    pub named: BTreeMap<String, usize>,
    /// When the scenario command `calm` last ended all faults.
    pub calmed_at: Micros,
    pub next_conn: u64,
    pub said: BTreeMap<HostIndex, Rc<Report>>,
    pub told: BTreeMap<HostIndex, Routes>,
    pub handing_over: BTreeMap<HostIndex, Term>,
    pub drained: BTreeMap<(usize, HostIndex), Term>,
}

impl ProxyTier {
    #[must_use]
    pub fn new(seed: Option<u64>) -> ProxyTier {
        ProxyTier {
            rng: Rng::new(seed.unwrap_or(0) ^ 0xF207),
            proxies: Vec::new(),
            apps: Vec::new(),
            conns: BTreeMap::new(),
            ops: Vec::new(),
            op_of: BTreeMap::new(),
            named: BTreeMap::new(),
            calmed_at: 0,
            next_conn: 0,
            said: BTreeMap::new(),
            told: BTreeMap::new(),
            handing_over: BTreeMap::new(),
            drained: BTreeMap::new(),
        }
    }

    /// Describes each proxy's routes and connections, for failure reports.
    #[must_use]
    pub fn describe(&self) -> String {
        let one = |(i, p): (usize, &Proxy)| {
            let conns: Vec<String> =
                self.conns.iter().filter(|(_, c)| c.proxy == i).map(|(id, c)| c.describe(*id)).collect();
            let leader = p.merged.leader.as_ref().map(|l| l.name.to_string());
            format!(
                "  {}: term {} leader {leader:?} handing over {} waiting {:?} connections {}\n",
                p.name,
                p.merged.term,
                p.merged.handing_over,
                p.queue.len(),
                conns.join(", ")
            )
        };
        self.proxies.iter().enumerate().map(one).collect()
    }

    /// Whether there is any proxy.
    #[must_use]
    pub fn has_proxies(&self) -> bool {
        !self.proxies.is_empty()
    }
}
