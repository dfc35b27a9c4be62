//! Carries out the controller's decisions on this host.

pub(crate) mod archive;
pub(crate) mod background_warming;
mod clone;
pub(crate) mod context;
mod cutover;
pub(crate) mod executor;
pub(crate) mod hooks;
mod readers;
pub(crate) mod routing;
pub(crate) mod shutdown;
pub(crate) mod slot_copies;
mod standby_cluster;
pub(crate) mod vip;
mod warming;
mod witness;
