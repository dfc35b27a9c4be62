//! The rotation of the cluster's passwords and API token, as pure state and steps.

pub mod state;
pub mod steps;
