//! Refuses conflicting operations, and records the progress of those that are stored as an [`Operation`].

use crate::command::Command;
use crate::history::reason::Reason;
use crate::operation::{
    CONFLICTS, Operation, OperationChange, OperationKind, Outcome, RotationStep, Step, Update,
};
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;

const ERROR_CHARS_MAX: usize = 500;

/// Refuses to start `requested` while an operation that conflicts with it is running.
pub(super) fn check_conflicts(s: &ClusterState, requested: OperationKind) -> Result<()> {
    let blockers = CONFLICTS.iter().filter(|(kind, _)| *kind == requested).flat_map(|(_, others)| *others);
    // Conflicts with a switchover or a restart keep the error codes of earlier releases.
    match blockers.copied().find(|other| s.current_step(*other).is_some()) {
        None => Ok(()),
        Some(OperationKind::Switchover) => Err(CommandRefusal::SwitchoverPlanned),
        Some(OperationKind::Restart) => Err(CommandRefusal::NothingToDo(
            "a restart is already in progress; cancel it with 'tanist restart --cancel'".into(),
        )),
        Some(running) => Err(CommandRefusal::OperationRunning(running)),
    }
}

pub(super) fn change(
    s: &mut ClusterState,
    c: &Command,
    kind: OperationKind,
    change: &OperationChange,
) -> Result<()> {
    if let OperationChange::Start { fingerprint, needs_confirmation } = change {
        check_conflicts(s, kind)?;
        let operation = Operation {
            fingerprint: fingerprint.clone(),
            needs_confirmation: *needs_confirmation,
            ..Operation::new(kind, s.revision, c.by.clone())
        };
        s.operations.insert(kind, operation);
        s.note(c, Reason::Operation(kind, None));
        return Ok(());
    }
    let running = s.operations.get_mut(&kind).filter(|operation| operation.outcome.is_none());
    let operation = running.ok_or(CommandRefusal::NothingToDo("the operation is not running".into()))?;
    operation.apply(change, s.revision)?;
    if let Some(outcome) = operation.outcome {
        s.note(c, Reason::Operation(kind, Some(outcome)));
    }
    Ok(())
}

impl Operation {
    /// Applies a change to a running operation.
    fn apply(&mut self, change: &OperationChange, revision: u64) -> Result<()> {
        // A renewal has nothing to roll back, because old and new certificates are equally valid.
        let is_renewal = self.kind == OperationKind::CertificateRenewal;
        match change {
            OperationChange::Start { .. } => return Err(CommandRefusal::OperationRunning(self.kind)),
            OperationChange::Confirm => self.needs_confirmation = false,
            OperationChange::Cancel if is_renewal => self.outcome = Some(Outcome::Canceled),
            OperationChange::Cancel => match self.step {
                Step::Rotation(RotationStep::Distribute | RotationStep::RollBack) => {
                    self.advance(Step::Rotation(RotationStep::RollBack), revision)
                }
                // Members or standalone proxies may already depend on the new credentials.
                _ => {
                    return Err(CommandRefusal::CannotCancel(self.kind));
                }
            },
            OperationChange::Update { step_revision, .. } if *step_revision != self.step_revision => {
                return Err(CommandRefusal::NothingToDo("that step of the operation has ended".into()));
            }
            OperationChange::Update { update, .. } => match update {
                Update::Advance(step) => self.advance(Step::Rotation(*step), revision),
                Update::Error(why) => self.set_error(why),
                Update::Finish(outcome) => {
                    self.error.take_if(|_| *outcome == Outcome::Completed);
                    self.outcome = Some(*outcome);
                }
            },
        }
        Ok(())
    }

    pub(super) fn set_error(&mut self, why: &str) {
        self.error = Some(why.chars().take(ERROR_CHARS_MAX).collect());
    }

    pub(super) fn advance(&mut self, step: Step, revision: u64) {
        (self.step, self.step_revision) = (step, revision);
        // A rollback keeps the error that led to it.
        self.error.take_if(|_| step != Step::Rotation(RotationStep::RollBack));
    }
}
