//! Which cells to run, and where.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use crate::cell::{Cell, all};

#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The parent directory of the test clusters.
    pub dir: PathBuf,
    /// The `tanist` binary; `None` means the current executable.
    pub binary: Option<PathBuf>,
    /// The PostgreSQL bin directory; `None` selects the newest installation.
    pub pg_bin: Option<PathBuf>,
    /// The JSON Lines file with the results of all runs.
    pub state: PathBuf,
    /// Where to write the Markdown page.
    pub table: Option<PathBuf>,
    /// The commit from which the binary was built.
    pub commit: String,
    /// Runs only cells whose names contain one of these strings, or all cells if empty.
    pub only: Vec<String>,
    /// Repeats cells that have already passed.
    pub again: bool,
    /// Kills the primary during a lasting fault, if the status promises to tolerate that.
    pub second_failure: bool,
    /// The time limit of the run. A cell is not started if its fault would last beyond it.
    pub time: Option<Duration>,
    /// How many cells run at once, each on its own cluster.
    pub jobs: NonZeroU8,
}

impl RunOptions {
    /// The selected cells, without those that do not apply.
    #[must_use]
    pub fn cells(&self) -> Vec<Cell> {
        let meant = |c: &Cell| self.only.is_empty() || self.only.iter().any(|o| c.id().contains(o.as_str()));
        all().into_iter().filter(|c| c.impossible().is_none()).filter(meant).collect()
    }
}
