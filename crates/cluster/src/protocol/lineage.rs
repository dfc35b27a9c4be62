//! Timeline histories, and whether a history is legal in this cluster.
//!
//! Two standbys that are promoted independently choose the same timeline ID, so an ID alone proves nothing. A
//! history is legal if a recorded election accounts for each timeline and switch point. Elections whose term
//! never opened count too, because commits can be acknowledged between the promotion and `Opened`.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::mutant::{Mutant, on};
use crate::protocol::election::Election;
use crate::types::{Lsn, Term, Timeline};

/// One line of a `.history` file: `timeline` was left at `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    pub timeline: Timeline,
    /// The switch point: the first byte that belongs to the next timeline.
    pub end: Lsn,
}

/// A server's timeline history: the ancestor timelines, oldest first, and the current one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    pub ancestors: Vec<Branch>,
    pub timeline: Timeline,
}

/// The timeline on which `initdb` leaves a fresh directory. Term 1 opens the next one.
pub const INITDB_TIMELINE: Timeline = Timeline(1);

/// Elections use every second timeline ID. A manually promoted standby takes the ID in between, so its WAL
/// cannot be mistaken for that of an elected primary.
pub(crate) const TIMELINE_STRIDE: u32 = 2;

impl Lineage {
    /// The history of a data directory right after `initdb`.
    #[must_use]
    pub fn initdb() -> Self {
        Self { ancestors: Vec::new(), timeline: INITDB_TIMELINE }
    }

    /// The point at which this history left `timeline`; `None` if that is not an ancestor.
    #[must_use]
    pub fn end_of(&self, timeline: Timeline) -> Option<Lsn> {
        self.ancestors.iter().find(|b| b.timeline == timeline).map(|b| b.end)
    }

    /// Whether `timeline` is the current timeline or an ancestor.
    #[must_use]
    pub fn contains(&self, timeline: Timeline) -> bool {
        self.timeline == timeline || self.end_of(timeline).is_some()
    }

    /// The timeline that contains the byte at `lsn`.
    #[must_use]
    pub fn owner_of(&self, lsn: Lsn) -> Timeline {
        self.ancestor_at(lsn).map_or(self.timeline, |branch| branch.timeline)
    }

    /// The ancestor that contains the byte at `lsn`. This runs for every WAL record, and a history can be long.
    #[must_use]
    pub fn ancestor_at(&self, lsn: Lsn) -> Option<&Branch> {
        self.ancestors.get(self.ancestors.partition_point(|branch| branch.end <= lsn))
    }

    /// How many of the oldest ancestors equal those in `others`.
    #[must_use]
    pub fn ancestors_in_common(&self, others: &[Branch]) -> usize {
        self.ancestors.iter().zip(others).take_while(|(own, other)| own == other).count()
    }

    /// Whether a server with this history, whose WAL ends at `end`, can follow the history `other` without a
    /// rewind.
    /// `end` is compared with the point at which `other` left this timeline, not with the latest switch point
    /// of `other`.
    #[must_use]
    pub fn can_follow(&self, end: Lsn, other: &Self) -> bool {
        let mut rest = self.ancestors.iter().skip(self.ancestors_in_common(&other.ancestors));
        let shared = rest.all(|b| other.end_of(b.timeline) == Some(b.end));
        let newest_fits = match other.end_of(self.timeline) {
            Some(switch) => end <= switch,
            None => self.timeline == other.timeline,
        };
        shared && newest_fits
    }

    /// The first position at which this history differs from `other`; `None` if it does not, or if they have no
    /// timeline in common.
    #[must_use]
    pub fn fork_from(&self, other: &Self) -> Option<Lsn> {
        let timelines = self.ancestors.iter().map(|branch| branch.timeline).chain([self.timeline]);
        let mut fork = None;
        for timeline in timelines.take_while(|timeline| other.contains(*timeline)) {
            let (own_end, other_end) = (self.end_of(timeline), other.end_of(timeline));
            fork = own_end.into_iter().chain(other_end).min();
            if own_end != other_end {
                break;
            }
        }
        fork
    }

    /// The position at which WAL with this history, which ends at `end`, leaves its last timeline in common with
    /// `other`; `None` if there is no such timeline.
    #[must_use]
    pub fn common_end(&self, end: Lsn, other: &Self) -> Option<Lsn> {
        let timelines = self.ancestors.iter().map(|branch| branch.timeline).chain([self.timeline]);
        let common = timelines.take_while(|timeline| other.contains(*timeline)).last()?;
        let own_end = self.end_of(common).unwrap_or(end);
        Some(other.end_of(common).map_or(own_end, |end| end.min(own_end)))
    }

    /// Whether an election accounts for every timeline switch in this history.
    ///
    /// Empty placeholder timelines are ignored, and so is the history before the first of the `elections`, or before
    /// one that adopted the timeline of a manual promotion.
    #[must_use]
    pub fn is_legal(&self, elections: &[Election]) -> bool {
        let adoption = elections.iter().rposition(|e| e.adopts_parent && self.contains(e.tli));
        let elections = elections.get(adoption.unwrap_or(0)..).unwrap_or_default();
        let root = elections.first().map(|first| first.parent_tli);
        if root == Some(self.timeline) {
            return true;
        }
        // A timeline that ends where its parent ends contains no WAL.
        let mut real = self.ancestors.clone();
        real.dedup_by_key(|b| b.end);
        let adopted = real.iter().position(|b| Some(b.timeline) == root).unwrap_or(0);
        real.drain(..adopted);
        let children = real.iter().skip(1).map(|b| b.timeline).chain([self.timeline]);
        let steps_legal = real.iter().zip(children).all(|(parent, child)| {
            elections
                .iter()
                .filter(|e| e.opened.is_some() || !on(Mutant::JudgedByOpened))
                .any(|e| e.tli == child && e.parent_tli == parent.timeline && e.admits_switch(parent.end))
        });
        let root_legal = match real.first() {
            Some(b) => known_root(b.timeline, elections),
            None => known_root(self.timeline, elections),
        };
        steps_legal && root_legal
    }
}

/// A history must begin on the timeline of the first election, or on its parent.
fn known_root(timeline: Timeline, elections: &[Election]) -> bool {
    elections.first().is_some_and(|first| first.parent_tli == timeline || first.tli == timeline)
}

/// The term that created `timeline`. The timeline of `initdb` or of an adopted database has term 0.
#[must_use]
pub fn term_of(timeline: Timeline, elections: &[Election]) -> Option<Term> {
    if let Some(e) = elections.iter().rev().find(|e| e.tli == timeline) {
        return Some(e.term);
    }
    elections.first().filter(|first| first.parent_tli == timeline).map(|_| Term(0))
}
