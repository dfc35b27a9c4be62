//! The keywords of the section `[pool]`.

use route::Mode;
use serde::Deserialize;

/// What becomes of a reader whose replica does not show in time what it must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Late {
    /// It is sent to the leader.
    Leader,
    /// Its statement fails (57014).
    Fail,
}

/// `Mode`, as it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolMode {
    /// Until the client leaves.
    Session,
    /// Until its transaction ends.
    Transaction,
    /// Until its statement ends.
    Statement,
}

impl From<PoolMode> for Mode {
    fn from(mode: PoolMode) -> Mode {
        match mode {
            PoolMode::Session => Mode::Session,
            PoolMode::Transaction => Mode::Transaction,
            PoolMode::Statement => Mode::Statement,
        }
    }
}

/// What may be read from a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReadConsistency {
    /// What it has. One that is cut off with this proxy, and was replaced, may show old data for some seconds.
    Relaxed,
    /// What was acknowledged before the statement came in, always; it waits while nobody can say so.
    Strict,
}
