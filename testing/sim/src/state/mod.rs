//! The data of each simulated component, and the events that can be queued. Behavior is in `actor`.

pub mod action;
pub mod client;
pub mod event;
pub mod front;
pub mod history;
pub mod host;
pub mod raft;
pub mod repository;
pub mod store;
pub mod stream;
pub mod trace;
