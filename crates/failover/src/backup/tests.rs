//! Tests of the backup decisions.

mod restores;
mod retention;
mod runs;
