//! Background tasks that observe this host and the primary, and report to the main loop.

pub(crate) mod checkup;
pub(crate) mod disk_watch;
mod initial_keys;
pub(crate) mod overrides;
pub(crate) mod primary_probe;
pub mod probes;
pub(crate) mod routers;
pub(crate) mod stamp;
pub(crate) mod store_watch;
