//! Runs certificate and password rotations, whose steps `failover::operation` decides.

pub mod certificates;
pub mod coordinator;
pub mod members;
pub mod passwords;
