//! A whole cluster on one machine, for `tanist playground`, `tanist demo` and the tests.
//!
//! [`layout::Options`] become a [`layout::Plan`] of ports and directories. A [`Stage`] creates the files of that
//! plan, and starts and stops its processes, optionally in network namespaces ([`netns`]). [`fault`] breaks a
//! running cluster through process IDs, links and files.

pub mod document;
pub mod fault;
pub mod layout;
pub mod netns;
pub mod processes;
mod provision;
pub mod proxy;
pub mod stage;

pub use stage::{Stage, StageError};
