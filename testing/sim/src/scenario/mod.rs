//! Runs scenarios against a world, and shrinks those that fail.

mod advice;
mod late_state;
pub mod outage;
mod promise;
pub mod runner;
pub mod shrink;
