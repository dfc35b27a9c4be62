//! Decides whether the copies of a page differ, and which of them are damaged.
//!
//! A member's disk has every change up to the redo point of its last checkpoint or restartpoint. Two copies with
//! different contents therefore conflict if their LSNs are equal, or if the one with the older page has passed the
//! LSN of the newer. Any other page was changed recently, and was then sent to the standbys in full.

use alloc::vec::Vec;

use cluster::report::DamageKind;
use serde::{Deserialize, Serialize};

use crate::page::Page;

/// What one member has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    pub pages: Vec<Page>,
    /// The redo point before the pages were read.
    pub redo: u64,
    /// The member had not replayed what the primary had written before, so it may rightly lack a file.
    pub is_behind: bool,
    /// The server has not been running for long. After a crash, a torn page stays on disk until its repaired
    /// version is written.
    pub is_young: bool,
    /// Damage in this file is already on record, so the member has no vote.
    pub is_discredited: bool,
}

/// One member's part in a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blame {
    /// The index of its reading.
    pub member: usize,
    pub kind: DamageKind,
    /// False if there is no majority.
    pub is_certain: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Same,
    Different,
    Unknown,
}

/// The number of pages whose contents the primary, whose reading comes first, and a standby were found to share.
#[must_use]
pub fn count_equal(readings: &[Reading]) -> usize {
    let Some((primary, standbys)) = readings.split_first() else { return 0 };
    let is_equal = |(at, page): &(usize, &Page)| {
        matches!(page, Page::Data(..))
            && standbys.iter().any(|other| relation(primary, other, *at) == Relation::Same)
    };
    primary.pages.iter().enumerate().filter(is_equal).count()
}

/// Who is to blame at page `at`; nobody if the copies agree. The primary's reading comes first.
///
/// Files are created, truncated and removed at different moments on each member. The result is therefore only a
/// suspicion, unless the standbys were read between two equal readings of the primary.
#[must_use]
pub fn blame(readings: &[Reading], at: usize) -> Vec<Blame> {
    let page = |member: usize| readings[member].pages.get(at).copied().unwrap_or(Page::Invalid(0));
    let members = 0..readings.len();
    let invalid = members.clone().filter(|member| matches!(page(*member), Page::Invalid(_)));
    let mut all: Vec<Blame> =
        invalid.map(|member| Blame { member, kind: DamageKind::Checksum, is_certain: true }).collect();
    let to_primary = |member: usize| relation(&readings[0], &readings[member], at);
    if members.clone().all(|member| to_primary(member) != Relation::Different) {
        return all;
    }
    let involved: Vec<usize> = members.filter(|member| to_primary(*member) != Relation::Unknown).collect();
    let agree = |one: usize, other: usize| is_same(page(one), page(other));
    let voters = || involved.iter().filter(|member| !readings[**member].is_discredited);
    let has_majority =
        |one: &&usize| voters().filter(|other| agree(**one, **other)).count() * 2 > voters().count();
    // A disk loses pages, but does not invent valid ones. A majority that lacks one may have copied the loss.
    let has_page = |member: usize| page(member).lsn().is_some();
    let is_credible = |winner: &&usize| {
        let is_only_empty = page(**winner) != Page::NoFile && !involved.iter().any(|one| has_page(*one));
        has_page(**winner) || is_only_empty
    };
    let winner = voters().find(has_majority).filter(is_credible);
    for &member in involved.iter().filter(|member| winner.is_none_or(|winner| !agree(*winner, **member))) {
        let kind = match page(member) {
            Page::NoFile | Page::Missing => DamageKind::Missing,
            Page::New => DamageKind::Zeroed,
            Page::Invalid(_) | Page::Opaque(_) | Page::Data(..) => DamageKind::Contents,
        };
        all.push(Blame { member, kind, is_certain: winner.is_some() });
    }
    all
}

/// The repeated readings of a suspect extent.
pub struct Rereading<'a> {
    /// Each member's pages that have raised the suspicion.
    pub first: &'a [&'a [Page]],
    /// The primary's, and then those of the standbys, once they had replayed all that the primary had written.
    pub second: &'a [Reading],
    /// The primary's pages once more, after any truncation had ended.
    pub primary_last: &'a [Page],
}

impl Rereading<'_> {
    /// The blame for the pages that have not changed meanwhile, each with its offset in the extent.
    #[must_use]
    pub fn confirmed(&self) -> Vec<(u32, Blame)> {
        let mut all = Vec::new();
        for (offset, (at, last)) in (0..).zip(self.primary_last.iter().enumerate()) {
            let is_stable = |member: usize| self.first[member].get(at) == self.second[member].pages.get(at);
            for blame in blame(self.second, at) {
                let reading = &self.second[blame.member];
                let is_confirmed = match blame.kind {
                    // A standby that is behind has not completed the restartpoint that would repair a torn page.
                    DamageKind::Checksum => {
                        is_stable(blame.member) && !(reading.is_young && reading.is_behind)
                    }
                    _ => (0..self.second.len()).all(is_stable) && self.second[0].pages.get(at) == Some(last),
                };
                if is_confirmed {
                    all.push((offset, blame));
                }
            }
        }
        all
    }
}

fn is_same(one: Page, other: Page) -> bool {
    match (one, other) {
        (Page::Data(_, one), Page::Data(_, other)) => one == other,
        (Page::Opaque(_), Page::Opaque(_))
        | (Page::NoFile, Page::NoFile)
        | (Page::Missing | Page::New, Page::Missing | Page::New) => true,
        _ => false,
    }
}

fn relation(primary: &Reading, standby: &Reading, at: usize) -> Relation {
    let (Some(&ours), Some(&theirs)) = (primary.pages.get(at), standby.pages.get(at)) else {
        return Relation::Unknown;
    };
    let conflicts = match (ours, theirs) {
        (Page::Invalid(_), _) | (_, Page::Invalid(_)) => false,
        _ if is_same(ours, theirs) => return Relation::Same,
        (Page::NoFile, _) | (_, Page::NoFile) => !standby.is_behind,
        // The standby may not have replayed a truncation, or the copying of a database.
        (Page::Missing | Page::New, _) | (_, Page::Missing) if standby.is_behind => false,
        _ => match (ours.lsn(), theirs.lsn()) {
            (ours, theirs) if ours == theirs => true,
            (ours, Some(theirs)) if ours < Some(theirs) => theirs <= primary.redo,
            (ours, _) => ours <= Some(standby.redo),
        },
    };
    if conflicts { Relation::Different } else { Relation::Unknown }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    const GOOD: Page = Page::Data(50, 1);

    fn copy(page: Page) -> Reading {
        Reading { pages: vec![page], redo: 100, ..Reading::default() }
    }

    /// The members that are blamed for certain, and those that are not.
    fn verdict(readings: &[Reading]) -> (Vec<usize>, Vec<usize>) {
        let of = |is_certain| {
            blame(readings, 0)
                .iter()
                .filter(|one| one.is_certain == is_certain)
                .map(|one| one.member)
                .collect()
        };
        (of(true), of(false))
    }

    #[test]
    fn majority_decides_whichever_member_is_damaged() {
        for bad in
            [Page::NoFile, Page::Missing, Page::New, Page::Data(40, 2), Page::Data(50, 2), Page::Invalid(3)]
        {
            for member in 0..3 {
                let mut readings = vec![copy(GOOD); 3];
                readings[member] = copy(bad);
                assert_eq!(verdict(&readings), (vec![member], vec![]), "{bad:?}");
            }
        }
    }

    #[test]
    fn two_copies_decide_only_by_a_checksum_or_an_earlier_verdict() {
        assert_eq!(verdict(&[copy(GOOD), copy(Page::New)]), (vec![], vec![0, 1]));
        assert_eq!(verdict(&[copy(Page::Invalid(3)), copy(GOOD)]), (vec![0], vec![]));
        assert_eq!(verdict(&[copy(Page::New), copy(Page::New), copy(GOOD)]), (vec![], vec![0, 1, 2]));
        let cloned = Reading { is_discredited: true, ..copy(Page::New) };
        assert_eq!(verdict(&[cloned.clone(), cloned, copy(GOOD)]), (vec![0, 1], vec![]));
    }

    #[test]
    fn page_that_a_member_has_yet_to_write_is_no_difference() {
        for stale in [GOOD, Page::New, Page::Missing] {
            let recent = copy(Page::Data(101, 2));
            assert_eq!(blame(&[recent.clone(), copy(stale)], 0), []);
            assert_eq!(blame(&[copy(stale), recent], 0), []);
        }
        assert_eq!(blame(&[copy(GOOD), copy(Page::Data(60, 1))], 0), [], "only hints have changed");
    }

    #[test]
    fn difference_counts_only_if_every_reading_has_shown_it() {
        let confirmed = |first: Page, second: Reading, last: Page| {
            let second = [copy(GOOD), second];
            Rereading { first: &[&[GOOD], &[first]], second: &second, primary_last: &[last] }
                .confirmed()
                .len()
        };
        assert_eq!(confirmed(Page::Missing, copy(Page::Missing), GOOD), 2);
        assert_eq!(confirmed(Page::Missing, copy(Page::Missing), Page::Missing), 0, "a truncation");
        assert_eq!(confirmed(Page::Invalid(1), copy(Page::Invalid(1)), GOOD), 1);
        assert_eq!(confirmed(Page::Invalid(1), copy(Page::Invalid(2)), GOOD), 0, "reads during writes");
        let recovering = Reading { is_young: true, is_behind: true, ..copy(Page::Invalid(1)) };
        assert_eq!(confirmed(Page::Invalid(1), recovering, GOOD), 0);
    }

    #[test]
    fn delayed_standby_may_lack_or_keep_a_file() {
        let delayed = |page| Reading { is_behind: true, ..copy(page) };
        for gone in [Page::NoFile, Page::Missing] {
            assert_eq!(blame(&[copy(gone), delayed(GOOD)], 0), []);
            assert_eq!(blame(&[copy(GOOD), delayed(gone)], 0), []);
        }
        assert_eq!(verdict(&[copy(GOOD), copy(GOOD), delayed(Page::New)]), (vec![2], vec![]));
    }
}
