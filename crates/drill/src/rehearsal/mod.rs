//! `tanist drill`: failures on purpose, under load, with a verdict that can be
//! handed on.
//!
//! ```text
//!   plan ──▶ ready ──▶ play ──▶ assemble ──▶ outcome ──▶ report, JSON, JUnit
//!            looks      load, faults,  laws, limits
//!            only       reading back
//! ```
//! Whatever can be wrong is said by `ready`, before anything is touched.

pub mod assemble;
pub mod cluster;
pub mod error;
pub mod figures;
pub mod http;
pub mod judge;
pub mod outcome;
pub mod plan;
pub mod report;
pub mod run;
pub mod strike;
pub mod suite;
pub mod traffic;
pub mod watch;
pub mod way;

pub use cluster::Cluster;
pub use error::DrillError;
pub use outcome::Outcome;
pub use plan::Plan;
pub use run::{Progress, play, ready};
