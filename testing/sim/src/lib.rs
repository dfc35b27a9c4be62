//! A deterministic simulator of a whole cluster, in one thread and in virtual time.
//!
//! The real `failover`, `cluster`, `consensus` and `route` code runs against models of PostgreSQL,
//! disks, links, clocks and clients.
//!
//! ```text
//!   seed ──▶ generate ──▶ scenario (text) ──▶ run ──▶ World ◀── invariants, after every event
//!                              ▲                        │
//!                           shrink ◀───── Failure ◀─────┘
//! ```
//! A scenario (`scenarios/*.scenario`) lists commands, faults and their expected results. [`run`]
//! plays one and returns the final [`World`], and a [`ScenarioFailure`] if an invariant or an expectation did
//! not hold. [`generate()`] makes a random scenario from a seed, so every failure can be read, reduced
//! with [`shrink()`] and kept as a file. A [`mutation`] is a deliberate bug that must be caught.
//!
//! Each layer uses only those below it:
//!
//! | layer | contents |
//! |---|---|
//! | `founding`, `backups` | separate simulations of the founding rule and of backups, run as unit tests |
//! | `generate` | random scenarios |
//! | `scenario` | the interpreter and the shrinker |
//! | `event_loop` | dispatches each event |
//! | `fault` | one file for each kind of fault |
//! | `actor` | the behavior of agents, guards, servers, the store, proxies and clients |
//! | `invariant` | the checks I1 to I17 and F1 to F8 |
//! | `world` | all state, and the event queue |
//! | `state` | the data of each component, and the event types |
//! | `base` | time, randomness, disk, network and WAL models, the scenario syntax |

mod actor;
#[cfg(test)]
mod backups;
mod base;
mod event_loop;
mod fault;
#[cfg(test)]
mod founding;
mod generate;
mod invariant;
#[cfg(test)]
mod rotations;
mod scenario;
mod state;
mod world;

pub use base::mutation;
pub use base::rng::Rng;
pub use generate::bad_member::with_bad_member;
pub use generate::front::generate_with_proxies;
pub use generate::promises::generate_with_promises;
pub use generate::{cutover, generate};
pub use scenario::runner::{ScenarioFailure, check, run};
pub use scenario::shrink::shrink;
pub use world::{RunCounters, World};
