//! Checks against real servers each assumption that the protocol and the simulator make about PostgreSQL.
//!
//! `docs/internals/conformance.md` maps the assumptions to the tests. `TANIST_TEST_PG_BIN` selects
//! another PostgreSQL version. These tests do not cover Tanist: a failure means that our model of PostgreSQL
//! is wrong.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod harness;
mod hint_bits;
#[path = "../real/mod.rs"]
mod real;

mod crash;
mod fences;
mod orphans;
mod rewind;
mod stream;
mod sync_names;
mod sync_wait;
mod table;
mod timelines;
mod torn;
mod upstream;
mod xact;
