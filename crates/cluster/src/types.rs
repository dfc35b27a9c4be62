//! Value types: names, terms, WAL positions, addresses, time, PostgreSQL versions, and rows of the settings tables.

pub mod address;
mod coded_error;
mod lsn;
pub mod node;
pub mod postgres_version;
pub(crate) mod problem;
pub(crate) mod setting;
mod store_id;
mod term;
mod time;

pub use coded_error::CodedError;
pub use lsn::{BadLsn, Lsn, Position, Timeline};
pub use node::{MemberId, NodeId};
pub use problem::{FixCommand, Problem, ProblemKey, Severity};
pub use store_id::{StoreId, StoreRelation};
pub use term::Term;
pub use time::Time;
