//! Recognizes the history of a server that an operator promoted without an election.
//!
//! Up to that promotion, its WAL is the cluster's own, and may hold the only copy of acknowledged commits. The
//! position of the promotion therefore counts in elections. Commits after it were not supervised.

use crate::member::MemberState;
use crate::mutant::{Mutant, on};
use crate::protocol::lineage::{Lineage, TIMELINE_STRIDE, term_of};
use crate::report::ServerReport;
use crate::state::{ClusterState, SALVAGE_LEVEL};
use crate::types::{Lsn, Position, Term, Timeline};

/// The beginning of the reason for which a manually promoted voter is quarantined.
pub const QUARANTINE_PREFIX: &str = "its server was promoted manually";

/// A history with more consecutive manual promotions is not recognized, and has no position.
const PROMOTIONS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManualPromotion {
    /// The part of the history that elections account for.
    pub supervised: Lineage,
    /// The end of that part.
    pub position: Position,
}

impl ManualPromotion {
    /// Whether `server`, whose history this describes, may have committed anything since.
    #[must_use]
    pub fn may_have_commits(&self, server: &ServerReport) -> bool {
        let is_single = server.lineage.ancestors.len() == self.supervised.ancestors.len() + 1;
        !(is_single && server.timeline_has_no_commits)
    }
}

impl ClusterState {
    /// The manual promotion with which `lineage` left the history of this cluster, if any.
    #[must_use]
    pub fn manual_promotion(&self, lineage: &Lineage) -> Option<ManualPromotion> {
        let elections = self.own_elections();
        let parent = lineage.ancestors.last()?.timeline;
        let is_elected = elections.iter().rev().any(|e| (e.parent_tli, e.tli) == (parent, lineage.timeline));
        if is_elected || self.standby().is_some() || lineage.is_legal(elections) {
            return None;
        }
        let mut supervised = lineage.clone();
        for _ in 0..PROMOTIONS_MAX {
            let branch = supervised.ancestors.pop()?;
            let first_manual = core::mem::replace(&mut supervised.timeline, branch.timeline);
            if !supervised.is_legal(elections) {
                continue;
            }
            // A later timeline may come from an election that an outdated store does not know.
            if first_manual.0 >= self.tli_next {
                return None;
            }
            // The histories from before a major upgrade share its first timeline ID.
            let term = elections.iter().rfind(|election| election.tli == branch.timeline)?.term;
            let position = Position::new(term, branch.end);
            return Some(ManualPromotion { supervised, position });
        }
        None
    }

    /// The manual promotion in the data directory of a member that last followed the primary of `attached`. That
    /// excludes a standby which is replaying an adopted timeline from its primary.
    #[must_use]
    pub fn own_manual_promotion(&self, server: &ServerReport, attached: Term) -> Option<ManualPromotion> {
        if server.sysid != self.sysid || self.is_superseded(server) {
            return None;
        }
        let manual = self.manual_promotion(&server.lineage)?;
        let is_streamed = self.elections.iter().any(|e| {
            e.adopts_parent
                && e.base == manual.position
                && e.parent_tli >= server.lineage.timeline
                && attached >= e.term
        });
        if is_streamed { None } else { Some(manual) }
    }

    /// Makes the manually promoted voters count again. An election may need their WAL, or have no other candidate.
    /// Those that it does not elect return to quarantine.
    pub(crate) fn release_manually_promoted(&mut self) {
        for member in self.members.values_mut().filter(|_| self.level >= SALVAGE_LEVEL) {
            if matches!(&member.state, MemberState::Quarantined { why } if why.starts_with(QUARANTINE_PREFIX))
            {
                member.state = MemberState::Voter;
            }
        }
    }

    /// The position that elections compare, for WAL with this history whose last record is on `timeline`.
    #[must_use]
    pub fn position_of(&self, lineage: &Lineage, timeline: Timeline, end: Lsn) -> Option<Position> {
        if let Some(manual) = self.manual_promotion(lineage)
            && end > manual.position.lsn
            && !on(Mutant::ManualUnplaced)
        {
            return Some(manual.position);
        }
        term_of(timeline, self.own_elections()).map(|term| Position::new(term, end))
    }

    /// The timeline onto which a candidate on `parent` is promoted. Repeated manual promotions can overtake `tli_next`.
    #[must_use]
    pub fn timeline_after(&self, parent: &Lineage) -> Timeline {
        if parent.timeline.0.saturating_add(1) < self.tli_next || self.manual_promotion(parent).is_none() {
            return Timeline(self.tli_next);
        }
        Timeline(parent.timeline.0.saturating_add(TIMELINE_STRIDE))
    }
}
