//! Requests, claims and results of backups and restore tests.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use super::operation_record::check_conflicts;
use crate::backup::{BackupChange, BackupEvent, BackupSettings, Backups, Claim, Failure, Job, Run, Success};
use crate::command::Command;
use crate::history::reason::Reason;
use crate::protocol::election::Phase;
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;
use crate::types::Term;

/// A run ends after this many failed attempts. Retries are needed because a switchover makes a backup fail.
const RUN_FAILURES_MAX: u32 = 3;
const MESSAGE_CHARS_MAX: usize = 1000;

/// Resets the recorded backup state if the current settings name a different repository or stanza than `old`.
pub(super) fn follow_settings(s: &mut ClusterState, c: &Command, old: &BackupSettings) {
    if !old.has_same_backups(&s.settings.backup) {
        let (stanza, last_run) = (s.backup_stanza(&BackupSettings::default()), s.backups.last_run);
        *s.backups = Backups { stanza, since_ms: c.at_ms, last_run, ..Backups::default() };
    } else if *old != s.settings.backup {
        // Reset the failure counts, because the new settings may have fixed the cause.
        (s.backups.backup.failures, s.backups.verify.failures) = (0, 0);
    }
}

/// Requests a full backup of the database with which an epoch begins.
pub(super) fn follow_epoch(s: &mut ClusterState, is_upgrade: bool) {
    if !s.settings.backup.is_enabled() {
        return;
    }
    let backups = &mut s.backups;
    match &mut backups.backup.run {
        Some(run) => (run.full, run.failures, backups.backup.failures) = (true, 0, 0),
        None => request(backups, Job::Backup, true),
    }
    if is_upgrade {
        backups.broken_chain = Some("no backup has completed since the major upgrade".into());
    }
}

impl ClusterState {
    /// The name of the cluster's pgBackRest stanza under `settings`, which need not be in effect yet.
    #[must_use]
    pub fn backup_stanza(&self, settings: &BackupSettings) -> String {
        if let Some(stanza) =
            [&settings.stanza, &self.backups.stanza].into_iter().find(|name| !name.is_empty())
        {
            return stanza.clone();
        }
        let name = self.cluster.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-");
        format!("{name}-{:08x}", self.store.id & 0xFFFF_FFFF)
    }
}

pub(super) fn step(s: &mut ClusterState, c: &Command, change: &BackupChange) -> Result<()> {
    if let Some(follows) = &s.follows {
        return Err(CommandRefusal::Follows(follows.source.cluster.clone()));
    }
    if !s.settings.backup.is_enabled() {
        return Err(CommandRefusal::BackupsOff);
    }
    match change {
        BackupChange::Request { job, full } => {
            request(&mut s.backups, *job, *full);
            Ok(())
        }
        BackupChange::Claim { job, run, attempt, claim } => start(s, c, *job, (*run, *attempt), claim),
        BackupChange::Finish { job, attempt, success } => finish(s, c, *job, *attempt, success),
        BackupChange::Fail { job, run, attempt, why } => fail(s, c, *job, (*run, *attempt), why),
        BackupChange::Chain { term, after_run, broken } => chain(s, c, *term, *after_run, broken.as_deref()),
    }
}

/// Requests a run of `job`. A run that has already started might miss recent commits, so in that case a
/// second run is queued.
fn request(backups: &mut Backups, job: Job, full: bool) {
    let new = Run { id: backups.last_run.saturating_add(1), ..Run::default() };
    let runs = backups.job_mut(job);
    runs.failures = 0;
    let has_started = runs.run.as_ref().is_some_and(|run| run.attempt > 0);
    let run = if has_started { runs.queued.get_or_insert(new) } else { runs.run.get_or_insert(new) };
    run.requested = true;
    run.full |= full;
    let id = run.id;
    backups.last_run = backups.last_run.max(id);
}

fn start(
    s: &mut ClusterState,
    c: &Command,
    job: Job,
    (id, attempt): (u64, u32),
    claim: &Claim,
) -> Result<()> {
    check_primary(s, c, claim.term)?;
    check_conflicts(s, job.into())?;
    if s.backups.next_attempt(job) != (id, attempt) {
        return Err(CommandRefusal::StaleRun(id));
    }
    if !s.members.contains_key(&claim.runner) {
        return Err(CommandRefusal::NoSuchNode(claim.runner.clone()));
    }
    s.backups.last_run = s.backups.last_run.max(id);
    let run = s.backups.job_mut(job).run.get_or_insert(Run { id, ..Run::default() });
    (run.attempt, run.claim) = (attempt, Some(claim.clone()));
    Ok(())
}

fn finish(s: &mut ClusterState, c: &Command, job: Job, attempt: u32, success: &Success) -> Result<()> {
    let run = take_claimed(s, c, job, (success.run, attempt))?;
    let mut success = success.clone();
    // Derive the end time from the primary's clock, which schedules the job. A standby's skewed clock could
    // make the next run early or late.
    if let Some(claim) = run.claim.as_ref().filter(|_| !s.is_led_by(&c.by)) {
        success.at_ms = claim.at_ms.saturating_add(success.duration_ms);
    }
    let repaired = job == Job::Backup && s.backups.broken_chain.take().is_some();
    if job == Job::Backup {
        s.backups.repairs = if repaired { s.backups.repairs.saturating_add(1) } else { 0 };
    }
    let runs = s.backups.job_mut(job);
    let is_first = runs.last_success.replace(success.clone()).is_none();
    let recovered = runs.last_failure.take().is_some();
    (runs.run, runs.failures) = (runs.queued.take(), 0);
    if run.requested || is_first || recovered || repaired {
        note(s, c, BackupEvent::Succeeded(job, success));
    }
    Ok(())
}

fn fail(s: &mut ClusterState, c: &Command, job: Job, attempt: (u64, u32), why: &str) -> Result<()> {
    let mut run = take_claimed(s, c, job, attempt)?;
    // Never date the failure before the attempt began, or a clock that is behind would skip the retry
    // backoff.
    let at_ms = run.claim.as_ref().map_or(c.at_ms, |claim| claim.at_ms.max(c.at_ms));
    (run.claim, run.failures) = (None, run.failures.saturating_add(1));
    let failure = Failure { run: run.id, runner: c.by.clone(), at_ms, why: shortened(why) };
    let runs = s.backups.job_mut(job);
    runs.failures = runs.failures.saturating_add(1);
    runs.run = if run.failures < RUN_FAILURES_MAX { Some(run) } else { runs.queued.take() };
    if runs.last_failure.replace(failure.clone()).is_none() {
        note(s, c, BackupEvent::Failed(job, failure));
    }
    Ok(())
}

fn chain(s: &mut ClusterState, c: &Command, term: Term, after_run: u64, broken: Option<&str>) -> Result<()> {
    check_primary(s, c, term)?;
    if s.backups.backup.last_success.as_ref().is_none_or(|success| success.run != after_run) {
        return Err(CommandRefusal::StaleRun(after_run));
    }
    let was_intact = s.backups.broken_chain.is_none();
    s.backups.broken_chain = broken.map(shortened);
    if let Some(why) = broken.filter(|_| was_intact) {
        note(s, c, BackupEvent::ChainBroken(shortened(why)));
    }
    Ok(())
}

/// Removes and returns the current run if its attempt was assigned to the sender in the current term. A
/// backup from an earlier term may be on an abandoned timeline.
fn take_claimed(s: &mut ClusterState, c: &Command, job: Job, (id, attempt): (u64, u32)) -> Result<Run> {
    let term = s.leadership.term;
    let is_held = |run: &Run| {
        (run.id, run.attempt) == (id, attempt)
            && run.claim.as_ref().is_some_and(|claim| claim.term == term && claim.runner == c.by)
    };
    s.backups.job_mut(job).run.take().filter(is_held).ok_or(CommandRefusal::StaleRun(id))
}

fn check_primary(s: &ClusterState, c: &Command, term: Term) -> Result<()> {
    if term != s.leadership.term {
        return Err(CommandRefusal::WrongTerm { asked: term, current: s.leadership.term });
    }
    if s.leadership.phase != Phase::Open || !s.is_led_by(&c.by) {
        return Err(CommandRefusal::NotLeader(term));
    }
    Ok(())
}

fn note(s: &mut ClusterState, c: &Command, event: BackupEvent) {
    s.note(c, Reason::Backup(Box::new(event)));
}

fn shortened(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}
