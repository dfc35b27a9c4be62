//! Where the cluster state is kept: one state, one judge, several ways to agree.
//!
//! A store gives three things: `submit` (a command is applied in one order
//! everywhere, or refused, or its fate is unknown), `watch` (the newest state
//! this node knows), and `read` (a state no older than the moment of asking).
//! The judge is always `ClusterState::apply`.
//!
//! [`Store`] is that handle. It passes requests to one of three backends: [`embedded`] (Raft among the agents),
//! [`etcd`] or [`memory`]. The first two encode commands and snapshots with [`record`], and all three pass
//! [`conformance`].
//!
//! Never decides anything, and writes nothing while nothing changes.
#![forbid(unsafe_code)]

pub mod conformance;
mod disk;
pub mod embedded;
pub mod etcd;
mod handle;
pub mod memory;
pub mod record;

pub use handle::{ELSEWHERE, READ_LIMIT, REPEAT, SUBMIT_LIMIT, Store, StoreStatus, SubmitError};
