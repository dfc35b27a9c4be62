//! Backups, restore tests and restores with pgBackRest, through the command line.

mod commands;
mod host;
mod repository;
mod restores;
mod runs;
mod s3;
mod source;
