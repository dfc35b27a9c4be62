//! Chooses the timeline history along which a running cluster is restored, and keeps a restore undoable.

use alloc::string::{String, ToString};

use cluster::epoch::{Epoch, Purpose};
use cluster::{ClusterState, Lineage, Lsn, Timeline};
use derive_more::Display;

use super::catalog::Catalog;
use super::plan::Target;
use super::timestamp::Timestamp;

/// Nothing expires for this long after a restore in place, so that it can be undone or repeated.
pub const UNDO_HOURS: u64 = 72;

/// Why a running cluster cannot be restored to a target, whatever the repository holds.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum InPlaceError {
    #[display(
        "TAN1150: the restore target precedes the upgrade from PostgreSQL {_0} at {_1}. Restore it into a new \
         cluster with 'tanist restore --repository'"
    )]
    BeforeUpgrade(u32, String),
    #[display(
        "TAN1151: the target of a restore in place must be in the past. Give a time, an LSN, a backup label or a \
         restore point"
    )]
    NotInThePast,
    #[display(
        "TAN1152: the cluster has not been restored in place since its creation or its last major upgrade. Use \
         --in-place with --to"
    )]
    NothingToUndo,
    #[display(
        "TAN1156: the restore target precedes a restore in place at {_0}, of which no record remains. Restore it \
         into a new cluster with 'tanist restore --repository'"
    )]
    BeforeForgottenRestore(String),
}

impl core::error::Error for InPlaceError {}

/// Whether expiry must wait for a restore in place, or for the time in which it can be undone.
#[must_use]
pub fn is_expiry_suspended(state: &ClusterState, now_ms: u64) -> bool {
    let is_recent = |epoch: &Epoch| now_ms.abs_diff(epoch.at_ms) < UNDO_HOURS * 3_600_000;
    state.cutover.is_some() || last_restore(&state.epochs).is_ok_and(is_recent)
}

/// The restore in place that an undo reverts.
pub fn last_restore(epochs: &[Epoch]) -> Result<&Epoch, InPlaceError> {
    epochs.last().filter(|epoch| !epoch.plan.purpose.is_upgrade()).ok_or(InPlaceError::NothingToUndo)
}

/// The restore that abandoned the history in which `target` is to be found; `None` if no restore did. A time
/// belongs to the history that was current then. Other targets are ambiguous, and need the `timeline`.
pub fn abandoned_by<'a>(
    state: &'a ClusterState,
    target: &Target,
    timeline: Option<Timeline>,
    now_ms: u64,
) -> Result<Option<&'a Epoch>, InPlaceError> {
    let precedes = |epoch: &Epoch| matches!(target, Target::Time(time) if time.as_ms() < epoch.at_ms);
    let mut found = None;
    for epoch in state.epochs.iter().rev() {
        let last = epoch.previous.lineage.timeline;
        match &epoch.plan.purpose {
            Purpose::Restore(_) if timeline.map_or(precedes(epoch), |id| id == last) => found = Some(epoch),
            Purpose::Restore(_) => {}
            Purpose::Upgrade(upgrade) => {
                let is_older = matches!(target, Target::Lsn(lsn) if *lsn < epoch.base.end);
                if precedes(epoch) || is_older || timeline.is_some_and(|id| id <= last) {
                    let at = Timestamp::from_ms(epoch.at_ms).to_string();
                    return Err(InPlaceError::BeforeUpgrade(upgrade.from, at));
                }
                break;
            }
        }
    }
    match target {
        Target::Latest if found.is_none() => Err(InPlaceError::NotInThePast),
        Target::Time(time) if time.as_ms() > now_ms => Err(InPlaceError::NotInThePast),
        Target::Time(time) if time.as_ms() < state.trimmed.restore_ms => Err(
            InPlaceError::BeforeForgottenRestore(Timestamp::from_ms(state.trimmed.restore_ms).to_string()),
        ),
        _ => Ok(found),
    }
}

impl Catalog {
    /// Prepares the catalog for a restore in place along `history`, which brings its own history files. If one of
    /// `epochs` abandoned that history, its WAL must reach the segment that holds only the shutdown checkpoint.
    pub fn adopt_history(&mut self, history: &Lineage, epochs: &[Epoch]) {
        let ancestors = history.ancestors.iter().enumerate().map(|(depth, branch)| Lineage {
            ancestors: history.ancestors[..depth].to_vec(),
            timeline: branch.timeline,
        });
        self.histories.retain(|other| !history.contains(other.timeline));
        self.histories.extend(ancestors.chain([history.clone()]));
        let abandoned = epochs.iter().find(|epoch| epoch.previous.lineage.timeline == history.timeline);
        let end: Option<Lsn> = abandoned.map(|epoch| epoch.previous.end);
        self.archived = end.map(|end| self.start_of(self.segment_of(end)));
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::vec;

    use cluster::epoch::{CutoverPlan, RestorePlan, ShutdownPoint, UpgradePlan};
    use cluster::{MemberId, NodeId, Term};

    use super::*;
    use crate::backup::{Backup, PlanError, SegmentRange};

    /// An epoch that ended `timeline` at position 350, at the time `timeline` × 1000.
    fn epoch(timeline: u32, purpose: Purpose) -> Epoch {
        let source = MemberId { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        let lineage = Lineage { ancestors: vec![], timeline: Timeline(timeline) };
        Epoch {
            id: timeline.into(),
            term: Term(1),
            at_ms: u64::from(timeline) * 1000,
            plan: CutoverPlan { purpose, source, partners: BTreeSet::new(), pause_limit_ms: 0 },
            base: ShutdownPoint::default(),
            previous: ShutdownPoint { sysid: 1, lineage, end: Lsn(350) },
            retracted: None,
        }
    }

    fn restore(timeline: u32) -> Epoch {
        epoch(timeline, Purpose::Restore(RestorePlan::default()))
    }

    #[test]
    fn target_time_selects_the_history_that_was_current_then() {
        let epochs = [epoch(2, Purpose::Upgrade(UpgradePlan::default())), restore(4), restore(8)];
        let mut state = ClusterState { epochs: epochs.to_vec(), ..ClusterState::default() };
        state.trimmed.restore_ms = 2500;
        let find = |target, timeline: Option<u32>| {
            abandoned_by(&state, &target, timeline.map(Timeline), 9500).map(|found| found.map(|e| e.id))
        };
        let at = |ms| find(Target::Time(Timestamp::from_ms(ms)), None);
        assert_eq!([at(3000), at(5000), at(9000)], [Ok(Some(4)), Ok(Some(8)), Ok(None)]);
        assert!(matches!(at(1000), Err(InPlaceError::BeforeUpgrade(..))));
        assert!(matches!(at(2400), Err(InPlaceError::BeforeForgottenRestore(_))));
        assert_eq!(at(9900), Err(InPlaceError::NotInThePast));
        assert_eq!(find(Target::Latest, None), Err(InPlaceError::NotInThePast));
        assert_eq!(find(Target::Latest, Some(4)), Ok(Some(4)));
        assert_eq!(last_restore(&epochs[..1]), Err(InPlaceError::NothingToUndo));
    }

    #[test]
    fn way_back_is_kept_for_two_weeks_and_is_complete_only_with_the_last_wal() {
        let epochs = [epoch(2, Purpose::Upgrade(UpgradePlan::default())), restore(4)];
        let kept = |days: u64| crate::backup::recent_upgrades(&epochs, days * 86_400_000).count();
        assert_eq!([0, 14, 15].map(kept), [1, 1, 0]);
        let is_complete = |timeline, last| {
            let catalog = Catalog {
                segment_bytes: 100,
                backups: vec![Backup { timeline, stop_lsn: Lsn(50), ..Backup::default() }],
                segments: vec![SegmentRange { timeline, first: 0, last }],
                ..Catalog::default()
            };
            catalog.way_back(&epochs[0]).map(|way| way.is_complete)
        };
        assert_eq!(is_complete(Timeline(2), 2), Some(true));
        assert_eq!(is_complete(Timeline(2), 1), Some(false));
        assert_eq!(is_complete(Timeline(4), 2), None);
    }

    #[test]
    fn undo_is_refused_if_the_end_of_the_abandoned_wal_is_missing() {
        let (epochs, timeline) = ([restore(2)], Timeline(2));
        let undo = |last| {
            let mut catalog = Catalog {
                segment_bytes: 100,
                backups: vec![Backup { timeline, stop_lsn: Lsn(50), ..Backup::default() }],
                segments: vec![SegmentRange { timeline, first: 0, last }],
                ..Catalog::default()
            };
            catalog.adopt_history(&epochs[0].previous.lineage, &epochs);
            catalog.plan(&epochs[0].previous.lineage, &Target::Latest, None).map(|plan| plan.window.to_lsn)
        };
        assert_eq!(undo(2), Ok(Lsn(300)));
        assert!(matches!(undo(1), Err(PlanError::MissingWal(_))));
    }
}
