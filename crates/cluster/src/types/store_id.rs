//! The identity of the store, which changes when an operator forces a new one.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Which store a state comes from. One that was founded anew after the loss of its
/// majority is another one, and whoever comes back with the old has to give way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{generation}-{:04x}", id & 0xffff)]
pub struct StoreId {
    /// Counts how often it was founded; 0 before there is a cluster.
    pub generation: u64,
    /// Random, given at the founding: two that were founded apart differ.
    pub id: u64,
}

/// What a state, or a report, of another store means to whoever is in `ours`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreRelation {
    /// The same one, or one side knows none yet.
    Same,
    /// It was given up: what is said there is of no meaning here.
    Older,
    /// Ours was given up.
    Newer,
    /// Two were founded apart from the same one, and neither may go before the other.
    Rival,
}

impl StoreId {
    /// How `theirs` stands to this one.
    #[must_use]
    pub fn relation_to(self, theirs: Self) -> StoreRelation {
        if self == theirs || self.generation == 0 || theirs.generation == 0 {
            return StoreRelation::Same;
        }
        match theirs.generation.cmp(&self.generation) {
            core::cmp::Ordering::Less => StoreRelation::Older,
            core::cmp::Ordering::Greater => StoreRelation::Newer,
            core::cmp::Ordering::Equal => StoreRelation::Rival,
        }
    }
}
