//! Decides how long to wait for a silent primary. Its recovery loses nothing, whereas a promotion takes minutes and
//! cannot be undone.

use alloc::format;
use alloc::string::String;

use cluster::rds::Observers;
use cluster::rds::observation::{AwsStatus, InstanceObservation, REACH_MS};
use cluster::rds::status::BACKING_UP;

use super::status::InstanceCondition::{Broken, Busy, DownOnPurpose};
use super::status::condition;

/// The probe interval. The primary might have kept running for up to this long after its last answer.
const PROBE_MS: u64 = 500;
/// If the RDS API does not respond for this long, it is assumed to have failed along with the primary.
pub(super) const API_TIMEOUT_MS: u64 = 10_000;
/// The wait for a Single-AZ primary that has vanished without any sign, unless the patience is shorter. It outlasts
/// a brief network fault, and gives RDS time to report a recovery.
const VANISHED_MS: u64 = 45_000;

/// Milliseconds since this observer first saw each condition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ages {
    /// Time since the last open term ended.
    pub closed: u64,
    /// Time in the current term and phase.
    pub phase: u64,
    /// Time since the last promotion attempt.
    pub tried: u64,
    /// Time since the primary's last sign of life; `None` if it has given none since it last answered.
    pub quiet: Option<u64>,
    /// Time since the end of the last sign of life that has no limit.
    pub unlimited: Option<u64>,
}

/// What shows that a silent primary may return.
pub(super) enum SignOfLife {
    /// The wait has no limit. The text follows the word "waits".
    Lasting(String),
    /// It could go on forever without result. The text follows "for RDS".
    Limited(String),
}

/// A lower bound on the time since the primary failed. An AWS status whose age is below this was requested
/// after the failure.
pub(super) fn gone_ms(observers: &Observers<'_>, ages: Ages) -> u64 {
    ages.closed.saturating_add(observers.fleet.policy.gone_after_ms.saturating_sub(PROBE_MS))
}

/// The primary's status, and whether it is Multi-AZ.
fn description<'a>(observers: &Observers<'a>) -> (&'a str, bool) {
    let name = &observers.fleet.primary;
    let recorded = observers.fleet.instances.get(name).is_some_and(|i| i.shape.multi_az);
    observers.aws_status(name).map_or(("available", recorded), |(s, _)| (&s.status, s.multi_az))
}

/// One observer's evidence suffices, because those that can reach the primary do not read RDS events.
pub(super) fn sign_of_life(observers: &Observers<'_>) -> Option<SignOfLife> {
    let name = &observers.fleet.primary;
    let (status, multi_az) = description(observers);
    let reported = |flag: fn(&AwsStatus) -> bool| {
        observers.aws_status(name).is_some_and(|(s, _)| flag(s))
            || observers.aws_statuses(name).any(|(s, age)| age < REACH_MS && flag(s))
    };
    let seen = |since: fn(&InstanceObservation) -> Option<u64>| {
        let mut all = observers.sightings(name).filter_map(|(_, sighting, _)| since(sighting));
        all.any(|ms| ms < observers.fleet.policy.gone_after_ms)
    };
    let lasting = |why: &str| {
        Some(SignOfLife::Lasting(format!("for {name} to return, or for 'tanist failover': {why}")))
    };
    let work = match condition(status) {
        _ if reported(|s| s.is_replaced) => return lasting("its name now belongs to another instance"),
        DownOnPurpose => return lasting(&format!("its RDS status is '{status}'")),
        _ if seen(|s| s.recovering_ms) => return lasting("it has yet to finish starting"),
        _ if reported(|s| s.failing_over) => {
            format!("to finish its {} of {name}", if multi_az { "Multi-AZ failover" } else { "recovery" })
        }
        Busy => format!("to make {name} available (status '{status}')"),
        _ if reported(|s| s.restarting) => format!("to finish starting {name}"),
        // A snapshot suspends the I/O of a Single-AZ instance, for seconds to minutes.
        _ if !multi_az && (status == BACKING_UP || reported(|s| s.backing_up)) => {
            format!("to finish its backup of {name}")
        }
        _ if seen(|s| s.stopped_ms) => format!("to restart {name}, whose host is running"),
        _ if seen(|s| s.rejected_ms) => format!("to make {name} usable: it answers, but rejects logins"),
        _ => return None,
    };
    Some(SignOfLife::Limited(work))
}

/// Fails with what the observers are waiting for, until it is time to promote a replica.
pub(super) fn wait_for_recovery(observers: &Observers<'_>, ages: Ages) -> Result<(), String> {
    let (name, policy) = (&observers.fleet.primary, &observers.fleet.policy);
    let (status, multi_az) = description(observers);
    let wait = |elapsed_ms: u64, limit_ms: u64, what: String| {
        if elapsed_ms < limit_ms {
            Err(format!("up to {} s for RDS {what}", limit_ms / 1000))
        } else {
            Ok(())
        }
    };
    match sign_of_life(observers) {
        Some(SignOfLife::Lasting(what)) => return Err(what),
        Some(SignOfLife::Limited(what)) => {
            let elapsed_ms = ages.closed.min(ages.unlimited.unwrap_or(u64::MAX));
            return wait(elapsed_ms, policy.work_limit_ms(), what);
        }
        None => {}
    }
    if let Some(quiet_ms) = ages.quiet {
        wait(
            quiet_ms,
            policy.patience_ms,
            format!("to bring {name} back, counted from its last sign of life"),
        )?;
    }
    // RDS reports a Multi-AZ failover late.
    if multi_az && condition(status) != Broken {
        return wait(ages.closed, policy.patience_ms, format!("to fail {name} over to its Multi-AZ standby"));
    }
    let is_current = |age: u64| age < gone_ms(observers, ages);
    if !observers.aws_status(name).is_some_and(|(_, age)| is_current(age)) {
        wait(ages.closed, API_TIMEOUT_MS, format!("to report the status of {name}"))?;
    } else if !observers.aws_statuses(name).any(|(s, age)| !s.events_unknown && is_current(age)) {
        wait(ages.closed, API_TIMEOUT_MS, format!("to list the events of {name}"))?;
    }
    wait(ages.closed, VANISHED_MS.min(policy.patience_ms), format!("to show a sign of life of {name}"))
}
