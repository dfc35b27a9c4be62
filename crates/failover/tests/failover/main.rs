//! What agents decide, on moments in the life of a cluster.

mod clarifications;
mod detection;
mod leases;
mod opening;
mod operations;
mod rds;
mod reinit;
mod rejoining;
mod restarts;
mod standby;
mod vip;
mod volumes;
