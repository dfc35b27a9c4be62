//! Pure decisions about a record from etcd: whether it continues the known state, and how a command applies
//! to it.

use std::sync::Arc;

use cluster::state::HistoryEvent;
use cluster::{ClusterState, CommandRefusal};

use super::value::{CommandId, StateRecord};
use crate::record::{CompatibilityError, ProposalHeader, RecordCodec};

/// Why the state in etcd cannot be trusted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IntegrityError {
    /// etcd has an older state than this member, or none.
    #[error(
        "TAN0215: etcd has lost committed cluster state (it has revision {found}, but this member \
         has seen {known}), possibly because an old snapshot was restored. Tanist has stopped using \
         it; run 'tanist force-new-store' to recover the state from the members"
    )]
    RolledBack {
        /// The revision in etcd; 0 if the key is missing.
        found: u64,
        known: u64,
    },
    /// The state in etcd has a different history than this member's.
    #[error(
        "TAN0215: the cluster state in etcd (revision {found}) has diverged from the state on this \
         member (revision {known}), possibly because an old snapshot was restored. Tanist has \
         stopped using it; run 'tanist force-new-store' to recover the state from the members"
    )]
    Diverged { found: u64, known: u64 },
    /// Another client overwrote or truncated the value.
    #[error(
        "TAN0215: etcd key '{key}' does not contain a valid cluster state ({why}). Tanist has \
         stopped using it; run 'tanist force-new-store' to recover the state from the members"
    )]
    Unreadable { key: String, why: String },
    /// Another cluster of that name was there first.
    #[error(
        "TAN0216: etcd key '{key}' belongs to another cluster with the same name. Nothing was \
         changed; choose another cluster name, or another prefix in [store]"
    )]
    Foreign { key: String },
}

/// Checks that the record found in etcd descends from the known record: the revision has not decreased, the
/// commands and events that both contain are equal, and no election is missing.
pub fn continues(known: &StateRecord, found: &StateRecord) -> Result<(), IntegrityError> {
    let (ours, theirs) = (&known.state, &found.state);
    let (own, other) = (ours.revision, theirs.revision);
    if !ours.exists() || theirs.store.generation > ours.store.generation {
        return Ok(()); // No state is known yet, or an operator forced a new store.
    }
    if theirs.store.generation < ours.store.generation || other < own {
        return Err(IntegrityError::RolledBack { found: other, known: own });
    }
    let both = known.mark(own).zip(found.mark(own));
    let elected =
        |s: &ClusterState| s.elections.iter().map(|e| (e.term, e.leader.clone())).collect::<Vec<_>>();
    let trimmed = theirs.trimmed.elections.saturating_sub(ours.trimmed.elections);
    let same = theirs.store == ours.store
        && both.is_none_or(|(a, b)| a == b)
        && contains_last_event(theirs, ours)
        && elected(theirs).starts_with(elected(ours).get(trimmed..).unwrap_or_default());
    if same { Ok(()) } else { Err(IntegrityError::Diverged { found: other, known: own }) }
}

/// Whether the history in etcd (`theirs`) contains this member's last event, or starts after that event.
/// Every command adds an event, and the history reaches back much further than the command IDs in
/// `StateRecord::trail`.
fn contains_last_event(theirs: &ClusterState, ours: &ClusterState) -> bool {
    let Some(last) = ours.history.back() else { return true };
    let first = theirs.history.front();
    // Do not compare `HistoryEvent::reason`, because an older build might have rewritten a reason that it
    // does not recognize.
    let same = |e: &HistoryEvent| {
        (e.revision, e.term, e.at_ms, &e.by) == (last.revision, last.term, last.at_ms, &last.by)
    };
    first.is_some_and(|first| first.revision > last.revision) || theirs.history.iter().any(same)
}

#[derive(Clone, Debug)]
pub struct PendingCommand {
    pub header: ProposalHeader,
    /// The command, encoded like a Raft log entry.
    pub entry: Vec<u8>,
    /// The state revision on which the first attempt was based. Set if that attempt might have succeeded and
    /// its response was lost.
    pub tried: Option<u64>,
}

/// What to do next with a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitStep {
    /// Replace the current record with this one.
    Swap(Box<StateRecord>),
    /// The command is refused, or an earlier attempt was accepted.
    Settled(Result<Arc<ClusterState>, CommandRefusal>),
    /// The list of recent command ids no longer reaches back far enough to show whether an earlier attempt
    /// was accepted.
    Unknown,
}

/// Decides the next step of a command, given the current record.
///
/// A refusal is final even if the response to an earlier attempt was lost. That attempt was a
/// compare-and-swap on the state read at the time. Had it succeeded, the command's ID would be among the
/// record's recent command IDs.
pub fn next(
    codec: RecordCodec,
    found: &StateRecord,
    pending: &PendingCommand,
) -> Result<SubmitStep, CompatibilityError> {
    if let Some(tried) = pending.tried {
        if found.trail.contains(&CommandId::from(pending.header)) {
            return Ok(SubmitStep::Settled(Ok(Arc::new(found.state.clone()))));
        }
        let since = found.state.revision.saturating_sub(tried);
        if since > found.trail.len() as u64 {
            return Ok(SubmitStep::Unknown);
        }
    }
    Ok(match codec.apply_entry(&found.state, &pending.entry)? {
        Some((header, Ok(state))) => SubmitStep::Swap(Box::new(found.then(header, state))),
        Some((_, Err(why))) => SubmitStep::Settled(Err(why)),
        None => SubmitStep::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{by, claim};
    use crate::etcd::value::TRAIL_MAX;
    use cluster::command::{Change, Command};
    use cluster::state::LEVEL;
    use std::collections::BTreeSet;

    const CODEC: RecordCodec = RecordCodec { level: LEVEL };

    fn pending(boot: u64, number: u64, command: &Command) -> PendingCommand {
        let header = ProposalHeader { boot, number, level: 1 };
        PendingCommand { header, entry: CODEC.propose(boot, number, command), tried: None }
    }

    fn after(value: &StateRecord, boot: u64, number: u64, change: Change) -> StateRecord {
        match next(CODEC, value, &pending(boot, number, &by("n1", change))) {
            Ok(SubmitStep::Swap(next)) => *next,
            other => panic!("not accepted: {other:?}"),
        }
    }

    fn claimed() -> StateRecord {
        match next(CODEC, &StateRecord::default(), &pending(1, 1, &claim(&["n1", "n2"]))) {
            Ok(SubmitStep::Swap(next)) => *next,
            other => panic!("not accepted: {other:?}"),
        }
    }

    #[test]
    fn recent_command_ids_show_whether_an_unanswered_command_was_applied() {
        let claimed = claimed();
        let pause = PendingCommand { tried: Some(1), ..pending(2, 1, &by("n1", Change::Pause)) };
        let taken = after(&claimed, 2, 1, Change::Pause);
        let later = after(&taken, 3, 1, Change::Resume);
        assert!(matches!(next(CODEC, &taken, &pause), Ok(SubmitStep::Settled(Ok(s))) if s.leadership.paused));
        assert!(
            matches!(next(CODEC, &later, &pause), Ok(SubmitStep::Settled(Ok(_)))),
            "another came after it"
        );
        assert!(matches!(next(CODEC, &claimed, &pause), Ok(SubmitStep::Swap(_))), "it never arrived");
        let another = after(&claimed, 3, 1, Change::Pause);
        assert!(
            matches!(next(CODEC, &another, &pause), Ok(SubmitStep::Settled(Err(_)))),
            "another was first"
        );
    }

    #[test]
    fn outcome_is_unknown_for_an_attempt_older_than_the_kept_command_ids() {
        let mut value = claimed();
        let pause = PendingCommand { tried: Some(1), ..pending(2, 1, &by("n1", Change::Pause)) };
        for n in 0..20 {
            value = after(&value, 3, 2 * n, Change::Pause);
            value = after(&value, 3, 2 * n + 1, Change::Resume);
        }
        assert_eq!(next(CODEC, &value, &pause), Ok(SubmitStep::Unknown));
    }

    #[test]
    fn restored_etcd_is_detected_even_after_further_changes() {
        let old = claimed();
        let known = after(&after(&old, 1, 2, Change::Pause), 1, 3, Change::Resume);
        assert_eq!(continues(&old, &known), Ok(()));
        assert_eq!(continues(&known, &known), Ok(()));
        assert_eq!(continues(&known, &old), Err(IntegrityError::RolledBack { found: 1, known: 3 }));
        assert_eq!(
            continues(&known, &StateRecord::default()),
            Err(IntegrityError::RolledBack { found: 0, known: 3 })
        );
        let mut other = after(&after(&old, 9, 1, Change::Pause), 9, 2, Change::Resume);
        assert_eq!(continues(&known, &other), Err(IntegrityError::Diverged { found: 3, known: 3 }));
        other = after(&other, 9, 3, Change::Pause);
        assert_eq!(continues(&known, &other), Err(IntegrityError::Diverged { found: 4, known: 3 }));
    }

    /// etcd is restored and loses a command that only one member has seen. The other members then make many
    /// changes before that member returns.
    #[test]
    fn divergence_older_than_the_kept_command_ids_is_detected() {
        let old = claimed();
        let mut known = after(&old, 1, 2, Change::Pause);
        known.state.history.back_mut().unwrap().at_ms += 1; // The two pauses happen at different times.
        let (mut forked, mut continued) = (after(&old, 9, 1, Change::Pause), known.clone());
        for n in 1..=TRAIL_MAX as u64 {
            for value in [&mut forked, &mut continued] {
                let change = if value.state.leadership.paused { Change::Resume } else { Change::Pause };
                *value = after(value, 9, n + 1, change);
            }
        }
        assert_eq!(forked.mark(known.state.revision), None, "that is too long ago for the trail");
        assert_eq!(continues(&known, &continued), Ok(()));
        assert_eq!(continues(&known, &forked), Err(IntegrityError::Diverged { found: 34, known: 2 }));
        continued.state.history.drain(..3);
        assert_eq!(continues(&known, &continued), Ok(()), "history forgets as well");
    }

    #[test]
    fn forced_new_store_can_replace_the_old_store_but_not_the_reverse() {
        let known = after(&claimed(), 1, 2, Change::Pause);
        let me = cluster::NodeId::new("n1").unwrap();
        let state = known.state.with_new_store(&me, &BTreeSet::new(), 1, 5).unwrap();
        let forced = StateRecord { state, ..StateRecord::default() };
        assert_eq!(continues(&known, &forced), Ok(()));
        assert!(continues(&forced, &known).is_err(), "and never back");
    }
}
