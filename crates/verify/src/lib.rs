//! Compares the members' copies of the database, and decides which of them is damaged. The crate reads no file and
//! no clock.
//!
//! Each member reads its own files from disk and reduces every page to a [`Page`]. A disk lags behind the shared
//! buffers, so two copies are compared only where the LSNs show that both must have the same version of a page.
//!
//! | Module | Job |
//! |---|---|
//! | [`run`] | the scope, progress, pace and schedule of a verification |
//! | [`ledger`] | what a member remembers about its own copy |
//! | [`compare`] | which pages differ, and who is to blame |
//! | [`files`] | the names and sizes of data files, and the order in which they are read |
//! | [`page`], [`commit_status`] | the formats of PostgreSQL's pages |
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

mod checksum;
pub mod commit_status;
pub mod compare;
pub mod files;
pub mod ledger;
pub mod page;
pub mod run;

pub use page::Page;

/// The compatibility level from which agents answer the calls of a verification.
pub const LEVEL: u32 = 7;
