//! Runs certificate and password rotations, whose steps `failover::operation` decides.

pub(crate) mod certificates;
pub(crate) mod coordinator;
pub(crate) mod members;
pub(crate) mod passwords;
