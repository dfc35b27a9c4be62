//! When a backup or a restore test is due, and which member runs it.
//!
//! Time is divided into intervals that begin at `backup.start_time`. A job is due in every interval in which
//! it has not succeeded, so a missed run is made up once. All answers follow from the cluster state and the
//! reports, and an agent needs no memory of what it started.

use alloc::collections::BTreeMap;

use cluster::backup::{BACKUP_LEVEL, BackupChange, BackupSettings, Claim, Job, Marker, Run};
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId, Report};

use super::catalog::Backup;
use super::coverage::Coverage;

const HOUR_MS: u64 = 3_600_000;
/// The first Sunday of Unix time.
const SUNDAY_MS: u64 = 72 * HOUR_MS;
const BACKOFF_MS_MIN: u64 = 2000;
const BACKUP_BACKOFF_MS_MAX: u64 = HOUR_MS;
/// The longest backoff for restore tests and for backups that repair a broken WAL chain. Both copy the whole
/// database each time.
const COPY_BACKOFF_MS_MAX: u64 = 6 * HOUR_MS;
/// How many interrupted attempts are retried without backoff. Further interruptions suggest that the run
/// itself causes them.
const PROMPT_ATTEMPTS_MAX: u32 = 5;
/// A restore test is reassigned when its runner has been unreachable for this long.
const RUNNER_SILENCE_MS_MAX: u64 = 30_000;
/// A recorded time more than this far in the future is attributed to a wrong clock, and does not postpone the
/// next run.
const CLOCK_SKEW_MS_MAX: u64 = HOUR_MS;

/// The inputs from which one agent schedules backups and restore tests.
#[derive(Clone, Copy, Debug)]
pub struct Scheduler<'a> {
    pub state: &'a ClusterState,
    /// The latest report of every member, including this one, with its age in milliseconds.
    pub reports: &'a BTreeMap<NodeId, (Report, u64)>,
    pub me: &'a NodeId,
    /// The time in Unix milliseconds.
    pub now_ms: u64,
}

/// An attempt at a backup or restore test that the primary should start now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    pub job: Job,
    pub run: u64,
    pub attempt: u32,
    claim: Claim,
    primary: (NodeId, u64),
}

/// What a claimed backup run has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStep<'a> {
    /// Record this backup, which an earlier attempt completed.
    Record(&'a Backup),
    Full,
    Differential,
    Incremental,
}

impl Due {
    /// The change that assigns this attempt to a member. `marker` is the recovery target of a restore test.
    ///
    /// Without a marker, the attempt goes to the primary. For a backup, that is the normal case. For a
    /// restore test, the primary then reports why it could not write the marker.
    #[must_use]
    pub fn claim(self, marker: Option<Marker>) -> BackupChange {
        let Self { job, run, attempt, claim, primary: (runner, boot) } = self;
        let claim =
            if marker.is_some() { Claim { marker, ..claim } } else { Claim { runner, boot, ..claim } };
        BackupChange::Claim { job, run, attempt, claim }
    }
}

impl<'a> Scheduler<'a> {
    /// Whether this attempt may keep the files of an earlier one. A former primary that has not seen this term might
    /// still be writing them.
    #[must_use]
    pub fn may_resume(&self, run: &Run) -> bool {
        let has_seen_term = |node: &NodeId| {
            self.reports.get(node).is_some_and(|(report, _)| report.term_seen >= self.state.leadership.term)
        };
        let opened = self.state.elections.iter().rev().filter(|election| election.opened.is_some());
        run.attempt > 1
            && opened.take(run.attempt as usize).all(|election| has_seen_term(&election.leader.node))
    }

    /// The run on which this agent should be working. Work on any other run or attempt must stop.
    #[must_use]
    pub fn assigned(&self, job: Job) -> Option<(&'a Run, &'a Claim)> {
        self.running(job).filter(|(_, claim)| claim.runner == *self.me)
    }

    /// The attempt at `job` that is due now, with the member chosen to run it. Always `None` unless this
    /// member is the archiving primary.
    #[must_use]
    pub fn due(&self, job: Job) -> Option<Due> {
        let own =
            self.reports.get(self.me).map(|(report, _)| report).filter(|_| self.is_archiving_primary())?;
        let is_due = |job| due_ms(self.state, job, self.now_ms).is_some_and(|due| due <= self.now_ms);
        let backup_first = job == Job::Verify && (self.running(Job::Backup).is_some() || is_due(Job::Backup));
        // A paused restore may last a day, during which the cluster still needs its backups.
        let is_paused = self.state.cutover_operation().is_some_and(|it| it.paused_copy().is_some());
        let is_blocked = self.state.cutover.is_some() && !(is_paused && job == Job::Backup);
        if self.running(job).is_some() || !is_due(job) || backup_first || is_blocked {
            return None;
        }
        let runner = self.test_runner().filter(|_| job == Job::Verify).unwrap_or(own);
        let (term, at_ms) = (self.state.leadership.term, self.now_ms);
        let claim =
            Claim { term, runner: runner.member.node.clone(), boot: runner.boot, at_ms, marker: None };
        let (run, attempt) = self.state.backups.next_attempt(job);
        Some(Due { job, run, attempt, claim, primary: (self.me.clone(), own.boot) })
    }

    /// Whether this member is a writable primary that archives to the repository.
    #[must_use]
    pub fn is_archiving_primary(&self) -> bool {
        let state = self.state;
        let leading = self.reports.get(self.me).and_then(|(report, _)| report.leading.as_ref());
        is_active(state)
            && state.leadership.phase == Phase::Open
            && state.is_led_by(self.me)
            && leading.is_some_and(|l| {
                l.term == state.leadership.term && l.writable && !l.handing_over && l.archiving.is_some()
            })
    }

    /// The current run, unless its term has ended or its agent has restarted or disappeared. A restore test
    /// also gives up its disk space to a restore in place.
    fn running(&self, job: Job) -> Option<(&'a Run, &'a Claim)> {
        let run = self.state.backups.job(job).run.as_ref().filter(|_| is_active(self.state))?;
        let claim = run.claim.as_ref().filter(|claim| claim.term == self.state.leadership.term)?;
        let is_alive = match self.reports.get(&claim.runner) {
            Some((report, age_ms)) => report.boot == claim.boot && *age_ms < RUNNER_SILENCE_MS_MAX,
            None => self.reports.get(self.me).is_some_and(|(own, _)| own.up_ms < RUNNER_SILENCE_MS_MAX),
        };
        (is_alive && (job == Job::Backup || self.state.cutover.is_none())).then_some((run, claim))
    }

    /// Chooses the member to run a restore test: a healthy standby without a replay delay. After a failure,
    /// the next one by name is chosen.
    fn test_runner(&self) -> Option<&'a Report> {
        let state = self.state;
        let healthy = self.reports.values().filter(|(report, age_ms)| {
            let (member, server) = (state.member(&report.member), report.server.as_ref());
            *age_ms < state.settings.timing.shrink_ms
                && member.is_some_and(|m| m.is_data_voter() && !m.maintenance && m.tags.delay_s == 0)
                && server.is_some_and(|s| {
                    s.state == ServerState::Standby && s.streaming.is_some() && s.trouble.is_none()
                })
        });
        let failure = state.backups.verify.last_failure.as_ref();
        // A failure with a future timestamp causes no backoff. Run the next attempt on the primary, so that
        // its own clock dates the result.
        if failure.is_some_and(|failure| plausible(failure.at_ms, self.now_ms) != failure.at_ms) {
            return None;
        }
        let failed = failure.map(|failure| &failure.runner);
        healthy.map(|(report, _)| report).min_by_key(|report| Some(&report.member.node) <= failed)
    }
}

/// The earliest start of the job's next attempt, assuming that none is in progress. The result is in Unix
/// milliseconds and never before `now_ms`. `None` if nothing is requested or scheduled.
#[must_use]
pub fn due_ms(state: &ClusterState, job: Job, now_ms: u64) -> Option<u64> {
    if !is_active(state) {
        return None;
    }
    let runs = state.backups.job(job);
    let limit_ms = if job == Job::Backup { BACKUP_BACKOFF_MS_MAX } else { COPY_BACKOFF_MS_MAX };
    let after = |at_ms, count| plausible(at_ms, now_ms).saturating_add(backoff_ms(count, limit_ms));
    let wanted = match &runs.run {
        Some(Run { attempt, claim: Some(claim), .. }) if *attempt > PROMPT_ATTEMPTS_MAX => {
            after(claim.at_ms, attempt - PROMPT_ATTEMPTS_MAX)
        }
        Some(_) => 0,
        None => scheduled_ms(state, job, now_ms)?,
    };
    let failure = runs.last_failure.as_ref().filter(|_| runs.failures > 0);
    Some(wanted.max(failure.map_or(0, |failure| after(failure.at_ms, runs.failures))).max(now_ms))
}

/// Decides what `run` does, given the repository as seen from the primary's timeline.
#[must_use]
pub fn backup_step<'a>(
    coverage: &'a Coverage,
    run: &Run,
    settings: &BackupSettings,
    now_ms: u64,
) -> BackupStep<'a> {
    if coverage.broken_chain().is_some() {
        return BackupStep::Full;
    }
    if let Some(done) = coverage.complete().rfind(|backup| backup.run == Some(run.id)) {
        return BackupStep::Record(done);
    }
    // pgBackRest bases a differential backup on the newest full one, even if that is abandoned.
    let has_base = coverage.full_by_label().last().is_some_and(|(base, status)| {
        let next = next_interval_ms(settings, settings.full_interval_s, plausible(base.stopped_ms, now_ms));
        status.is_complete() && next.is_some_and(|next| now_ms < next)
    });
    if !has_base || run.full {
        return BackupStep::Full;
    }
    // pgBackRest likewise bases an incremental backup on the newest backup, even an abandoned one.
    let prior = coverage.backups.iter().max_by_key(|(backup, _)| &backup.label);
    if settings.incremental && prior.is_some_and(|(_, status)| status.is_complete()) {
        BackupStep::Incremental
    } else {
        BackupStep::Differential
    }
}

/// Whether the unarchived WAL exceeds `max_pending_wal_mb`, so that the primary must discard it to stay
/// available.
#[must_use]
pub fn must_discard_wal(settings: &BackupSettings, pending_bytes: u64) -> bool {
    settings.max_pending_wal_mb > 0 && pending_bytes > u64::from(settings.max_pending_wal_mb) << 20
}

/// The state change that marks the backup chain as broken or repaired; `None` if nothing changed or there is
/// no backup yet. Read `state` before reading the repository.
#[must_use]
pub fn chain_change(state: &ClusterState, coverage: &Coverage) -> Option<BackupChange> {
    let (after_run, broken) = (state.backups.backup.last_success.as_ref()?.run, coverage.broken_chain());
    (broken != state.backups.broken_chain).then_some(BackupChange::Chain {
        term: state.leadership.term,
        after_run,
        broken,
    })
}

fn is_active(state: &ClusterState) -> bool {
    state.settings.backup.is_enabled()
        && state.level >= BACKUP_LEVEL
        && state.follows.is_none()
        && state.contested.is_none()
}

fn scheduled_ms(state: &ClusterState, job: Job, now_ms: u64) -> Option<u64> {
    let (settings, backups) = (&state.settings.backup, &state.backups);
    let last_ms = backups.job(job).last_success.as_ref().map(|success| plausible(success.at_ms, now_ms));
    let next = |interval_s| match last_ms {
        Some(last_ms) => next_interval_ms(settings, interval_s, last_ms),
        None => (interval_s > 0).then_some(0),
    };
    match job {
        Job::Backup if backups.broken_chain.is_some() => {
            let repair =
                last_ms.unwrap_or(0).saturating_add(backoff_ms(backups.repairs, COPY_BACKOFF_MS_MAX));
            Some(next(settings.interval_s)?.min(repair))
        }
        Job::Backup => next(settings.interval_s),
        Job::Verify => next(settings.verify_interval_s).filter(|_| backups.backup.last_success.is_some()),
    }
}

/// The start of the first interval after `at_ms`; `None` for an interval of 0.
fn next_interval_ms(settings: &BackupSettings, interval_s: u64, at_ms: u64) -> Option<u64> {
    let interval_ms = interval_s.saturating_mul(1000);
    let offset_ms = (SUNDAY_MS + settings.start_s()? * 1000).checked_rem(interval_ms)?;
    let elapsed_ms = at_ms.saturating_add(interval_ms - offset_ms) % interval_ms;
    Some(at_ms.saturating_add(interval_ms - elapsed_ms))
}

fn backoff_ms(count: u32, limit_ms: u64) -> u64 {
    count
        .checked_sub(1)
        .map_or(0, |steps| BACKOFF_MS_MIN.saturating_mul(3_u64.saturating_pow(steps)).min(limit_ms))
}

fn plausible(at_ms: u64, now_ms: u64) -> u64 {
    if at_ms > now_ms.saturating_add(CLOCK_SKEW_MS_MAX) { 0 } else { at_ms }
}
