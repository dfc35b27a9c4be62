//! Reports on the server: the periodic probe, statistics and diagnostics.

pub mod collations;
pub mod copy;
pub mod databases;
pub mod diagnostics;
pub mod discarded;
pub mod extensions;
mod pause;
pub mod probe;
mod recovery;
mod reply_age;
pub mod stats;
pub mod unlogged;
pub mod volumes;
mod write_check;
