//! The rotation of the cluster's passwords and API token, as pure state and steps.

pub(crate) mod state;
pub(crate) mod steps;
