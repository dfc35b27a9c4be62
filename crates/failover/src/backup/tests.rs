//! Tests of the backup decisions.

mod restores;
mod runs;
