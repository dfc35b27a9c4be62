//! Injects faults into a cluster under load, and proves that no acknowledged write was lost.
//!
//! `tanist drill` runs a [`Plan`] against a [`TargetCluster`]. [`ready`] reports whatever can be wrong before anything
//! is touched; [`play`] runs the load and the faults and returns a [`DrillReport`], which [`report`] renders.
//!
//! ```text
//!   plan ──▶ run ──▶ traffic, inject, monitor ──▶ outcome ──▶ report (HTML, JUnit, JSON lines)
//! ```
//! [`load`] is the workload of `tanist demo` and the tests; [`verdict`] checks the commits that
//! `load` recorded against each member. [`app`] is an HTTP application for an external load generator.

pub mod app;
pub mod cluster;
mod error;
mod inject;
pub mod load;
mod monitor;
mod outcome;
pub mod plan;
pub mod report;
pub mod run;
pub mod server;
pub mod suite;
mod traffic;
pub mod verdict;

pub use crate::cluster::TargetCluster;
pub use crate::error::DrillError;
pub use crate::outcome::DrillReport;
pub use crate::plan::Plan;
pub use crate::run::{Progress, play, ready};
