//! Raft without sockets, files or clocks: ticks, messages and bytes in, work out.
//!
//! The algorithm is the `raft` crate's; this crate gives it a log to read, turns
//! its `Ready` into work in the only order that is safe ("persist, then
//! speak"), and keeps its wire types out of sight: what travels and what is
//! stored are plain serde types, so bytes from a peer never reach a protobuf
//! parser.
//!
//! A [`RaftMachine`] is one Raft member, built from its stored [`MemoryLog`] and a [`RaftTiming`]. The caller feeds it ticks,
//! proposals and each [`Message`] from a peer. [`RaftMachine::work`] returns the [`ReadyWork`] to persist; once that is
//! durable, [`RaftMachine::finish`] returns the [`PersistedWork`]: messages to send and [`CommittedEntry`] entries to apply.
#![forbid(unsafe_code)]

mod abstention;
mod log;
mod machine;
mod message;

pub use log::MemoryLog;
pub use machine::{CommittedEntry, DropReason, PersistedWork, RaftMachine, RaftTiming, ReadId, ReadyWork};
pub use message::{Entry, HardState, Message, Snapshot, Voters};
