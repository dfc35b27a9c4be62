//! Changing the primary: detecting its failure, fencing it, and electing or naming its successor.

pub(crate) mod ballot;
pub(crate) mod damage;
pub(crate) mod fast_forward;
pub mod fencing;
pub(crate) mod handicap;
pub mod ranking;
pub(crate) mod stuck;
pub mod suspicion;
pub(crate) mod switchover;
pub(crate) mod volumes;
pub(crate) mod wal_trust;

pub use ballot::evidence;
pub use switchover::hand_over;
