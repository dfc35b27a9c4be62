//! How this node creates, joins and leaves a cluster, and how it admits others.

pub(crate) mod admit;
pub(crate) mod bootstrap;
pub(crate) mod etcd_access;
pub(crate) mod first_commit;
pub(crate) mod follow;
pub(crate) mod force_new_store;
pub(crate) mod join;
pub(crate) mod open_store;
pub(crate) mod other_store;
pub(crate) mod removal;
pub(crate) mod retired_store;
pub(crate) mod start_error;
pub(crate) mod startup;
