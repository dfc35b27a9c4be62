//! Checks what clients were told against what the servers hold.
//!
//! A test records each write as an [`Operation`] in a [`History`]; the list and register workloads
//! use the types in [`append`] and [`register`]. The functions in [`invariant`] take that record, and
//! the data read back from the members, and return the violations. [`gap`] measures write downtime.
//!
//! This crate does no I/O: the caller records the history and reads the members.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

pub mod append;
pub mod gap;
mod history;
pub mod invariant;
pub mod register;

pub use history::{CommitOutcome, History, Operation};
