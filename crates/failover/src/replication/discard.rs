//! Decides whether the commits that a rewind or re-clone discards may have been acknowledged.

use cluster::lineage::term_of;
use cluster::{ClusterState, Durability, Lineage};

/// Whether a client may have seen a commit succeed that only a diverged member with this history has. After an
/// ordinary failover in the quorum modes, such commits were still waiting for a standby.
#[must_use]
pub fn may_discard_acknowledged(state: &ClusterState, lineage: &Lineage) -> bool {
    let elections = state.own_elections();
    let Some(term) = term_of(lineage.timeline, elections).filter(|_| lineage.is_legal(elections)) else {
        return true;
    };
    let is_adopted = elections.iter().any(|election| election.adopts_parent && election.term == term);
    is_adopted
        || state.standby().is_some()
        || state.settings.durability == Durability::Async
        || state.last_lossy_term().is_some_and(|lossy| lossy > term)
}
