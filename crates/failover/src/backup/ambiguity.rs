//! Decides whether a restore target means exactly one state of the database.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::{Lineage, Lsn, Timeline};

use super::plan::PlanError;
use super::timestamp::Timestamp;

/// An error lists this many of the newest restore points.
const LISTED_MAX: usize = 5;

/// What a search of the archived WAL has found for one name.
#[derive(Clone, Debug, Default)]
pub struct RestorePoints {
    /// In the order of the WAL.
    pub found: Vec<(Lsn, Timestamp)>,
    /// A segment beyond which the search could not read.
    pub unreadable: Option<String>,
}

impl RestorePoints {
    /// The position of the only restore point called `name`. The search began after the backup `label`.
    pub fn only(&self, name: &str, label: &str) -> Result<Lsn, PlanError> {
        let fact = match (&self.found[..], &self.unreadable) {
            ([], None) => return Err(PlanError::NoSuchPoint(name.into(), label.into())),
            ([], Some(file)) => return Err(PlanError::MissingWal(file.clone())),
            ([(lsn, _)], None) => return Ok(*lsn),
            (_, Some(file)) => {
                format!("WAL file {file} is damaged, and may hide another restore point '{name}'")
            }
            (all, None) => format!("restore point '{name}' exists {} times", all.len()),
        };
        let newest = self.found.iter().rev().take(LISTED_MAX);
        let choices: Vec<String> = newest.map(|(lsn, at)| format!("--to {lsn} (created at {at})")).collect();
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
    fn restore_point_is_used_only_if_it_is_known_to_be_the_only_one() {
        let only = |count: u64, unreadable: Option<&str>| {
            let found = (1..=count).map(|n| (Lsn(n), Timestamp(n))).collect();
            let points = RestorePoints { found, unreadable: unreadable.map(String::from) };
            points.only("deploy", "F").map_err(|why| why.code())
        };
        assert_eq!([0, 1, 2].map(|count| only(count, None)), [Err("TAN1022"), Ok(Lsn(1)), Err("TAN1009")]);
        assert_eq!([0, 1].map(|count| only(count, Some("file"))), [Err("TAN1006"), Err("TAN1009")]);
    }
}
