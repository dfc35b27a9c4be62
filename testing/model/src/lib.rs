//! A bounded model check of the core: every order of steps, up to a bound.
//!
//! The agreed state is not modelled. Each command goes to the
//! `ClusterState::apply` that ships, and with it through `recruited`, the rules
//! and the lineage. What surrounds it is modelled: PostgreSQL's real way to
//! acknowledge, servers that die at any moment, and agents of which any may
//! send any command at any time, with any of the reports that were ever made.
//!
//! [`search()`] takes an [`Explorer`], made from [`Bounds`] and an optional [`Mutation`], and reports the
//! first [`Invariant`] that is violated. From the bottom up: `log`, `world` and `store` are the state;
//! `explorer` holds what a search keeps; `agents`, `commands` and `postgres` generate the successors of a
//! state; `invariant` checks each of them; `search` visits them breadth first.
//!
//! What is left out, and why nothing is lost by that: docs/internals/model-check.md.

#![forbid(unsafe_code)]

mod agents;
mod bounds;
mod commands;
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

pub use bounds::{Bounds, Mutation};
pub use explorer::Explorer;
pub use invariant::Invariant;
pub use search::{Limits, SearchResult, search};
