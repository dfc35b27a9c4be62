//! The behavior of each simulated component, as event handlers on `World`.
//!
//! A handler may queue events or call another component's handlers directly.

pub mod action;
pub mod agent;
pub mod client;
mod cutover;
pub mod front;
pub mod guard;
pub mod operator;
pub mod postgres;
pub mod store;
