//! Drives pgBackRest: takes backups, reads the repository, restores, and proves that a restore works.
//!
//! This crate acts and reports; `failover::backup` decides. A [`Pgbackrest`] stands for one stanza of one
//! repository, and a [`Recovery`] replays WAL into restored files. Only child processes touch the repository,
//! because a network file system can hang. They end when their future is dropped.
//!
//! | Layer | Job |
//! |---|---|
//! | `verify` | The marker and the restore test |
//! | `take`, `restore`, `recovery` | Backups and expiry; restoring files; the private server |
//! | `check`, `catalog` | Whether a repository can be used; what it holds |
//! | `config`, `pgbackrest`, `process` | Configuration, command lines, child processes |
#![forbid(unsafe_code)]

mod catalog;
mod check;
mod config;
mod error;
mod pgbackrest;
mod process;
mod recovery;
mod restore;
mod take;
mod verify;

pub use catalog::Tablespace;
pub use error::{Error, Result};
pub use pgbackrest::{Pgbackrest, Report};
pub use recovery::{Purpose, Reached, Recovery};
pub use verify::{remove_scratch, write_marker};
