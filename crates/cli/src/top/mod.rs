//! `top`: the dashboard's five answers in a terminal.
//!
//! `watch` asks the agents, `frame` lays out what they said as a pure function,
//! `paint` sends what changed, and `screen` has the terminal and gives it back.

mod cells;
mod doing;
mod events;
pub mod frame;
mod paint;
pub mod pulse;
pub mod run;
pub mod screen;
mod servers;
#[cfg(test)]
pub mod tests;
mod watch;
