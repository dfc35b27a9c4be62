//! A term: one leader, one timeline, one number that only the store gives out.

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};

/// Counts leaderships. 0 means that nobody has led yet. Bumped only by an
/// accepted `BeginTerm` (or a claim), so no two leaders share one.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Display,
)]
#[serde(transparent)]
#[debug("t{_0}")]
pub struct Term(pub u64);

impl Term {
    /// The term after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}
