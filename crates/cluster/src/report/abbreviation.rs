//! Keeps a heartbeat small, however long the timeline history is.
//!
//! Each report names the beginning of a history that its sender knows. Other members omit that part from their reports
//! to it, and it puts the part back on receipt, so no decision ever sees an abbreviated history. An earlier release
//! names none, and therefore receives whole reports.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::protocol::lineage::{Branch, Lineage};

/// The newest ancestors are never part of a prefix, because not every member knows them during a change of primary.
const NEWEST: usize = 2;

/// Identifies the oldest ancestors in a timeline history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPrefix {
    length: usize,
    digest: u64,
}

impl HistoryPrefix {
    /// `None` if the history is too short to be abbreviated.
    #[must_use]
    pub fn of(lineage: &Lineage) -> Option<Self> {
        let length = lineage.ancestors.len().saturating_sub(NEWEST);
        if length == 0 {
            return None;
        }
        Some(Self { length, digest: digest(lineage.ancestors.get(..length)?) })
    }

    fn find<'a>(self, known: impl Iterator<Item = &'a Lineage>) -> Option<&'a [Branch]> {
        known
            .filter_map(|lineage| lineage.ancestors.get(..self.length))
            .find(|all| digest(all) == self.digest)
    }
}

/// What has been omitted from the histories in a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abbreviation {
    prefix: HistoryPrefix,
    /// For each history, how many ancestors of the prefix.
    counts: Vec<usize>,
}

impl Abbreviation {
    /// Removes from `histories` what they share with `prefix`, unless no `known` history has that prefix.
    pub fn apply<'a, 'b>(
        prefix: HistoryPrefix,
        known: impl Iterator<Item = &'a Lineage>,
        histories: impl Iterator<Item = &'b mut Lineage>,
    ) -> Option<Self> {
        let ancestors = prefix.find(known)?;
        let mut counts = Vec::new();
        for history in histories {
            let count = history.ancestors_in_common(ancestors);
            history.ancestors.drain(..count);
            counts.push(count);
        }
        Some(Self { prefix, counts })
    }

    /// Puts the omitted ancestors back. If it returns false, the histories must not be used.
    #[must_use]
    pub fn expand<'a, 'b>(
        &self,
        known: impl Iterator<Item = &'a Lineage>,
        histories: impl Iterator<Item = &'b mut Lineage>,
    ) -> bool {
        let Some(ancestors) = self.prefix.find(known) else { return false };
        let mut counts = self.counts.iter();
        for history in histories {
            let Some(omitted) = counts.next().and_then(|count| ancestors.get(..*count)) else { return false };
            history.ancestors = [omitted, &history.ancestors].concat();
        }
        true
    }
}

/// FNV-1a over words. It is part of the protocol between agents.
fn digest(ancestors: &[Branch]) -> u64 {
    let words = ancestors.iter().flat_map(|branch| [branch.timeline.0.into(), branch.end.0]);
    words.fold(0xcbf2_9ce4_8422_2325, |digest, word: u64| (digest ^ word).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Lsn, Timeline};

    fn history(length: u32) -> Lineage {
        let ancestors = (1..=length).map(|n| Branch { timeline: Timeline(n), end: Lsn(n.into()) }).collect();
        Lineage { ancestors, timeline: Timeline(length + 1) }
    }

    #[test]
    fn newer_older_and_diverged_histories_are_restored_only_from_the_same_prefix() {
        let known = [history(1000)];
        let mut diverged = history(1000);
        diverged.ancestors[990].end.0 += 1;
        let whole = [history(1001), history(500), diverged.clone(), Lineage::initdb()];
        let mut sent = whole.clone();
        let prefix = HistoryPrefix::of(&known[0]).unwrap();
        let abbreviation = Abbreviation::apply(prefix, whole.iter(), sent.iter_mut()).unwrap();
        assert_eq!(sent.each_ref().map(|lineage| lineage.ancestors.len()), [3, 0, 10, 0]);
        assert!(!abbreviation.expand([diverged, history(500)].iter(), sent.iter_mut()));
        assert!(abbreviation.expand(known.iter(), sent.iter_mut()));
        assert_eq!(sent, whole);
    }
}
