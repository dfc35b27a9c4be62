//! Decides when to fail over an RDS cluster, and to which replica (docs/concepts/rds.md).
//!
//! An RDS promotion takes minutes and is irreversible, so any sign that the primary is alive prevents it.
//! Holding clients is reversible and comes first. Every observer decides, and the store accepts the first
//! proposal.

pub mod events;
pub mod reconcile;
mod recovery;
pub mod replica;
pub mod status;
mod timers;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::rds::observation::{InstanceObservation, REACH_MS};
use cluster::rds::status::is_ready;
use cluster::rds::step::FleetChange;
use cluster::rds::{OBSERVERS_MIN, Observers, PROXY_LEASE_MS};
use cluster::state::Phase;
use cluster::{Lsn, NodeId};

use recovery::{API_TIMEOUT_MS, gone_ms, wait_for_recovery};
use status::InstanceCondition::{Broken, Busy, DownOnPurpose};
use status::condition;

pub use recovery::Ages;
pub use timers::Timers;

/// The interval between attempts to promote the same replica.
const TRY_AGAIN_MS: u64 = 30_000;
/// How long a requested failover holds clients for a replica to catch up, before the primary resumes.
const CATCH_UP_LIMIT_MS: u64 = 30_000;

/// The change that observer `me` should propose now. An error says what it is waiting for, as a phrase that
/// follows the word "waits".
pub fn decide(observers: &Observers<'_>, me: &NodeId, ages: Ages) -> Result<Option<FleetChange>, String> {
    match observers.state.leadership.phase {
        Phase::Open => revoke(observers),
        Phase::Revoking => elect(observers, ages).map(Some),
        Phase::Elected => promote(observers, me, ages).map(Some),
    }
}

/// Predicts the election of a failover requested now, or explains why no replica qualifies.
pub fn forecast(
    observers: &Observers<'_>,
    to: Option<&NodeId>,
    any_loss: bool,
    ages: Ages,
) -> Result<FleetChange, String> {
    let bound = (!any_loss).then_some(observers.fleet.policy.loss_bound_ms);
    let (candidate, loss_ms) = best(observers, |name| to.is_none_or(|to| to == name), bound, ages)?;
    let catches_up = !any_loss && observers.writes(&observers.fleet.primary);
    Ok(FleetChange::Elect {
        candidate,
        loss_ms: if catches_up { Some(unseen_loss_ms(observers)) } else { loss_ms },
    })
}

fn revoke(observers: &Observers<'_>) -> Result<Option<FleetChange>, String> {
    let Some((missed_by, silent_ms)) = missed(observers) else { return Ok(None) };
    check_is_automatic(observers)?;
    let primary = &observers.fleet.primary;
    if !observers.fleet.is_replaceable() {
        return Err(format!("for {primary} to become reachable: no read replica could replace it"));
    }
    if let Some(sign) = sign_of_service(observers) {
        return Err(format!("for {primary} to become reachable, or for 'tanist failover': {sign}"));
    }
    Ok(Some(FleetChange::Revoke { missed_by, silent_ms }))
}

/// If a majority of observers cannot reach the primary, returns them and the shortest outage that any of them
/// reports, in milliseconds.
fn missed(observers: &Observers<'_>) -> Option<(BTreeSet<NodeId>, u64)> {
    let silent = observers.sightings(&observers.fleet.primary).filter(|(who, sighting, _)| {
        sighting.silent_ms >= observers.fleet.policy.gone_after_ms
            && observers.heard[who].0.term == observers.state.leadership.term
    });
    let (who, times): (BTreeSet<NodeId>, Vec<u64>) =
        silent.map(|(who, s, _)| (who.clone(), s.silent_ms)).unzip();
    times.into_iter().min().filter(|_| observers.is_majority(who.len())).map(|ms| (who, ms))
}

fn check_is_automatic(observers: &Observers<'_>) -> Result<(), String> {
    if observers.state.leadership.paused {
        return Err("for 'tanist resume' or 'tanist failover': automatic failover is paused".into());
    }
    if observers.member_count() < OBSERVERS_MIN {
        return Err(format!("for 'tanist failover': automatic failover requires {OBSERVERS_MIN} observers"));
    }
    Ok(())
}

/// Evidence that the primary serves clients, although a majority cannot reach it.
fn sign_of_service(observers: &Observers<'_>) -> Option<String> {
    let primary = &observers.fleet.primary;
    // Check for received WAL in a window shorter than `gone_after_ms`, because WAL in transit can arrive just
    // after the primary has failed.
    let window_ms = observers.fleet.policy.gone_after_ms * 2 / 3;
    if observers.writes(primary) {
        Some("an observer can still write to it".into())
    } else if let Some((replica, _)) =
        observers.fleet.replicas().find(|(name, _)| observers.has_moved(name, window_ms))
    {
        Some(format!("{replica} still receives WAL from it"))
    } else if observers
        .aws_statuses(primary)
        .any(|(aws_status, age)| aws_status.has_clients && age < REACH_MS)
    {
        Some("CloudWatch still reports client connections to it".into())
    } else {
        None
    }
}

/// Whether held clients should return to the primary. Holding them protects only against a promotion, so they also
/// return if the primary may be serving others, or if no automatic promotion can follow.
fn is_hold_pointless(observers: &Observers<'_>, ages: Ages) -> bool {
    let (fleet, leadership) = (observers.fleet, &observers.state.leadership);
    if fleet.is_deposed() || (leadership.asked && ages.phase <= CATCH_UP_LIMIT_MS) {
        return false;
    }
    // Only what happened after the start of this term counts.
    if observers.answer(&fleet.primary).is_some_and(|(answer, age)| answer.wrote && age < ages.phase) {
        return true;
    }
    let is_rejected = |(_, seen, age): &(&NodeId, &InstanceObservation, u64)| {
        seen.rejected_ms
            .is_some_and(|ms| ms.saturating_add(*age) < ages.phase.min(fleet.policy.gone_after_ms))
    };
    let rejected = observers.sightings(&fleet.primary).filter(is_rejected).count();
    let is_answering = rejected > 0 && !observers.is_majority(observers.heard.len() - rejected);
    if leadership.asked {
        return is_answering;
    }
    // An earlier request may still be promoting a replica.
    let is_untried = fleet.replicas().all(|(_, replica)| !replica.was_tried);
    let is_serving = !observers.writes(&fleet.primary) && sign_of_service(observers).is_some();
    is_answering || !fleet.is_replaceable() || (is_untried && (is_serving || leadership.paused))
}

fn elect(observers: &Observers<'_>, ages: Ages) -> Result<FleetChange, String> {
    let (fleet, leadership) = (observers.fleet, &observers.state.leadership);
    if is_hold_pointless(observers, ages) {
        return Ok(FleetChange::Open(fleet.primary.clone()));
    }
    if !leadership.asked {
        check_is_automatic(observers)?;
        if !fleet.is_deposed() {
            if let Some(sign) = sign_of_service(observers) {
                return Err(format!(
                    "for {} to become reachable, or for 'tanist failover': {sign}",
                    fleet.primary
                ));
            }
            missed(observers).ok_or_else(|| {
                format!("for {} to accept writes, or for a majority to report it down", fleet.primary)
            })?;
            wait_for_recovery(observers, ages)?;
        }
        let is_promoted = |name: &NodeId| observers.writes(name) && observers.exclusion(name).is_none();
        if let Some((name, _)) = fleet.replicas().find(|(name, _)| is_promoted(name)) {
            let old = &fleet.primary;
            return Err(format!(
                "for 'tanist failover --to {name} --accept-loss {old}': {name} is already promoted"
            ));
        }
    }
    choose(observers, ages)
}

/// Elects the best replica, unless the policy leaves that to an operator.
fn choose(observers: &Observers<'_>, ages: Ages) -> Result<FleetChange, String> {
    let (fleet, leadership) = (observers.fleet, &observers.state.leadership);
    let lives = !fleet.is_deposed() && observers.writes(&fleet.primary);
    let bound = (!fleet.any_loss).then_some(if lives { 0 } else { fleet.policy.loss_bound_ms });
    let rests = |name: &NodeId| {
        let has_failed = |last| last == name || fleet.instances.get(name).is_some_and(|i| i.was_tried);
        fleet.candidate.as_ref().is_some_and(has_failed) && ages.phase < TRY_AGAIN_MS
    };
    let may = |name: &NodeId| leadership.preferred.as_ref().is_none_or(|to| to == name) && !rests(name);
    let way_back = if fleet.is_deposed() {
        format!("; 'tanist failover --to {}' reinstates the old primary", fleet.primary)
    } else {
        String::new()
    };
    let (candidate, loss_ms) = best(observers, may, bound, ages)
        .map_err(|why| format!("for a read replica that can be promoted: {why}{way_back}"))?;
    let lsn = |name: &NodeId| observers.answer(name).map(|(answer, _)| answer.lsn);
    let is_awaited =
        |name: &NodeId| observers.aws_status(name).is_none_or(|(_, age)| age >= gone_ms(observers, ages));
    match fleet.replicas().find(|(name, _)| may(name) && lsn(name) > lsn(&candidate) && is_awaited(name)) {
        Some((name, _)) if ages.closed < API_TIMEOUT_MS => {
            Err(format!("for RDS to report the status of {name}, which has the most WAL"))
        }
        _ if fleet.policy.manual_promotion && !leadership.asked => {
            Err(format!("for 'tanist failover --to {candidate}': the policy allows only manual promotions"))
        }
        _ => {
            Ok(FleetChange::Elect { candidate, loss_ms: loss_ms.map(|ms| ms.max(unseen_loss_ms(observers))) })
        }
    }
}

/// An observer that is cut off keeps routing to the primary until it sees the replica stop following.
fn unseen_loss_ms(observers: &Observers<'_>) -> u64 {
    if observers.heard.len() < observers.member_count() { observers.fleet.policy.least_loss_ms() } else { 0 }
}

/// The allowed replica with the most WAL, and its possible loss. Ties go to the primary's region.
fn best(
    observers: &Observers<'_>,
    may: impl Fn(&NodeId) -> bool,
    bound_ms: Option<u64>,
    ages: Ages,
) -> Result<(NodeId, Option<u64>), String> {
    let home = observers.fleet.instances.get(&observers.fleet.primary).map(|i| &i.id.region);
    let (mut fit, mut unfit) = (Vec::new(), Vec::new());
    for (name, replica) in observers.fleet.replicas().filter(|(name, _)| may(name)) {
        match check_loss_bound(observers, name, bound_ms, ages) {
            Ok((lsn, loss_ms)) => {
                // While the primary is writing, LSNs only show which replica was probed last.
                let lsn = if observers.writes(&observers.fleet.primary) && bound_ms.is_some() {
                    Lsn::ZERO
                } else {
                    lsn
                };
                fit.push((lsn, Some(&replica.id.region) == home, core::cmp::Reverse(loss_ms), name));
            }
            Err(why) => unfit.push(format!("{name} {why}")),
        }
    }
    let none = || if unfit.is_empty() { "none is currently eligible".into() } else { unfit.join("; ") };
    fit.into_iter().max().map(|(_, _, loss_ms, name)| (name.clone(), loss_ms.0)).ok_or_else(none)
}

/// Returns the replica's LSN and how many milliseconds of commits it might lack, or an error if that exceeds
/// `bound_ms`. For example, if the replica has all commits older than 9 s and the proxies' last lease expired
/// 3 s ago, it might lack 6 s of commits.
fn check_loss_bound(
    observers: &Observers<'_>,
    name: &NodeId,
    bound_ms: Option<u64>,
    ages: Ages,
) -> Result<(Lsn, Option<u64>), String> {
    // Require a recent status, because the API of the replica's region may have failed with the primary.
    let is_open = observers.state.leadership.phase == Phase::Open;
    let answer = observers
        .promotable(name, if is_open { REACH_MS } else { gone_ms(observers, ages).min(REACH_MS) })?;
    let loss_ms =
        observers.complete_ms(name).map(|ms| ms.saturating_add(PROXY_LEASE_MS).saturating_sub(ages.closed));
    let lift = || format!("(override with 'tanist failover --accept-loss {}')", observers.fleet.primary);
    match (loss_ms, bound_ms) {
        (None, Some(_)) => Err(format!("has unknown replication lag {}", lift())),
        (Some(1..), Some(0)) => Err("is catching up".into()),
        (Some(ms), Some(bound)) if ms > bound => Err(format!(
            "may be missing {} s of commits, which exceeds the loss bound of {} s {}",
            ms.div_ceil(1000),
            bound / 1000,
            lift()
        )),
        (_, _) => Ok((answer.lsn, loss_ms)),
    }
}

fn promote(observers: &Observers<'_>, me: &NodeId, ages: Ages) -> Result<FleetChange, String> {
    let fleet = observers.fleet;
    let name = fleet.candidate.as_ref().ok_or("for a candidate")?;
    if observers.writes(name) {
        return Ok(FleetChange::Open(name.clone()));
    }
    let described = observers.aws_status(name);
    let status = described.map_or("not described", |(aws_status, _)| &aws_status.status);
    let limit = fleet.policy.work_limit_ms();
    if ages.phase > limit || matches!(condition(status), Broken | DownOnPurpose) {
        let seconds = ages.phase / 1000;
        let why = format!("{name} has status '{status}' and does not accept writes after {seconds} s");
        return Ok(FleetChange::Abandon(why));
    }
    let is_replaced = observers.aws_status(&fleet.primary).is_some_and(|(status, _)| status.is_replaced);
    let is_due = fleet.tries == 0 || ages.tried >= TRY_AGAIN_MS && is_ready(status);
    if is_replaced && is_due && !fleet.is_deposed() {
        return Ok(FleetChange::Abandon(format!(
            "the name of {} now belongs to another instance",
            fleet.primary
        )));
    }
    if let Some(why) = observers.exclusion(name).filter(|_| fleet.tries == 0) {
        return Ok(FleetChange::Abandon(format!("{name} {why}")));
    }
    // The outcome of a promotion request is uncertain. RDS might accept it and do nothing, promote the
    // replica while the response is lost, or refuse because it is busy.
    let is_unrefused = fleet.instances.get(name).is_some_and(|i| i.was_accepted)
        || fleet.tries > 0 && ages.tried >= TRY_AGAIN_MS;
    if is_unrefused && !fleet.is_deposed() && condition(status) == Busy && described.is_some() {
        return Ok(FleetChange::Depose);
    }
    let is_unwanted = !observers.state.leadership.asked || fleet.tries > 0;
    if is_due && is_unwanted && !fleet.is_deposed() && observers.writes(&fleet.primary) {
        return Ok(FleetChange::Abandon(format!("RDS has not started it and {} is writable", fleet.primary)));
    }
    let has_other = fleet.replicas().any(|(other, _)| observers.promotable(other, REACH_MS).is_ok());
    if is_due && has_other && !fleet.is_deposed() && described.is_none_or(|(_, age)| age >= REACH_MS) {
        return Ok(FleetChange::Abandon(format!("RDS reports no status for {name}")));
    }
    if is_due && reconcile::reaches(observers, me, name) {
        return Ok(FleetChange::Try);
    }
    Err(format!("up to {} s for RDS to promote {name} (status '{status}')", limit / 1000))
}
