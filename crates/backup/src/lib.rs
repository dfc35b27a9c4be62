//! Drives pgBackRest: takes backups, reads the repository, restores, and proves that a restore works.
//!
//! This crate acts and reports; `failover::backup` decides. A [`Pgbackrest`] stands for one stanza of one
//! repository, and a [`Recovery`] replays WAL into restored files. Only child processes touch the repository,
//! because a network file system can hang. They end when their future is dropped.
//!
//! | Layer | Job |
//! |---|---|
//! | `verify`, `in_place`, `integrity` | The marker and the restore test; a restore beside a running member; verifying the repository's files |
//! | `take`, `expire`, `restore`, `recovery` | Backups; retention; restoring files; the private server |
//! | `check`, `catalog` | Whether a repository can be used; what it holds |
//! | `config`, `pgbackrest`, `process` | Configuration, command lines, child processes |
#![forbid(unsafe_code)]

mod catalog;
mod check;
mod config;
mod error;
mod expire;
mod in_place;
mod integrity;
mod pgbackrest;
mod process;
mod recovery;
mod restore;
mod stanza;
mod take;
mod verify;

pub use catalog::{Scope, Tablespace};
pub use config::key_fingerprint;
pub use error::{Error, Result};
pub use in_place::{InPlace, require_room_beside};
pub use pgbackrest::{ListedDirectories, Pgbackrest, Report, WARNING};
pub use recovery::{Purpose, Reached, Recovery};
pub use take::Interrupted;
pub use verify::{remove_scratch, write_marker};
