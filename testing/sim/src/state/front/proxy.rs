//! A proxy, with its routes and its queue for server connections.

use std::collections::{BTreeMap, VecDeque};

use cluster::NodeId;
use route::lease::LeaseHolder;
use route::merge::MergedRoutes;
use route::routes::Routes;
use route::{SessionOptions, StatementCache};

use super::readers::Readers;
use crate::base::clock::{Clock, Micros, ms};
use crate::base::network::HostIndex;

#[derive(Debug)]
pub struct Proxy {
    pub name: String,
    /// The proxy's cluster host, or `None` for a separate machine.
    pub home: Option<HostIndex>,
    pub rules: SessionOptions,
    /// The maximum number of server connections.
    pub size: usize,
    /// Whether the proxy requests leases for strict reads.
    pub strict: bool,
    pub leases: LeaseHolder,
    /// Used only if `home` is `None`.
    pub clock: Clock,
    pub runs: bool,
    pub merged: MergedRoutes,
    /// The proxy cannot reach any agent.
    pub deaf: bool,
    /// The number of active cuts on the link to each server.
    pub cut: BTreeMap<HostIndex, u32>,
    pub words: BTreeMap<NodeId, (Routes, Micros)>,
    /// The arrival time of each agent's latest routes, which keeps updates in order.
    pub pushed: BTreeMap<HostIndex, Micros>,
    pub idle: Vec<u64>,
    pub queue: VecDeque<PoolWaiter>,
    pub opening: usize,
    pub statement_cache: StatementCache,
    pub told_drained: bool,
    pub readers: Option<Readers>,
}

/// The longest wait for a server connection: a shortened `hold.timeout_s`.
pub const HOLD_LIMIT: Micros = ms(8000);

/// The user of a pooled connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Borrower {
    App(usize),
    /// The resolution of this application's in-doubt commit.
    Resolver(usize),
}

#[derive(Clone, Copy, Debug)]
pub struct PoolWaiter {
    pub who: Borrower,
    pub since: Micros,
}
