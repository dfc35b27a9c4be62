//! Work on a running cluster: restarts, scheduled tasks, upgrades, incident records, and forecasts of
//! what an operator's command would do.

pub mod forecast;
pub mod incidents;
pub(crate) mod level;
pub mod outage;
pub mod plans;
pub mod restart;
pub mod shutdown;
