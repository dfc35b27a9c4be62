//! Decides whether a restore target means exactly one state of the database.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::{Lineage, Lsn, Timeline};

use super::coverage::Gap;
use super::plan::PlanError;
use super::timestamp::Timestamp;

/// An error lists this many of the newest restore points.
const LISTED_MAX: usize = 5;

/// Where a restore point is searched for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchScope<'a> {
    /// Also in the histories that a restore or a failover has discarded.
    Everything,
    /// In the chosen history.
    History,
    /// In the chosen history, after the backup with this label.
    After(&'a str),
}

impl<'a> SearchScope<'a> {
    /// The scope that the options `--backup` and `--timeline` select.
    #[must_use]
    pub fn of(label: Option<&'a str>, timeline: Option<u32>) -> Self {
        match (label, timeline) {
            (Some(label), _) => Self::After(label),
            (None, Some(_)) => Self::History,
            (None, None) => Self::Everything,
        }
    }
}

/// What a search of the archived WAL has found for one name.
#[derive(Clone, Debug, Default)]
pub struct RestorePoints {
    /// The time and the end of each record, with its timeline if that was discarded.
    pub found: BTreeMap<(Timestamp, Lsn), Option<Timeline>>,
    /// A segment beyond which the search could not read.
    pub unreadable: Option<String>,
}

impl RestorePoints {
    /// The position of the only restore point called `name`. The search began after the backup `label`.
    pub fn only(&self, name: &str, label: &str, gaps: &[Gap]) -> Result<Lsn, PlanError> {
        let Some(((_, lsn), discarded)) = self.found.first_key_value() else {
            let absent = PlanError::NoSuchPoint(name.into(), label.into());
            return Err(self.unreadable.clone().map_or(absent, PlanError::MissingWal));
        };
        let later_gap = gaps.iter().find(|gap| gap.from_lsn >= *lsn).map(|gap| &gap.file);
        let fact = if self.found.len() > 1 {
            format!("restore point '{name}' exists {} times", self.found.len())
        } else if discarded.is_some() {
            format!("restore point '{name}' exists only in a discarded history")
        } else if let Some(file) = self.unreadable.as_ref().or(later_gap) {
            format!("WAL file {file} is missing or damaged, and may hide another restore point '{name}'")
        } else {
            return Ok(*lsn);
        };
        let mut choices = Vec::new();
        for ((at, lsn), discarded) in self.found.iter().rev().take(LISTED_MAX) {
            let timeline = discarded.map(|id| format!(" --timeline {id}")).unwrap_or_default();
            choices.push(format!("--to {lsn}{timeline} (created at {at})"));
        }
        Err(PlanError::Ambiguous(format!("{fact}. Choose by position, newest first: {}", choices.join(", "))))
    }
}

/// Refuses a target time that also falls between the commits of `discarded` histories.
pub fn check_histories(newest: Timeline, discarded: &[Lineage]) -> Result<(), PlanError> {
    let mut choices = Vec::new();
    for history in discarded {
        // A later timeline of the same history has the same state at that time.
        let continues =
            |other: &Lineage| other.timeline != history.timeline && history.contains(other.timeline);
        if !discarded.iter().any(continues) {
            choices.push(format!("--timeline {}", history.timeline));
        }
    }
    if choices.is_empty() {
        return Ok(());
    }
    Err(PlanError::Ambiguous(format!(
        "the target time fits several states, because a restore or a failover has discarded commits from before it. \
         Use {} for the state with those commits, or --timeline {newest} for the state without them",
        choices.join(" or ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_after_a_restore_point_may_hide_a_newer_one() {
        let points = RestorePoints { found: [((Timestamp(1), Lsn(50)), None)].into(), unreadable: None };
        let gap = |at| Gap {
            file: "file".into(),
            from_lsn: Lsn(at),
            to_lsn: Lsn(at + 10),
            is_between_backups: false,
        };
        assert_eq!([10, 60].map(|at| points.only("deploy", "F", &[gap(at)]).is_ok()), [true, false]);
    }

    #[test]
    fn restore_point_is_used_only_if_it_is_known_to_be_the_only_one() {
        let only = |count: u64, unreadable: Option<&str>| {
            let found = (1..=count).map(|n| ((Timestamp(n), Lsn(n)), None)).collect();
            let points = RestorePoints { found, unreadable: unreadable.map(String::from) };
            points.only("deploy", "F", &[]).map_err(|why| why.code())
        };
        assert_eq!([0, 1, 2].map(|count| only(count, None)), [Err("TAN1022"), Ok(Lsn(1)), Err("TAN1009")]);
        assert_eq!([0, 1].map(|count| only(count, Some("file"))), [Err("TAN1006"), Err("TAN1009")]);
    }
}
