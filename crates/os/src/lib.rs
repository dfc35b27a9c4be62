//! Operating-system services and types that several crates share.
//!
//! [`durable`] changes small files so that a power loss leaves either the old or the new content.
//! [`RunAs`] is the user that owns those files and runs PostgreSQL. Both fail with an [`Error`].
//! [`private`] keeps files with secrets from other users.
//! [`sync`] has a mutex that ignores poisoning, [`is_loopback`] classifies an address, [`last_lines`] summarises
//! the output of a failed child process, and [`Fault`] lists what a drill can inject on a host.
#![forbid(unsafe_code)]

pub mod durable;
mod error;
mod fault;
mod net;
pub mod private;
mod process;
pub mod sync;
mod user;

pub use error::{Error, Result};
pub use fault::Fault;
pub use net::is_loopback;
pub use process::last_lines;
pub use user::{DEFAULT_SERVER_USER, RunAs};

/// Defined here because the optimized test build keeps the debug assertions of this crate.
pub const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);
