//! Raft without sockets, files or clocks.
//!
//! The `raft` crate provides the algorithm. This crate gives it a log, makes the caller persist state before
//! sending the messages that depend on it, and replaces its protobuf messages with plain serde types.
//!
//! A [`RaftMachine`] is one Raft member, built from its stored [`MemoryLog`] and a [`RaftTiming`]. The caller
//! feeds it ticks, proposals and each [`Message`] from a peer. [`RaftMachine::work`] returns the
//! [`ReadyWork`] to persist; once that is durable, [`RaftMachine::finish`] returns the [`PersistedWork`]:
//! messages to send and [`CommittedEntry`] entries to apply.
#![forbid(unsafe_code)]

mod abstention;
mod cut_off;
mod log;
mod machine;
mod message;

pub use log::MemoryLog;
pub use machine::{CommittedEntry, DropReason, PersistedWork, RaftMachine, RaftTiming, ReadId, ReadyWork};
pub use message::{Entry, HardState, Message, Snapshot, Voters};
