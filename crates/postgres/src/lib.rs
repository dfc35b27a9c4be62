//! A PostgreSQL server that we run ourselves.
//!
//! Hands without a head: everything here does what it is told, durably and
//! within a bound, and reports what it found. Whether it should is decided
//! elsewhere.
#![forbid(unsafe_code)]

pub mod blocking;
pub mod checkup;
pub mod command;
pub mod config;
pub mod error;
mod installed;
pub mod keyring;
pub mod layout;
pub mod perform;
pub mod programs;
pub mod quote;
pub mod roles;
pub mod salvage;
pub mod secrets;
pub mod sql;
pub mod unlogged;
pub mod version;
mod wal_end;
pub mod witness;

pub use error::{Error, Result};
pub use keyring::Keyring;
pub use layout::NodeDir;
pub use os::RunAs;
pub use programs::Programs;
pub use secrets::Secrets;
pub use wal_end::WalEnd;
