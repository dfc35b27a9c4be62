//! Backups and restore tests in the cluster state: what is requested, who runs it, and how the last one ended.
//!
//! This is only a summary. The repository decides what can be restored.

use alloc::string::String;
use alloc::vec::Vec;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{BACKUP_LEVEL, EXTENDED_LEVEL};
use crate::types::{Lsn, NodeId, Term, Timeline};

/// The backup state of a cluster. It has its default value until backups are first enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// The pgBackRest stanza to use unless `backup.stanza` is set. It never changes, and differs from that of
    /// any copy of the cluster.
    pub stanza: String,
    /// When the current repository was set, in Unix milliseconds.
    pub since_ms: u64,
    /// The highest run ID so far.
    pub last_run: u64,
    /// The state of the backup job.
    pub backup: JobState,
    /// The runs that test a restore.
    pub verify: JobState,
    /// Why the newest WAL cannot be restored, according to the primary's last look at the repository.
    pub broken_chain: Option<String>,
    /// The number of consecutive backups that were taken while `broken_chain` was set.
    pub repairs: u32,
}

/// The kind of a run: a backup or a restore test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum Job {
    #[display("backup")]
    Backup,
    #[display("restore test")]
    Verify,
}

/// The runs of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobState {
    /// The run that is in progress or waiting to be assigned to a member.
    pub run: Option<Run>,
    /// A run that was requested after `run` had started.
    pub queued: Option<Run>,
    /// The last successful run.
    pub last_success: Option<Success>,
    /// The last failed attempt, unless a run has succeeded since.
    pub last_failure: Option<Failure>,
    /// Failed attempts since the last success or request. They determine the backoff.
    pub failures: u32,
}

/// One backup or restore test, across all attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// Unique within the stanza.
    pub id: u64,
    /// Whether an operator requested the run.
    pub requested: bool,
    /// Whether an operator requested a full backup.
    pub full: bool,
    /// The number of attempts started so far.
    pub attempt: u32,
    /// How many attempts failed, not counting interrupted ones.
    pub failures: u32,
    /// The assignment of the latest attempt to a member; `None` if that attempt failed. An assignment is
    /// valid only in the term in which it was made.
    pub claim: Option<Claim>,
}

/// The assignment of an attempt to one agent process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The term in which the primary assigned this attempt.
    pub term: Term,
    /// The member that does the work.
    pub runner: NodeId,
    /// The `Report::boot` that identifies the runner's agent process.
    pub boot: u64,
    /// When this attempt was assigned, in Unix milliseconds.
    pub at_ms: u64,
    /// The restore point up to which a restore test replays WAL.
    pub marker: Option<Marker>,
}

/// A committed transaction followed by a restore point, both archived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The transaction, as `txid_current()` returns it.
    pub xid: u64,
    /// The name of the restore point.
    pub name: String,
    pub lsn: Lsn,
    pub timeline: Timeline,
}

/// The result of a successful run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Success {
    pub run: u64,
    /// The member that completed the run.
    pub runner: NodeId,
    /// The backup that was taken or restored.
    pub label: String,
    /// The end time in Unix milliseconds. For a run on a standby, it is the time at which the attempt was
    /// assigned plus `duration_ms`.
    pub at_ms: u64,
    /// How long the backup or the restore test took.
    pub duration_ms: u64,
    /// Damage, warnings and restore time. Recorded only at compatibility level 5 and above.
    #[serde(default)]
    pub details: Option<Details>,
}

/// The damage, warnings and restore time that a successful backup or restore test reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// Invalid pages in the new backup, or damaged files that no earlier successful restore test has reported.
    pub damage: Option<String>,
    /// The first warnings of pgBackRest.
    pub warnings: Vec<String>,
    /// How long a restore test took to restore the files and replay the WAL.
    pub restore_ms: Option<u64>,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub run: u64,
    /// The member on which the attempt failed.
    pub runner: NodeId,
    /// Unix milliseconds.
    pub at_ms: u64,
    /// The error, beginning with its code.
    pub why: String,
}

/// The progress of a run, for a client that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// The run is waiting for its first or next attempt.
    Waiting,
    /// An attempt is in progress.
    Running(&'a Claim),
    /// This run or a later one succeeded.
    Succeeded(&'a Success),
    /// The run's last attempt failed.
    Failed(&'a Failure),
    /// The repository was changed or unset.
    Canceled,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// An operator requests a backup or restore test. Requests made before it starts are merged into one run;
    /// see [`JobState::newest_run`].
    Request {
        job: Job,
        /// Whether the backup must be full.
        full: bool,
    },
    /// The primary starts an attempt at a backup or a restore test, and assigns it to a member.
    Claim {
        job: Job,
        /// The run, from [`Backups::next_attempt`].
        run: u64,
        /// The attempt, from [`Backups::next_attempt`].
        attempt: u32,
        claim: Claim,
    },
    /// The runner completed an attempt.
    Finish { job: Job, attempt: u32, success: Success },
    /// An attempt failed.
    Fail {
        job: Job,
        run: u64,
        attempt: u32,
        /// The error, beginning with its code. It can be read without the API token.
        why: String,
    },
    /// The primary found the chain of backups and WAL broken, or intact again.
    Chain {
        term: Term,
        /// The run ID of the latest successful backup at the time the repository was read.
        after_run: u64,
        broken: Option<String>,
    },
}

impl BackupChange {
    /// The compatibility level that this change requires.
    pub(crate) fn level(&self) -> u32 {
        match self {
            Self::Finish { success, .. } if success.details.is_some() => EXTENDED_LEVEL,
            Self::Request { .. }
            | Self::Claim { .. }
            | Self::Finish { .. }
            | Self::Fail { .. }
            | Self::Chain { .. } => BACKUP_LEVEL,
        }
    }
}

/// An entry in the history. Routine successes and repeated failures are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum BackupEvent {
    #[display("{_0} completed on {}: {}", _1.runner, _1.label)]
    Succeeded(Job, Success),
    #[display("{_0} failed on {}: {}", _1.runner, _1.why)]
    Failed(Job, Failure),
    /// The newest WAL cannot be restored.
    #[display("backup chain broken: {_0}")]
    ChainBroken(String),
}

impl Backups {
    #[must_use]
    pub fn job(&self, job: Job) -> &JobState {
        match job {
            Job::Backup => &self.backup,
            Job::Verify => &self.verify,
        }
    }

    /// The run ID and attempt number of the next attempt at `job`.
    #[must_use]
    pub fn next_attempt(&self, job: Job) -> (u64, u32) {
        let new = (self.last_run.saturating_add(1), 1);
        self.job(job).run.as_ref().map_or(new, |run| (run.id, run.attempt.saturating_add(1)))
    }

    /// The progress of run `id`, where `term` is the current term. A run that is not yet in this copy of the
    /// cluster state counts as waiting.
    #[must_use]
    pub fn outcome(&self, job: Job, id: u64, term: Term) -> Outcome<'_> {
        let runs = self.job(job);
        if let Some(run) = runs.run.iter().chain(&runs.queued).find(|run| run.id == id) {
            return run
                .claim
                .as_ref()
                .filter(|claim| claim.term == term)
                .map_or(Outcome::Waiting, Outcome::Running);
        }
        let succeeded =
            runs.last_success.as_ref().filter(|success| success.run >= id).map(Outcome::Succeeded);
        let failed = runs.last_failure.as_ref().filter(|failure| failure.run >= id).map(Outcome::Failed);
        succeeded.or(failed).unwrap_or(if id > self.last_run { Outcome::Waiting } else { Outcome::Canceled })
    }

    pub(crate) fn job_mut(&mut self, job: Job) -> &mut JobState {
        match job {
            Job::Backup => &mut self.backup,
            Job::Verify => &mut self.verify,
        }
    }
}

impl JobState {
    /// The newest unfinished run. Right after a request, this is the run that will serve the request.
    #[must_use]
    pub fn newest_run(&self) -> Option<&Run> {
        self.queued.as_ref().or(self.run.as_ref())
    }
}
