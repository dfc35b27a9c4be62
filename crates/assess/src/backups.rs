//! The backup summary and problems of `status`. None of these problems affects availability or blocks an
//! operation.

use cluster::Problem;
use cluster::backup::Job;
use cluster::report::{ArchiveReport, Report};
use cluster::{ClusterState, NodeId};
use documents::status::{BackupSummary, Status};
use documents::units::{bytes, span};
use itertools::Itertools;

use crate::observed::Observed;

/// The minimum grace period before a backup or restore test is overdue. Normally it is half the job's
/// interval.
const GRACE_MS_MIN: u64 = 600_000;
/// A backlog of this size is reported even while archiving makes progress.
const PENDING_BYTES_MAX: u64 = 1 << 30;
/// A backlog of this size is reported once nothing has been archived for `STALL_MS_MAX`. A single segment would not
/// do: it is briefly pending whenever writes resume after an idle period.
const STALLED_BYTES_MAX: u64 = 64 << 20;
const STALL_MS_MAX: u64 = 300_000;

/// Adds the backup summary, if the cluster takes backups.
pub(crate) fn describe(status: &mut Status, observed: &Observed<'_>) {
    let state = observed.state;
    if !state.settings.backup.is_enabled() || state.follows.is_some() {
        return;
    }
    let archive = archive_report(observed);
    let (backup, test) =
        (state.backups.backup.last_success.as_ref(), state.backups.verify.last_success.as_ref());
    status.backups = Some(BackupSummary {
        since_ms: state.backups.since_ms,
        last_backup: backup.map(|success| success.label.clone()),
        last_backup_ms: backup.map(|success| success.at_ms),
        last_archived_ms: archive.and_then(|archive| archive.last_ms),
        pending_wal_bytes: archive.map(|archive| archive.pending_bytes),
        last_verified_ms: test.map(|success| success.at_ms),
        verify_duration_ms: test.map(|success| success.duration_ms),
        restore_duration_ms: test.and_then(|success| success.details.as_ref()?.restore_ms),
        awaits_upgrade_backup: awaits_upgrade_backup(state),
    });
    if awaits_upgrade_backup(state) {
        status.remaining_work.push(
            "Wait for the running backup. Commits since the upgrade cannot be restored without it.".into(),
        );
    }
}

pub(crate) fn problems(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let Observed { state, now_ms, .. } = *observed;
    let mut all = Vec::new();
    if status.backups.is_none() {
        return all;
    }
    let archive = archive_report(observed);
    let waiting =
        observed.all_fresh().filter(|report| needs_restart(report)).map(|r| &r.member.node).join(", ");
    let is_blocked = archive.is_none() && observed.primary().is_some_and(needs_restart);
    if !waiting.is_empty() {
        let effect = if is_blocked { "backups cannot begin" } else { "a failover can stop WAL archiving" };
        let what = format!("{effect} until PostgreSQL is restarted on {waiting}");
        all.push(Problem::new("TAN1070", what, "run 'tanist restart' to apply archive_mode").warning());
    }
    if is_blocked {
        return all;
    }
    if let Some(primary) = observed.primary().filter(|_| status.has_open_primary()) {
        all.extend(archiving(state, &primary.member.node, archive, now_ms));
    }
    if !awaits_upgrade_backup(state) {
        all.extend(state.backups.broken_chain.as_deref().map(broken_chain));
    }
    for job in [Job::Backup, Job::Verify] {
        all.extend(failed(state, job).or_else(|| overdue(state, job, now_ms)));
        all.extend(
            findings(state, job).map(|problem| problem.about("job", job.to_string().replace(' ', "-"))),
        );
    }
    all.into_iter().map(Problem::warning).collect()
}

fn archive_report<'a>(observed: &Observed<'a>) -> Option<&'a ArchiveReport> {
    observed.primary()?.leading.as_ref()?.archiving.as_deref()
}

/// Whether the backup that a major upgrade has requested is still running, and has not failed.
fn awaits_upgrade_backup(state: &ClusterState) -> bool {
    let job = &state.backups.backup;
    let last_ms = job.last_success.as_ref().map_or(0, |success| success.at_ms);
    state.backups.broken_chain.is_some()
        && job.run.is_some()
        && job.last_failure.is_none()
        && state.epochs.last().is_some_and(|epoch| epoch.plan.purpose.is_upgrade() && last_ms < epoch.at_ms)
}

/// The problem for a repository whose newest WAL cannot be restored for the reason `why`.
#[must_use]
pub fn broken_chain(why: &str) -> Problem {
    Problem::new(
        "TAN1075",
        format!("the backup chain is broken: {why}"),
        "run 'tanist backup now --full'; 'tanist backup list' shows what can still be restored",
    )
    .warning()
}

fn needs_restart(report: &Report) -> bool {
    report.server.iter().flat_map(|server| &server.pending_restart).any(|name| name == "archive_mode")
}

/// Reports failing, stalled or lagging WAL archiving. An idle database archives nothing, so the age of the
/// last archived file counts only while WAL is waiting.
fn archiving(
    state: &ClusterState,
    primary: &NodeId,
    archive: Option<&ArchiveReport>,
    now_ms: u64,
) -> Option<Problem> {
    let last_ms = archive.and_then(|archive| archive.last_ms).unwrap_or(0);
    let is_quiet = now_ms.saturating_sub(last_ms.max(state.leadership.since_ms).max(state.backups.since_ms))
        > STALL_MS_MAX;
    let Some(archive) = archive else {
        let what = format!("{primary} does not archive WAL to the backup repository");
        let advice = "read its agent's log, and check that nothing overrides archive_mode or archive_command";
        return is_quiet.then(|| Problem::new("TAN1076", what, advice));
    };
    let (fault, advice) = if archive.failing && archive.pending_bytes > 0 {
        ("is failing", "fix the error in its PostgreSQL log before its disk fills")
    } else if is_quiet && archive.pending_bytes >= STALLED_BYTES_MAX {
        ("has stalled", "restore its access to the backup repository before its disk fills")
    } else if archive.pending_bytes >= PENDING_BYTES_MAX {
        ("is behind", "watch its free disk space; reduce the write load or speed up the backup repository")
    } else {
        return None;
    };
    let what =
        format!("WAL archiving on {primary} {fault}, and {} of WAL is waiting", bytes(archive.pending_bytes));
    Some(Problem::new("TAN1076", what, advice))
}

fn failed(state: &ClusterState, job: Job) -> Option<Problem> {
    let runs = state.backups.job(job);
    let failure = runs.last_failure.as_ref()?;
    // Ignore a single failed attempt, which any switchover during a backup causes.
    if runs.failures <= 1 && runs.run.as_ref().is_some_and(|run| run.id == failure.run && run.failures == 1) {
        return None;
    }
    let (code, advice) = match job {
        Job::Backup => ("TAN1071", "fix that error, then run 'tanist backup now'"),
        Job::Verify => ("TAN1073", "fix that error, then run 'tanist backup verify'"),
    };
    Some(Problem::new(code, format!("the last {job} failed on {} ({})", failure.runner, failure.why), advice))
}

/// Reports damage or warnings from the last successful run of `job`.
fn findings(state: &ClusterState, job: Job) -> Option<Problem> {
    let details = state.backups.job(job).last_success.as_ref()?.details.as_ref()?;
    let warnings = (!details.warnings.is_empty()).then(|| format!(" ({})", details.warnings.join("; ")));
    let Some(damage) = &details.damage else {
        let advice = format!("remove their cause; the next {job} without warnings clears this");
        return Some(Problem::new("TAN1079", format!("the last {job} had warnings{}", warnings?), advice));
    };
    Some(Problem::new("TAN1078", format!("{damage}{}", warnings.unwrap_or_default()), damage_advice(job)))
}

/// What to do about the damage that `job` has found.
#[must_use]
pub fn damage_advice(job: Job) -> &'static str {
    match job {
        Job::Backup => {
            "switch over to an intact standby or repair the table, then run 'tanist backup now --full'"
        }
        Job::Verify => {
            "check the repository's storage, then run 'tanist backup verify'; 'tanist backup list' shows what can be restored"
        }
    }
}

fn overdue(state: &ClusterState, job: Job, now_ms: u64) -> Option<Problem> {
    let (settings, backups) = (&state.settings.backup, &state.backups);
    let (code, interval_s, command) = match job {
        Job::Backup => ("TAN1072", settings.interval_s, "now"),
        Job::Verify if backups.backup.last_success.is_none() => return None,
        Job::Verify => ("TAN1074", settings.verify_interval_s, "verify"),
    };
    let interval_ms = interval_s.saturating_mul(1000);
    let age_ms_max = interval_ms.saturating_add((interval_ms / 2).max(GRACE_MS_MIN));
    let last_ms = backups.job(job).last_success.as_ref().map_or(backups.since_ms, |success| success.at_ms);
    (interval_s > 0 && now_ms.saturating_sub(last_ms) > age_ms_max).then(|| {
        let what = format!("no {job} has succeeded for more than {}", span(age_ms_max));
        let advice = match backups.job(job).run.as_ref().and_then(|run| run.claim.as_ref()) {
            Some(claim) => {
                format!("one was started on {}; if it does not finish, read that agent's log", claim.runner)
            }
            None => format!("run 'tanist backup {command}'"),
        };
        Problem::new(code, what, advice)
    })
}
