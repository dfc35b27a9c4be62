//! A whole cluster on one machine, for `tanist playground`, `tanist demo` and the tests.
//!
//! [`layout::ClusterOptions`] become a [`layout::Plan`] of ports and directories. A [`LocalCluster`] creates the files of that
//! plan, and starts and stops its processes, optionally in network namespaces ([`netns`]). [`clock`] shifts the
//! time of a node for drills, and [`volume`] gives it a WAL volume that can fail.
//!
//! Layers, from the bottom up: `error`; `netns` and `processes`; `layout`; `provision` and `volume`;
//! `local_cluster`; `document` and `clock`.

pub mod clock;
mod document;
mod error;
pub mod layout;
mod local_cluster;
pub mod netns;
pub mod processes;
mod provision;
pub mod volume;

pub use document::{Document, NodeDocument, ProxyDocument};
pub use error::{PlaygroundError, dir_error};
pub use local_cluster::{HEALTHY_LIMIT, LocalCluster};
