//! Validates and applies the commands of an RDS cluster.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::command::{Change, Command};
use crate::fleet::InstanceMembership::{Deposed, Orphan, Serving, Wanted};
use crate::fleet::step::{FleetChange, RdsAction, RdsRequest};
use crate::fleet::{Fleet, INSTANCES_MAX, InstanceSpec, OBSERVERS_MIN, RdsInstance};
use crate::history::reason::Reason;
use crate::protocol::election::Phase;
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;
use crate::types::NodeId;

/// Whether `change` applies to an RDS cluster, whose members run no PostgreSQL.
pub(super) fn admits(change: &Change) -> bool {
    use Change as C;
    if let C::Requested { change, .. } = change {
        return admits(change);
    }
    matches!(change, C::Claim { .. } | C::Rds { .. } | C::Pause | C::Resume | C::Raise { .. })
        || matches!(change, C::AddMember { .. } | C::RemoveMember { .. } | C::SetTags { .. })
        || matches!(change, C::Invite { .. } | C::Redeem { .. } | C::Join { .. } | C::Operation(..))
        || matches!(change, C::CreateToken { .. } | C::RevokeToken { .. } | C::ClientsDisconnected { .. })
        || matches!(change, C::AddRouter { .. } | C::ForgetRouters { .. })
}

/// Creates an RDS cluster. Term 1 opens immediately, because the RDS primary already exists.
pub(super) fn claim(s: &mut ClusterState, c: &Command, fleet: &Fleet) -> Result<()> {
    if s.settings.backup.is_enabled() {
        return Err(CommandRefusal::OverRds);
    }
    fleet.policy.check().map_err(CommandRefusal::BadSettings)?;
    s.settings.durability = crate::policy::Durability::Async;
    s.rds = Some(Box::new(fleet.clone()));
    enter(s, c, Phase::Open);
    s.note(c, Reason::Rds(Box::new(FleetChange::Open(fleet.primary.clone()))));
    Ok(())
}

pub(super) fn step(s: &mut ClusterState, c: &Command, revision: u64, step: &FleetChange) -> Result<()> {
    let mut fleet = s
        .rds
        .take()
        .ok_or_else(|| CommandRefusal::NothingToDo("this cluster does not manage RDS instances".into()))?;
    if revision.saturating_add(1) != s.revision {
        return Err(CommandRefusal::NothingToDo("the cluster state changed concurrently; try again".into()));
    }
    match (step, s.leadership.phase) {
        (FleetChange::Revoke { missed_by, .. }, Phase::Open) => {
            let voters = || s.members.iter().filter(|(_, m)| m.votes());
            let (voter_count, votes) =
                (voters().count(), voters().filter(|(n, _)| missed_by.contains(n)).count());
            if s.leadership.paused || voter_count < OBSERVERS_MIN || votes * 2 <= voter_count {
                let why = "automatic failover is paused, or too few observers find the primary unreachable";
                return Err(CommandRefusal::NoTrigger(why.into()));
            }
            enter(s, c, Phase::Revoking);
        }
        (FleetChange::Ask { to, any_loss }, phase) if phase != Phase::Elected || *any_loss => {
            enter(s, c, Phase::Revoking);
            (s.leadership.asked, s.leadership.preferred) = (true, to.clone());
            (fleet.any_loss, fleet.candidate) = (*any_loss, None);
        }
        (FleetChange::Elect { candidate, loss_ms }, Phase::Revoking) => {
            check_candidate(s, &fleet, candidate, *loss_ms)?;
            (fleet.candidate, fleet.tries) = (Some(candidate.clone()), 0);
            enter(s, c, Phase::Elected);
        }
        (FleetChange::Try, Phase::Elected) => count_try(&mut fleet),
        (FleetChange::Reinstate, Phase::Revoking) => reinstate(s, c, &mut fleet),
        (FleetChange::Depose, Phase::Elected) => depose(s, &mut fleet),
        (FleetChange::Abandon(_), Phase::Elected) => {
            enter(s, c, Phase::Revoking);
            fleet.any_loss = false;
        }
        (FleetChange::Open(name), Phase::Revoking) if *name == fleet.primary && !fleet.is_deposed() => {
            enter(s, c, Phase::Open);
        }
        (FleetChange::Open(name), Phase::Elected) if fleet.candidate.as_ref() == Some(name) => {
            replace_primary(s, &mut fleet, name);
            enter(s, c, Phase::Open);
        }
        (FleetChange::Survey(all), _) if all.contains_key(&fleet.primary) && all.len() <= INSTANCES_MAX => {
            fleet.instances = all.clone();
        }
        (FleetChange::Set(policy), _) => {
            policy.check().map_err(CommandRefusal::BadSettings)?;
            fleet.policy = policy.clone();
        }
        (FleetChange::Ordered(order), _) => note_accepted(&mut fleet, order),
        (_, phase) => return Err(CommandRefusal::WrongPhase { term: s.leadership.term, phase }),
    }
    if s.leadership.phase == Phase::Open {
        (fleet.opened, fleet.candidate, fleet.any_loss) = (s.leadership.term, None, false);
    }
    s.rds = Some(fleet);
    if !matches!(step, FleetChange::Survey(_)) {
        s.note(c, Reason::Rds(Box::new(step.clone())));
    }
    Ok(())
}

fn enter(s: &mut ClusterState, c: &Command, phase: Phase) {
    if phase == Phase::Revoking {
        s.leadership.term = s.leadership.term.next();
    }
    if phase != Phase::Elected {
        (s.leadership.asked, s.leadership.preferred) = (false, None);
    }
    (s.leadership.phase, s.leadership.since_ms) = (phase, c.at_ms);
}

fn check_candidate(s: &ClusterState, fleet: &Fleet, name: &NodeId, loss_ms: Option<u64>) -> Result<()> {
    let why = if !fleet.replicas().any(|(replica, _)| replica == name) {
        "it is not a read replica of the primary"
    } else if !fleet.any_loss && loss_ms.is_none_or(|ms| ms > fleet.policy.loss_bound_ms) {
        "its replication lag is unknown or exceeds the loss bound"
    } else if s.leadership.paused && !s.leadership.asked {
        "automatic failover is paused"
    } else if fleet.policy.manual_promotion && !s.leadership.asked {
        "the policy allows only manual promotions"
    } else {
        return Ok(());
    };
    Err(CommandRefusal::unfit(name, why))
}

fn note_accepted(fleet: &mut Fleet, order: &RdsRequest) {
    for instance in fleet.instances.values_mut().filter(|instance| instance.id == order.id) {
        instance.was_accepted |= matches!(order.operation, RdsAction::Promote(_));
    }
}

fn count_try(fleet: &mut Fleet) {
    fleet.tries = fleet.tries.saturating_add(1);
    if let Some(candidate) = fleet.candidate.as_ref().and_then(|name| fleet.instances.get_mut(name)) {
        candidate.was_tried = true;
    }
}

/// Returns the deposed primary to service. This loses nothing, since no other instance has received writes.
fn reinstate(s: &mut ClusterState, c: &Command, fleet: &mut Fleet) {
    if let Some(primary) = fleet.instances.get_mut(&fleet.primary) {
        primary.standing = Serving;
    }
    fleet.any_loss = false;
    enter(s, c, Phase::Revoking);
}

fn depose(s: &ClusterState, fleet: &mut Fleet) {
    if let Some(old) = fleet.instances.get_mut(&fleet.primary).filter(|i| i.standing == Serving) {
        old.standing = Deposed(s.leadership.term);
    }
}

/// Makes `name` the primary, and plans a new replica of it for each of the other instances.
fn replace_primary(s: &ClusterState, fleet: &mut Fleet, name: &NodeId) {
    depose(s, fleet);
    let mut wanted = Vec::new();
    for (other, old) in fleet.instances.iter_mut().filter(|(other, _)| *other != name) {
        // Avoid the old primary's zone, which may be the cause of the failure.
        let zone = old.shape.zone.clone().filter(|_| *other != fleet.primary);
        match old.standing {
            // RDS may already be creating a planned replica from the old primary.
            Serving | Wanted => old.standing = Orphan,
            Deposed(_) if *other == fleet.primary => {}
            Deposed(_) | Orphan => continue,
        }
        let (id, shape) = (old.id.successor(s.leadership.term), InstanceSpec { zone, ..old.shape.clone() });
        wanted.push(RdsInstance { id, shape, standing: Wanted, ..RdsInstance::default() });
    }
    wanted.into_iter().for_each(|instance| fleet.add(instance, &s.members));
    fleet.primary = name.clone();
}
