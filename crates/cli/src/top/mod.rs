//! `top`: the dashboard in a terminal.
//!
//! `poll` queries the agents, `frame` draws the `TopState` into a ratatui buffer as a pure function, and
//! `screen` owns the terminal and sends it what changed. `run` is the event loop.

mod activity;
mod events;
mod frame;
mod line;
mod metrics;
mod poll;
mod rates;
mod run;
mod screen;
mod servers;
mod state;
#[cfg(test)]
mod tests;

pub use run::{Section, once, run};
