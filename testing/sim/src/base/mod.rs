//! Building blocks that do not depend on the world: time, randomness, device models and the scenario syntax.

pub mod clock;
pub mod disk;
pub mod mutation;
pub mod network;
pub mod rng;
pub mod server;
pub mod staging;
pub mod syntax;
pub mod wal;
