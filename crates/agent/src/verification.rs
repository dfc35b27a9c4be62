//! Compares the members' copies of the database. The crate `verify` makes the decisions.
//!
//! The primary's `coordinator` takes a `walk` through the files, and `calls` the members to read them. Each member
//! keeps the result in its `ledger`.

pub mod calls;
pub(crate) mod coordinator;
pub(crate) mod ledger;
pub(crate) mod rebuild_check;
mod walk;
