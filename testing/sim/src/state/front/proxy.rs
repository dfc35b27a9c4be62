//! A proxy, with its routes and its queue for server connections.

use std::collections::{BTreeMap, VecDeque};

use cluster::NodeId;
use route::lease::LeaseHolder;
use route::merge::MergedRoutes;
use route::routes::Routes;
use route::{SessionOptions, StatementCache};

use crate::base::clock::{Clock, Micros, ms};
use crate::base::network::HostIndex;

/// One proxy.
#[derive(Debug)]
pub struct Proxy {
    /// Its name.
    pub name: String,
    /// The host that it runs on; nobody's if `None`.
    pub home: Option<HostIndex>,
    /// What it asks of its sessions.
    pub rules: SessionOptions,
    /// Connections at most.
    pub size: usize,
    /// It gives strict reads, and asks for leases.
    pub strict: bool,
    /// What it was given.
    pub leases: LeaseHolder,
    /// Its clock, where it is on no host of the cluster.
    pub clock: Clock,
    /// It runs.
    pub runs: bool,
    /// Where it believes the servers to be.
    pub merged: MergedRoutes,
    /// It hears no agent.
    pub deaf: bool,
    /// How often its link to each server is cut.
    pub cut: BTreeMap<HostIndex, u32>,
    pub words: BTreeMap<NodeId, (Routes, Micros)>,
    /// Pushes come in order.
    pub pushed: BTreeMap<HostIndex, Micros>,
    pub idle: Vec<u64>,
    /// Who waits, in order.
    pub queue: VecDeque<PoolWaiter>,
    pub opening: usize,
    pub statement_cache: StatementCache,
    pub told_drained: bool,
}

/// Longest that anybody waits for a server (`hold.timeout_s`, shorter here).
pub const HOLD_LIMIT: Micros = ms(8000);

/// Who has a connection, or waits for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Borrower {
    /// An application.
    App(usize),
    /// Who asks for the fate of what that one wanted.
    Fate(usize),
}

/// Somebody who waits.
#[derive(Clone, Copy, Debug)]
pub struct PoolWaiter {
    pub who: Borrower,
    /// Since when.
    pub since: Micros,
}
