//! Runs cluster-wide operations.
//!
//! `coordinator` runs certificate and password rotations, whose steps `failover::operation` decides. `cutover` runs
//! the background work of `upgrade` and `restore`, which start through `cutover_plan`.

pub(crate) mod certificates;
pub(crate) mod coordinator;
pub(crate) mod cutover;
pub(crate) mod cutover_plan;
pub(crate) mod members;
pub(crate) mod passwords;
mod restore;
mod upgrade;
