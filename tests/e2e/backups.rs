//! Backups, restore tests and restores with pgBackRest, through the command line.

mod azure;
mod backlog;
pub mod commands;
pub mod damage;
pub mod host;
mod options;
mod recovery;
pub mod repository;
mod restores;
mod runs;
mod s3;
pub mod source;
