//! The handlers of `/v1`.

pub(crate) mod certificates;
pub(crate) mod diagnostics;
pub(crate) mod drill;
pub(crate) mod events;
pub(crate) mod join_tokens;
pub(crate) mod members;
pub(crate) mod new_store;
pub(crate) mod operations;
pub(crate) mod rds;
pub(crate) mod secrets;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod site;
pub(crate) mod stats;
pub(crate) mod status;
pub(crate) mod switchover;
pub(crate) mod tags;
mod timeline;
