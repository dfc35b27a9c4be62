//! Decisions about backups: when and where a run starts, what a repository can restore, and how.
//!
//! The agent's backup task calls these functions. No failover decision depends on them.

mod ambiguity;
mod catalog;
mod coverage;
mod damage;
mod in_place;
mod plan;
mod retention;
mod schedule;
#[cfg(test)]
mod tests;
mod timestamp;
mod way_back;

pub use ambiguity::{RestorePoints, SearchScope, check_histories};
pub use catalog::{Backup, Catalog, Commit, SegmentRange};
pub use coverage::{BackupStatus, Coverage, Gap, Window};
pub use damage::Damage;
pub use in_place::{InPlaceError, UNDO_HOURS, abandoned_by, is_expiry_suspended, last_restore};
pub use plan::{PlanError, RestorePlan, Target};
pub use retention::Expiry;
pub use schedule::{BackupStep, Due, Scheduler, backup_step, chain_change, due_ms, must_discard_wal};
pub use timestamp::Timestamp;
pub use way_back::{WAY_BACK_DAYS, WayBack, kept_until_ms, recent_upgrades};
