//! Configures HAProxy, PgBouncer, DNS and client drivers, and notifies the first three of a new primary.
//!
//! The cluster's safety does not depend on these updates. HAProxy also finds the primary through health
//! checks, and PgBouncer is paused only for a limited time.
//!
//! [`haproxy`], [`pgbouncer`] and [`libpq`] write configuration for a list of [`Server`]s. At run time the
//! first two and [`dns`] are given each new [`Topology`] and report an [`Observation`] of their router.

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
pub use steer::{
    DrainedTerms, IntegrationHandle, MemberEndpoint, Observation, Observations, Reports, Topology,
    all_drained,
};
