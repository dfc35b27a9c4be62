//! `top`: the dashboard's five answers in a terminal.
//!
//! `watch` asks the agents, `frame` lays out what they said as a pure function,
//! `paint` sends what changed, and `screen` has the terminal and gives it back.

mod cells;
mod doing;
mod events;
mod frame;
mod paint;
mod pulse;
mod run;
mod screen;
mod servers;
#[cfg(test)]
mod tests;
mod watch;

pub use run::{once, run};
