//! Cluster-wide operations: their kinds, their conflicts, and the record of their progress.
//!
//! A rotation or a cutover is stored as an [`Operation`]. The other kinds have fields of their own in the cluster
//! state, because released versions read them there. `ClusterState::progress` describes both in the same way.

use alloc::collections::BTreeMap;
use alloc::string::String;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// The compatibility level from which the cluster state holds [`Operations`].
pub const OPERATION_LEVEL: u32 = 5;

/// The compatibility level from which a restore in place can pause, and an upgrade can run SQL.
pub const INSPECTION_LEVEL: u32 = 6;
/// The compatibility level from which standbys are restarted to regain their logical slots.
pub const SLOT_RESTART_LEVEL: u32 = 6;

/// Each requested operation with the running operations that block it. A new conflict must involve an
/// `OperationKind` that no released version knows, because members of different versions must refuse the same
/// commands.
pub(crate) const CONFLICTS: &[(OperationKind, &[OperationKind])] = {
    use OperationKind::*;
    &[
        (Switchover, &[Switchover]),
        (SiteDemotion, &[Switchover, MajorUpgrade, RestoreInPlace]),
        (Restart, &[Restart, MajorUpgrade, RestoreInPlace]),
        (CertificateRenewal, &[CertificateRenewal]),
        (CaRotation, &[CaRotation, MajorUpgrade, RestoreInPlace]),
        // Anyone who has the old CA's key could read the new passwords, so a CA rotation must finish first. Only a
        // primary can change role passwords.
        (
            PasswordRotation,
            &[PasswordRotation, CaRotation, SiteDemotion, SitePromotion, MajorUpgrade, RestoreInPlace],
        ),
        (MajorUpgrade, &OperationKind::ALL),
        // A restore is urgent, and does not wait for a backup of the state that it discards.
        (RestoreInPlace, &[Switchover, Restart, CaRotation, PasswordRotation, MajorUpgrade, RestoreInPlace]),
    ]
};

/// A kind of cluster-wide operation. At most one operation of each kind runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "kebab-case")]
#[display(rename_all = "kebab-case")]
pub enum OperationKind {
    Switchover,
    Restart,
    SiteDemotion,
    SitePromotion,
    Backup,
    RestoreTest,
    CertificateRenewal,
    CaRotation,
    PasswordRotation,
    MajorUpgrade,
    RestoreInPlace,
    // It is not in the cluster state, and conflicts with nothing.
    Verification,
}

impl OperationKind {
    pub const ALL: [Self; 12] = [
        Self::Switchover,
        Self::Restart,
        Self::SiteDemotion,
        Self::SitePromotion,
        Self::Backup,
        Self::RestoreTest,
        Self::CertificateRenewal,
        Self::CaRotation,
        Self::PasswordRotation,
        Self::MajorUpgrade,
        Self::RestoreInPlace,
        Self::Verification,
    ];

    /// Whether the operation replaces the database and begins an epoch.
    #[must_use]
    pub fn is_cutover(self) -> bool {
        matches!(self, Self::MajorUpgrade | Self::RestoreInPlace)
    }
}

/// The stored step of an operation. Each engine works with its own type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(untagged)]
pub enum Step {
    Rotation(RotationStep),
    Cutover(CutoverStep),
}

/// The steps of a rotation, in order. Every member completes a step before the next begins, so no member presents a
/// credential that another one rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum RotationStep {
    #[display("distributing the new credentials")]
    Distribute,
    #[display("waiting for 'tanist certs rotate --finish'")]
    AwaitConfirmation,
    #[display("switching to the new credentials")]
    Activate,
    #[display("retiring the old credentials")]
    Retire,
    /// Follows `Distribute` if an operator cancels the rotation, or if its credentials were lost with the coordinator.
    #[display("withdrawing the new credentials")]
    RollBack,
}

/// The steps of a major upgrade or a restore in place, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum CutoverStep {
    #[display("preparing while the cluster serves")]
    Prepare,
    #[display("stopping the primary")]
    Stop,
    #[display("staging the new data directories")]
    Stage,
    /// The epoch has begun, so the operation can no longer be canceled.
    #[display("starting the new primary")]
    Start,
    /// Follows `Start` if the new version does not start.
    #[display("returning to the old version")]
    Revert,
    #[display("running maintenance tasks while the cluster serves")]
    Finish,
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "kebab-case")]
#[display(rename_all = "kebab-case")]
#[schemars(rename = "OperationOutcome")]
pub enum Outcome {
    Completed,
    Canceled,
    RolledBack,
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub kind: OperationKind,
    /// The revision that started the operation.
    pub id: u64,
    /// The revision that began `step`.
    pub step_revision: u64,
    pub step: Step,
    /// The fingerprint of the new CA or passwords. The credentials themselves never enter the cluster state.
    pub fingerprint: String,
    /// Whether the operation stops, after `Distribute` or in `Prepare`, until an operator confirms it.
    pub needs_confirmation: bool,
    pub started_by: NodeId,
    /// Why the last attempt at `step` failed.
    pub error: Option<String>,
    pub outcome: Option<Outcome>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredCopy>,
}

/// The copy that a restore in place has recovered to its target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredCopy {
    /// The member that has restored it.
    pub member: NodeId,
    /// When the last restored transaction ended; null if none ended after the start of the backup.
    pub last_commit: Option<String>,
    /// When the backup ended.
    pub backup_ended: String,
    /// While the restore is paused, the socket directory of a read-only server on that member.
    pub host: Option<String>,
}

impl Operation {
    #[must_use]
    pub fn new(kind: OperationKind, id: u64, started_by: NodeId) -> Self {
        Self {
            kind,
            id,
            step_revision: id,
            step: if kind.is_cutover() {
                Step::Cutover(CutoverStep::Prepare)
            } else {
                Step::Rotation(RotationStep::Distribute)
            },
            fingerprint: String::new(),
            needs_confirmation: false,
            started_by,
            error: None,
            outcome: None,
            restored: None,
        }
    }

    /// The copy of a restore in place that waits for the operator.
    #[must_use]
    pub fn paused_copy(&self) -> Option<&RestoredCopy> {
        if self.needs_confirmation && self.outcome.is_none() { self.restored.as_ref() } else { None }
    }

    #[must_use]
    pub fn rotation(&self) -> Option<Rotation> {
        let Step::Rotation(step) = self.step else { return None };
        Some(Rotation { kind: self.kind, step, needs_confirmation: self.needs_confirmation })
    }

    #[must_use]
    pub fn cutover_step(&self) -> Option<CutoverStep> {
        let Step::Cutover(step) = self.step else { return None };
        Some(step)
    }
}

/// The part of an [`Operation`] from which the coordinator of a rotation decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    pub kind: OperationKind,
    pub step: RotationStep,
    pub needs_confirmation: bool,
}

/// The latest recorded operation of each kind.
pub type Operations = BTreeMap<OperationKind, Operation>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationChange {
    Start {
        fingerprint: String,
        needs_confirmation: bool,
    },
    /// A coordinator's decision. It is refused if the step that began at `step_revision` has ended.
    Update {
        step_revision: u64,
        update: Update,
    },
    Confirm,
    Cancel,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    Advance(RotationStep),
    Error(String),
    Finish(Outcome),
}
