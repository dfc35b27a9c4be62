//! Raft without sockets, files or clocks: ticks, messages and bytes in, work out.
//!
//! The algorithm is the `raft` crate's; this crate gives it a log to read, turns
//! its `Ready` into work in the only order that is safe ("persist, then
//! speak"), and keeps its wire types out of sight: what travels and what is
//! stored are plain serde types, so bytes from a peer never reach a protobuf
//! parser.
//!
//! A [`Machine`] is one Raft member, built from its stored [`Log`] and a [`Tuning`]. The caller feeds it ticks,
//! proposals and each [`Message`] from a peer. [`Machine::work`] returns the [`Work`] to persist; once that is
//! durable, [`Machine::finish`] returns the [`Rest`]: messages to send and [`Committed`] entries to apply.
#![forbid(unsafe_code)]

mod abstention;
mod log;
mod machine;
mod message;

pub use log::Log;
pub use machine::{Committed, Dropped, Machine, ReadId, Rest, Tuning, Work};
pub use message::{Entry, HardState, Message, Snapshot, Voters};
