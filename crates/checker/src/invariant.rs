//! The invariants of docs/internals/protocol.md that a client's history can show to be broken, one to a file.

pub mod ack_durable;
pub mod append;
pub mod no_resurrect;
pub mod one_acker;
pub mod register;
