//! `/v1/status` of an RDS cluster, built from the observers' reports.

use std::collections::BTreeSet;

use cluster::NodeId;
use cluster::Problem;
use cluster::rds::InstanceMembership::{Deposed, Orphan, Serving, Wanted};
use cluster::rds::observation::{NOT_FOUND, REACH_MS};
use cluster::rds::{OBSERVERS_MIN, Observers, RdsInstance};
use cluster::state::Phase;
use documents::failover_readiness::FailoverReadiness;
use documents::status::{Activity, MemberStatus, Role, Standing, Status};
use itertools::Itertools;

use crate::observed::Observed;

/// Adds the RDS instances to a `status` that lists only the observers.
pub(crate) fn complete(status: &mut Status, observers: &Observers<'_>) {
    let (fleet, phase) = (observers.fleet, observers.state.leadership.phase);
    let leader = match phase {
        Phase::Open => Some(&fleet.primary),
        Phase::Elected => fleet.candidate.as_ref(),
        Phase::Revoking => None,
    };
    status.leader = leader.map(ToString::to_string);
    status.writable = phase == Phase::Open
        && observers.writes(&fleet.primary)
        && !is_read_only(observers)
        && observers.may_route_to_primary();
    status.waiting = observers.heard.values().find_map(|(observation, _)| observation.waiting.clone());
    status.rds = Some(fleet.policy.clone());
    if status.writable {
        status.outlook = outlook(observers);
    }
    let instances = fleet.instances.iter().map(|(name, i)| member(observers, name, i, leader == Some(name)));
    status.members.splice(..0, instances);
}

pub(crate) fn problems(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let Some(observers) = &Observers::of(observed.state, observed.reports) else { return Vec::new() };
    let mut all = observer_problems(observers);
    if !status.writable {
        all.push(not_writable(observers));
    } else if status.outlook.successor.is_none() {
        let advice = "check 'tanist rds replica list' and 'tanist rds metrics', or add a replica with 'tanist rds replica create'";
        all.push(Problem::new("TAN0922", "no read replica is within the loss bound and available", advice));
    }
    for (name, instance) in &observers.fleet.instances {
        all.extend(instance_problems(observers, name, instance).into_iter().map(|problem| problem.on(name)));
    }
    all.extend(default_parameters(observers));
    all
}

fn is_read_only(observers: &Observers<'_>) -> bool {
    observers.answer(&observers.fleet.primary).is_some_and(|(answer, _)| answer.is_read_only)
}

fn not_writable(observers: &Observers<'_>) -> Problem {
    if is_read_only(observers) {
        let what = format!("{} is read-only", observers.fleet.primary);
        let advice =
            "wait if a blue/green switchover is running; otherwise reset default_transaction_read_only";
        return Problem::new("TAN0610", what, advice);
    }
    let primary = &observers.fleet.primary;
    let is_missing = observers.aws_status(primary).is_some_and(|(said, _)| said.status == NOT_FOUND);
    if is_missing && observers.state.leadership.phase == Phase::Open {
        let what = format!("RDS has no instance with the name of the primary, {primary}");
        let advice = "if it was renamed, give it or a restored instance that name; to use another name, run 'tanist rds init' again";
        return Problem::new("TAN0610", what, advice);
    }
    let is_waiting =
        observers.fleet.policy.manual_promotion && observers.state.leadership.phase == Phase::Revoking;
    let advice = if is_waiting {
        "run 'tanist rds events'; if the primary will not return, check the loss with 'tanist failover --dry-run', and promote a replica with 'tanist failover'"
    } else {
        "check what the observers are waiting for, and run 'tanist rds events'; 'tanist failover --dry-run' shows the possible data loss of a promotion"
    };
    Problem::new("TAN0610", "the observers cannot confirm that the primary accepts writes", advice)
}

fn outlook(observers: &Observers<'_>) -> FailoverReadiness {
    let (fleet, policy) = (observers.fleet, &observers.fleet.policy);
    let loss = |(name, _)| Some((observers.complete_ms(name)?.saturating_add(policy.least_loss_ms()), name));
    let fit = fleet
        .replicas()
        .filter(|(name, _)| observers.promotable(name, REACH_MS).is_ok())
        .filter_map(loss)
        .filter(|(ms, _)| *ms <= policy.loss_bound_ms);
    // Lags are rounded up to seconds, because smaller differences only reflect the order of the probes.
    let region = |name| fleet.instances.get(name).map(|i| &i.id.region);
    let best = fit.map(|(ms, name)| (ms.div_ceil(1000), region(name) != region(&fleet.primary), name)).min();
    let acts = !observers.state.leadership.paused
        && !policy.manual_promotion
        && observers.member_count() >= OBSERVERS_MIN
        && observers.is_majority(observers.heard.len());
    let ours = match best.filter(|_| acts) {
        Some((s, ..)) => format!(
            "replica is promoted, losing up to {s} s of commits (loss bound: {} s).",
            policy.loss_bound_ms / 1000
        ),
        None => "replica is not promoted automatically.".into(),
    };
    let multi_az = fleet.instances.get(&fleet.primary).is_some_and(|i| i.shape.multi_az);
    FailoverReadiness {
        words: format!(
            "If the primary is lost, {} {ours}",
            if multi_az { "RDS fails over to its Multi-AZ standby. If not, a" } else { "a" }
        ),
        may_fail: (acts && best.is_some()).into(),
        successor: best.map(|(.., name)| name.to_string()),
        at_risk_bytes: best.and_then(|(.., name)| lag_bytes(observers, name)).unwrap_or(0),
        ..FailoverReadiness::default()
    }
}

fn lag_bytes(observers: &Observers<'_>, name: &NodeId) -> Option<u64> {
    Some(observers.answer(&observers.fleet.primary)?.0.lsn.bytes_past(observers.answer(name)?.0.lsn))
}

fn observer_problems(observers: &Observers<'_>) -> Vec<Problem> {
    let voters = || observers.state.members.iter().filter(|(_, m)| m.votes());
    let away = voters().filter(|(name, _)| !observers.heard.contains_key(name));
    let advice = "check its host and its agent's log";
    let mut all: Vec<_> = away
        .map(|(name, _)| Problem::new("TAN0612", format!("{name} is unreachable"), advice).warning().on(name))
        .collect();
    let zones = || voters().map(|(_, m)| &m.tags.zone).filter(|zone| !zone.is_empty());
    let is_needed = |zone: &&String| {
        !observers.is_majority(observers.member_count() - zones().filter(|z| z == zone).count())
    };
    let what = match zones().find(is_needed) {
        _ if observers.member_count() < OBSERVERS_MIN => {
            format!("automatic failover requires at least {OBSERVERS_MIN} observers")
        }
        _ if !observers.is_majority(observers.heard.len()) => {
            "this agent cannot reach a majority of observers; without one, proxies hold their clients as soon as a replica stops receiving WAL"
                .into()
        }
        Some(zone) => format!("if zone {zone} fails, too few observers remain to promote a replica"),
        None => return all,
    };
    let advice =
        "bring unreachable observers back online, or add one in another zone with 'tanist member add NAME'";
    all.push(Problem::new("TAN0921", what, advice));
    all
}

/// Replicas that would run without the primary's parameters after a promotion.
fn default_parameters(observers: &Observers<'_>) -> Vec<Problem> {
    let Some(primary) = observers.fleet.instances.get(&observers.fleet.primary) else { return Vec::new() };
    let group = primary.shape.parameter_group.as_deref().unwrap_or_default();
    let lacking =
        observers.fleet.replicas().filter(|(_, replica)| replica.shape.lacks_parameters_of(&primary.shape));
    let told = |(name, replica): (&NodeId, &RdsInstance)| {
        Problem::new(
            "TAN0907",
            format!(
                "{name} has the default parameter group, and would be promoted without the settings of '{group}'"
            ),
            format!(
                "create an equivalent parameter group in {}, assign it to {name}, and reboot {name}",
                replica.id.region
            ),
        ).on(name)
    };
    lacking.map(told).collect()
}

fn instance_problems(observers: &Observers<'_>, name: &NodeId, instance: &RdsInstance) -> Vec<Problem> {
    let troubles: BTreeSet<&String> = observers.sightings(name).flat_map(|(_, s, _)| &s.troubles).collect();
    let told = |trouble: &String| {
        let who = observers.sightings(name).filter(|(_, s, _)| s.troubles.contains(trouble));
        let what = format!("{name}, as seen from {}: {trouble}", who.map(|(who, ..)| who).join(", "));
        Problem::new("TAN0923", what, "the observers keep retrying; if the error persists, fix its cause")
    };
    let id = &instance.id;
    let left = match instance.standing {
        Serving | Wanted => None,
        Orphan => Some((
            format!("{name} replicates from a former primary, which prevents RDS from stopping that instance"),
            format!(
                "{}'tanist rds replica delete {} --region {}'",
                if instance.shape.deletion_protection {
                    "turn off its deletion protection, then run "
                } else {
                    "run "
                },
                id.name,
                id.region
            ),
        )),
        Deposed(term) => Some((
            match *id == id.deposed(term) {
                true => format!("{name} is a former primary and was renamed to {id}"),
                false => format!(
                    "{name} is a former primary and may still have its endpoint: writes sent directly to it are lost"
                ),
            },
            "it may hold commits that the failover lost; recover the data that you need, then delete it in RDS; that also deletes its automated backups, unless you choose to retain them".to_string(),
        )),
    };
    let left = left.map(|(what, advice)| Problem::new("TAN0924", what, advice));
    troubles.into_iter().map(told).chain(left).collect()
}

fn member(observers: &Observers<'_>, name: &NodeId, instance: &RdsInstance, leads: bool) -> MemberStatus {
    let answer = observers.answer(name).map(|(answer, _)| answer);
    let status = observers.aws_status(name).map_or("not described", |(said, _)| &said.status);
    let (standing, state) = match (instance.standing, answer) {
        (Deposed(_), _) => (Standing::Deposed, Activity::Quarantined),
        (Orphan, _) => (Standing::Orphan, Activity::Quarantined),
        (Wanted, _) => (Standing::Wanted, Activity::Cloning),
        (Serving, None) if status == "creating" => (Standing::Voter, Activity::Cloning),
        (Serving, None) => (Standing::Voter, Activity::Unreachable),
        (Serving, Some(answer)) if answer.wrote => (Standing::Voter, Activity::Running),
        (Serving, Some(_)) if observers.has_moved(name, observers.fleet.policy.gone_after_ms) => {
            (Standing::Voter, Activity::Streaming)
        }
        (Serving, Some(_)) => (Standing::Voter, Activity::CatchingUp),
    };
    let is_serving = instance.standing == Serving;
    let prefix = if is_serving { String::new() } else { format!("{standing}; ") };
    let multi_az = if instance.shape.multi_az { ", Multi-AZ" } else { "" };
    let zone = instance.shape.zone.as_ref().unwrap_or(&instance.id.region);
    MemberStatus {
        name: name.to_string(),
        role: if leads { Role::Leader } else { Role::Standby },
        state,
        lsn: answer.unwrap_or_default().lsn.to_string(),
        lag_bytes: lag_bytes(observers, name),
        replay_lag_ms: answer.and_then(|answer| answer.lag_ms),
        postgres: instance.address.clone(),
        rds_instance: if is_serving {
            Some(format!("{}/{}", instance.id.region, instance.id.name))
        } else {
            None
        },
        standing,
        tags: [("zone".to_string(), zone.clone())].into(),
        note: format!("{prefix}RDS: {status}, {zone}{multi_az}"),
        ..MemberStatus::default()
    }
}
