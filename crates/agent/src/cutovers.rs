//! The work around the pause of a major upgrade or a restore in place.
//!
//! An operation starts through `plan`. `jobs` runs the background work of `upgrade` and `restore`, and `calls`
//! connects the members. `leftovers` and `lost_slots` report what an operation has left behind.
//! All share a `CutoverService`.

pub mod calls;
pub(crate) mod jobs;
pub(crate) mod leftovers;
pub(crate) mod lost_slots;
mod names;
pub mod plan;
mod restore;
mod restore_stage;
pub(crate) mod service;
mod undo;
mod upgrade;
