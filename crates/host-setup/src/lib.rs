//! Sets up and releases a host: init, join, adopt, restore, release, check, and enrollment through seeds.
//!
//! [`host`] holds the commands that run once for a host. [`mounts`] and [`preflight`] check it before each start.
#![forbid(unsafe_code)]

pub mod host;
pub mod mounts;
pub mod preflight;
