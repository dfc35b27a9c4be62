//! Backups, restore tests and restores with pgBackRest, through the command line.

mod azure;
mod backlog;
mod commands;
mod damage;
mod host;
mod options;
mod recovery;
mod repository;
mod restores;
mod runs;
mod s3;
mod source;
