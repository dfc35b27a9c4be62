//! Checks, stages and installs the data directory of a major upgrade or a restore in place.
//!
//! A [`Workspace`] holds the files. `manifest` lets another member stage the same directory, and `install` exchanges
//! it with the live one. `prepare` and [`PgUpgrade`] build an upgraded directory. `tasks` and `revert` combine these
//! into the steps that the controller requests.

mod findings;
mod flush;
mod install;
mod manifest;
mod pg_upgrade;
mod prepare;
mod private_server;
mod revert;
mod tasks;
#[cfg(test)]
mod tests;
pub mod upgrade_check;
mod workspace;

pub(super) use manifest::check_checksums;
pub use manifest::{CHUNK_BYTES, has_room};
pub use pg_upgrade::PgUpgrade;
pub use prepare::{initdb_like, prepare_upgrade, try_start};
pub use private_server::PrivateServer;
pub use workspace::{CATALOGS, MANIFEST, Workspace};
