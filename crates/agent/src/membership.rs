//! How this node creates, joins and leaves a cluster, and how it admits others.

pub mod admit;
pub mod bootstrap;
pub mod etcd_access;
pub mod first_commit;
pub(crate) mod follow;
pub mod force_new_store;
pub mod join;
pub mod open_store;
pub(crate) mod other_store;
pub(crate) mod removal;
pub mod retired_store;
pub mod start_error;
pub(crate) mod startup;
