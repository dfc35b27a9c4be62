//! Where the servers are: what the agents report, and the routing table that each thread derives from it.

#[cfg(test)]
mod fixtures;
pub(crate) mod hba_source;
pub(crate) mod known_agents;
pub(crate) mod lease_gate;
mod leases;
pub(crate) mod reachability;
pub(crate) mod role_lookup;
pub(crate) mod routing;
pub(crate) mod subscription;
