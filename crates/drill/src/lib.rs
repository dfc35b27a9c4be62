//! Load on a cluster, and proof that no acknowledged write was lost.
//!
//! [`load`] writes to a cluster and records the outcome of every commit; [`verdict`] checks that record against
//! each member. [`rehearsal`] is `tanist drill`: it runs a plan of faults under that load and writes a report.
//! [`app`] is an HTTP application for those who bring their own load generator.

pub mod app;
pub mod keys;
pub mod load;
pub mod rehearsal;
pub mod server;
pub mod verdict;
