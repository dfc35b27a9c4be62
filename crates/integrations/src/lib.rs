//! Other people's programs between clients and servers: their configuration, and how they learn at
//! once that somebody else leads.
//!
//! Nothing rests on it: HAProxy finds out by itself too, later, and PgBouncer's clients are held for a
//! limited time.
//!
//! [`haproxy`], [`pgbouncer`] and [`libpq`] write configuration for a list of [`Server`]s. At run time the first
//! two and [`dns`] are given each new [`Topology`] and report whether they have applied it.

pub mod dns;
pub mod haproxy;
pub mod libpq;
pub mod pgbouncer;
#[cfg(test)]
mod reference_tests;
mod server;
mod steer;
pub mod text;

pub use server::{Address, Server};
pub use steer::{DrainedTerms, IntegrationHandle, MemberEndpoint, Topology, all_drained};
