//! Operating-system services that the guard, the WAL reader and the agent share.
//!
//! [`durable`] changes small files so that a power loss leaves either the old or the new content.
//! [`RunAs`] is the user that owns those files and runs PostgreSQL.
#![forbid(unsafe_code)]

pub mod durable;
mod error;
mod net;
mod process;
pub mod sync;
mod user;

pub use error::{Error, Result};
pub use net::is_loopback;
pub use process::last_lines;
pub use user::{DEFAULT_SERVER_USER, RunAs};
