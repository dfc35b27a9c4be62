//! Epochs, and the cutover from one to the next.
//!
//! A major upgrade or a restore in place replaces the database with one that does not continue the primary's WAL.
//! Some members *stage* the new data directory beside the old one. One command then begins an *epoch*, in which only
//! descendants of the staged directory count. Until that command, any election rolls the operation back.
//! Afterward, an upgrade can be reverted for as long as no member has been promoted.

mod restore;
mod upgrade;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::operation::{INSPECTION_LEVEL, OPERATION_LEVEL, OperationKind, RestoredCopy};
use crate::protocol::lineage::Lineage;
use crate::types::{Lsn, MemberId, Term, Timeline};

pub use restore::RestorePlan;
pub use upgrade::UpgradePlan;

/// Why the database is replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    #[display("upgrade from PostgreSQL {} to {}", _0.from, _0.to)]
    Upgrade(UpgradePlan),
    #[display("restore to {}", _0.describe())]
    Restore(RestorePlan),
}

impl Purpose {
    #[must_use]
    pub fn kind(&self) -> OperationKind {
        match self {
            Self::Upgrade(_) => OperationKind::MajorUpgrade,
            Self::Restore(_) => OperationKind::RestoreInPlace,
        }
    }

    #[must_use]
    pub fn is_upgrade(&self) -> bool {
        matches!(self, Self::Upgrade(_))
    }
}

/// Identifies the contents of a data directory that was shut down cleanly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShutdownPoint {
    pub sysid: u64,
    pub lineage: Lineage,
    /// The end of the shutdown checkpoint, which is the last WAL record.
    pub end: Lsn,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverPlan {
    pub purpose: Purpose,
    /// The member that builds the new data directory and becomes the epoch's first primary. It is the primary when
    /// the operation starts.
    pub source: MemberId,
    /// The standbys that stage the directory too, so that they can acknowledge the epoch's first commit.
    pub partners: BTreeSet<MemberId>,
    /// The operation is rolled back if the epoch has not begun this long after the primary's shutdown.
    pub pause_limit_ms: u64,
}

impl CutoverPlan {
    /// The members that stage the new data directory before the epoch begins. The source is first.
    pub fn participants(&self) -> impl Iterator<Item = &MemberId> {
        [&self.source].into_iter().chain(&self.partners)
    }

    #[must_use]
    pub fn includes(&self, member: &MemberId) -> bool {
        self.participants().any(|participant| participant == member)
    }
}

/// A major upgrade or a restore in place that can still be rolled back. Its `Operation` record has the step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cutover {
    /// The revision that started the operation.
    pub id: u64,
    pub plan: CutoverPlan,
    /// The timeline on which a restored database ends recovery. No election uses it, so a directory that has it in
    /// its history descends from this restore.
    pub timeline: Timeline,
    /// The participants that have completed the current step.
    pub ready: BTreeSet<MemberId>,
    /// The new database, once the source has staged it.
    pub base: Option<ShutdownPoint>,
    /// The old database, once the primary has shut down.
    pub previous: Option<ShutdownPoint>,
}

/// The record of a cutover that took effect. It is permanent once a member has been promoted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// The ID of the cutover.
    pub id: u64,
    /// The first term.
    pub term: Term,
    /// When the epoch began, in Unix milliseconds.
    pub at_ms: u64,
    pub plan: CutoverPlan,
    /// The database with which the epoch began.
    pub base: ShutdownPoint,
    /// The database that it replaced.
    pub previous: ShutdownPoint,
    /// The participants that have run `Retract` in the latest attempt to revert the upgrade, if there was one.
    pub retracted: Option<BTreeSet<MemberId>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutoverChange {
    /// Refused unless `term` is still open, and if it duplicates an earlier command.
    Start {
        term: Term,
        plan: Box<CutoverPlan>,
    },
    Update {
        id: u64,
        update: CutoverUpdate,
    },
}

impl CutoverChange {
    pub(crate) fn level(&self) -> u32 {
        match self {
            Self::Start { plan, .. } => match plan.purpose {
                Purpose::Upgrade(UpgradePlan { runs_sql: true, .. })
                | Purpose::Restore(RestorePlan { pause: true, .. }) => INSPECTION_LEVEL,
                Purpose::Upgrade(_) | Purpose::Restore(_) => OPERATION_LEVEL,
            },
            Self::Update { update, .. } => match update {
                CutoverUpdate::Restored(_) | CutoverUpdate::Confirmed => INSPECTION_LEVEL,
                CutoverUpdate::Prepared { .. }
                | CutoverUpdate::Stopped { .. }
                | CutoverUpdate::Staged { .. }
                | CutoverUpdate::RollBack { .. }
                | CutoverUpdate::Finished { .. }
                | CutoverUpdate::Revert { .. } => OPERATION_LEVEL,
            },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutoverUpdate {
    /// The source of a restore has reached the target.
    Restored(RestoredCopy),
    /// The operator lets a paused restore continue.
    Confirmed,
    /// A participant has done all that it can while the cluster serves. The source of a restore gives the `base`.
    Prepared {
        member: MemberId,
        base: Option<ShutdownPoint>,
    },
    /// The primary of `term` has shut down cleanly and resigned.
    Stopped {
        term: Term,
        at: ShutdownPoint,
    },
    /// A participant's server is stopped and its new directory is on disk. The source of an upgrade gives the
    /// `base`. The last of these updates begins the epoch.
    Staged {
        member: MemberId,
        base: Option<ShutdownPoint>,
    },
    RollBack {
        why: String,
    },
    /// The work that follows the release of the clients has ended, possibly with a problem to show.
    Finished {
        problem: Option<String>,
    },
    /// Refused unless the operation is still in the step that began at `step_revision`.
    Revert {
        step_revision: u64,
        update: RevertUpdate,
    },
}

/// The steps by which an upgrade returns to the old version after its epoch has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevertUpdate {
    Begin {
        why: String,
    },
    /// A participant has run `Retract`. The last of these updates withdraws the epoch.
    Retracted {
        member: MemberId,
    },
    /// The attempt has failed, and the members try the new version again.
    Resume,
}

/// What a member does to its own data directory in a cutover. Each task may be repeated, also after a crash.
///
/// A restarted agent may act on a state from before its own `Staged` update. Once the new directory is completely
/// staged, `Freeze`, `Convert` and `Receive` therefore succeed without touching it. `Install` and `Thaw` do nothing
/// unless the directory is frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum CutoverTask {
    /// Archive the remaining WAL of the stopped primary, so that a restore can be undone.
    #[display("archiving the last WAL")]
    Archive,
    /// Stop the server, and set `ServerReport::frozen` durably. In an upgrade, this fails unless the directory was
    /// shut down at the old primary's last checkpoint. In a restore, it fails unless the new directory is staged.
    #[display("stopping PostgreSQL for the cutover")]
    Freeze,
    /// Stage the new directory with `pg_upgrade`. This fails if an earlier attempt was interrupted.
    #[display("preparing the new data directory")]
    Convert,
    /// Stage the upgraded directory from the local data files and the catalogs that `from` has kept.
    #[display("receiving the new files from {}", from.node)]
    Receive { from: MemberId },
    /// Replace the data directory with the staged one, and clear `ServerReport::frozen`.
    #[display("installing the new data directory")]
    Install,
    /// Make the old directory usable again, and clear `ServerReport::frozen`. If `Install` has begun, this leaves
    /// either the new directory or one that is reported as empty. After `Retract`, it only returns the directory to
    /// being frozen for the epoch.
    #[display("releasing the data directory")]
    Thaw,
    /// Stop the server, and freeze the directory for an attempt to revert the upgrade. Probes then report the new
    /// database. This fails if the directory has any WAL beyond the epoch's base, or if the old files are gone.
    #[display("stopping the new version for a rollback")]
    Retract,
    /// Move the old files back into a retracted directory, which then waits for `Thaw`.
    #[display("restoring the previous data directory")]
    Uninstall,
}
