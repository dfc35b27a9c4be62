//! Which cells to run, and where.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use crate::cell::{Cell, all};

/// What is to be run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// Where clusters are made; each has a directory there.
    pub dir: PathBuf,
    /// Tanist's program; `None` is this one.
    pub binary: Option<PathBuf>,
    /// PostgreSQL's programs; `None` finds the newest.
    pub pg_bin: Option<PathBuf>,
    /// The lines of all runs.
    pub state: PathBuf,
    /// The table, if one is wanted.
    pub table: Option<PathBuf>,
    /// What the program was made of.
    pub commit: String,
    /// Only cells whose name holds one of these; all without any.
    pub only: Vec<String>,
    /// Those that have passed before, too.
    pub again: bool,
    /// No cell is begun after this.
    pub time: Option<Duration>,
    /// How many cells run at once, each on its own cluster.
    pub jobs: NonZeroU8,
}

impl RunOptions {
    /// The cells that are meant and not impossible.
    #[must_use]
    pub fn cells(&self) -> Vec<Cell> {
        let meant = |c: &Cell| self.only.is_empty() || self.only.iter().any(|o| c.id().contains(o.as_str()));
        all().into_iter().filter(|c| c.impossible().is_none()).filter(meant).collect()
    }
}
