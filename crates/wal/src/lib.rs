//! PostgreSQL's write-ahead log on disk: finds its end, stores it on a witness and copies it between members.
//!
//! An election cannot rely on `pg_last_wal_receive_lsn()`, which is NULL after a restart and goes backward
//! when a standby reconnects. [`scan_end`] therefore reads the WAL itself, with the server running or
//! stopped, and returns a [`WalEnd`]. A member reports that as its [`WalPosition`].
//!
//! The layers, from the bottom:
//!
//! - Formats: [`page`], [`record`], [`segment`], [`control_file`] (where a scan begins) and [`history`].
//! - `scan` finds the end over all timelines, and [`damage`] tells whether more WAL follows it. [`hint_bits`] tells
//!   whether a rewind is safe, and [`commits`] whether it discards any, or why a file has shrunk.
//! - Repairs of `pg_wal`: [`timelines`], [`between`], [`partial`], [`spare`], [`half_streamed`] and
//!   [`unfinished`]. Only the last two change existing WAL, and only while the server is stopped.
//! - [`witness::WitnessStore`] holds the WAL of a member without a server. [`fetch`] reads from either kind
//!   of member and verifies the WAL before it enters a standby's `pg_wal`.
//!
//! Nothing here uses the network.
#![forbid(unsafe_code)]

pub mod between;
pub mod commits;
pub mod control_file;
pub mod damage;
mod error;
pub mod fetch;
pub mod half_streamed;
pub mod hint_bits;
pub mod history;
mod limits;
pub mod page;
pub mod partial;
mod position;
pub mod record;
mod scan;
pub mod segment;
pub mod spare;
#[cfg(test)]
mod tests;
pub mod timelines;
pub mod unfinished;
pub mod witness;

pub use error::{Error, WalError};
pub use limits::StandbyMinimums;
pub use position::WalPosition;
pub use record::Record;
pub use scan::{CleanShutdown, ScanStart, WalEnd, clean_shutdown, scan_end};
