//! Replication within a term: which standbys are synchronous, and how a standby follows the primary.

mod attach_order;
pub(crate) mod discard;
pub(crate) mod isolation;
pub(crate) mod pause;
pub(crate) mod reclone;
pub mod rejoin;
pub mod replay;
pub mod sync_standbys;
pub(crate) mod upstream;
