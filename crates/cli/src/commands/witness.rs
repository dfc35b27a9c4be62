//! `witness`: the same as `run`. The host's configuration says that there is no PostgreSQL.

pub use super::run::{Args, run};
