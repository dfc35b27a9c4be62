//! Finds out whether a major upgrade would succeed and how long it would take, without changing the running server.
//!
//! The primary takes a [`Survey`] of its databases. Every host then checks the new version against the resulting
//! [`Needs`], and the primary rehearses on a copy of the schema. [`script`], [`statistics`] and [`maintenance`]
//! have the tasks that follow an upgrade.

mod client;
mod contents;
mod host;
pub mod maintenance;
mod rehearsal;
mod scratch;
pub mod script;
pub mod statistics;

pub use contents::{Database, Needs, Survey, survey};
pub use host::{HostFindings, check_host};
pub use rehearsal::rehearse;
pub use scratch::Scratch;
