//! A bounded model checker that explores every interleaving of steps in a small cluster.
//!
//! Commands go to the real `ClusterState::apply`. The rest is modeled: synchronous replication in PostgreSQL,
//! crashes at any time, and agents that may submit any command with any past reports.
//!
//! [`search()`] takes an [`Explorer`], made from [`Bounds`] and an optional [`Mutation`], and reports the
//! first [`Invariant`] that is violated. From the bottom up: `log`, `world` and `store` are the state;
//! `explorer` holds what a search keeps; `agents`, `commands`, `cutover` and `postgres` generate the successors of a
//! state; `invariant` checks each of them; `search` visits them breadth first.
//!
//! docs/internals/model-check.md explains and justifies the simplifications.

#![forbid(unsafe_code)]

mod agents;
mod bounds;
mod commands;
mod cutover;
mod explorer;
mod fingerprint;
mod invariant;
mod log;
mod normalise;
mod postgres;
mod search;
mod step;
mod store;
mod symmetry;
mod world;

pub use bounds::{Bounds, CutoverKind, Mutation};
pub use explorer::Explorer;
pub use invariant::Invariant;
pub use search::{Limits, SearchResult, search};
