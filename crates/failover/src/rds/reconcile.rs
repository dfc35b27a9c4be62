//! Keeps the list of instances in step with RDS, fences a deposed primary, and creates replacement replicas.
//!
//! Decisions rely only on instance descriptions, because RDS can accept a request and do nothing. Instances
//! are never deleted, since they may hold the commits that a failover lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cluster::NodeId;
use cluster::rds::InstanceMembership::{Deposed, Orphan, Serving, Wanted};
use cluster::rds::observation::{InstanceDescription, NOT_FOUND, REACH_MS};
use cluster::rds::status::{is_operational, is_ready};
use cluster::rds::step::{FleetChange, RdsAction, RdsRequest};
use cluster::rds::{MANUAL_PROMOTION_LEVEL, Observers, RdsInstance};
use cluster::state::Phase;

use super::replica::{creation, exclusion};

/// One observer's recent descriptions from RDS.
pub type DescribedInstances = BTreeMap<NodeId, InstanceDescription>;

/// Whether `observer` gets answers from the region of instance `name`.
#[must_use]
pub fn reaches(observers: &Observers<'_>, observer: &NodeId, name: &NodeId) -> bool {
    observers
        .sightings(name)
        .any(|(who, s, _)| who == observer && s.aws_status.as_ref().is_some_and(|(_, ms)| *ms < REACH_MS))
}

/// Whether this observer is responsible for the named instance. That is the first observer, by name, that
/// reaches the instance's region.
#[must_use]
pub fn is_ours(observers: &Observers<'_>, me: &NodeId, name: &NodeId) -> bool {
    observers.heard.keys().find(|who| reaches(observers, who, name)).is_some_and(|who| *who == me)
}

/// The change, if any, that makes the cluster state's instance list match RDS. `listed` describes the
/// primary's read replicas that are not in the cluster.
#[must_use]
pub fn survey(
    observers: &Observers<'_>,
    described: &DescribedInstances,
    listed: &[InstanceDescription],
) -> Option<FleetChange> {
    let primary_name = &observers.fleet.primary;
    let primary =
        described.get(primary_name).filter(|p| p.status != NOT_FOUND && !observers.fleet.is_deposed())?;
    // Fencing renames an instance. RDS may still report that name for a primary that was just put back in
    // service.
    observers.fleet.instances.get(primary_name).filter(|agreed| agreed.id == primary.instance.id)?;
    let mut fleet = observers.fleet.clone();
    let phase = observers.state.leadership.phase;
    let recorded = fleet.instances.get_mut(primary_name)?;
    let is_replaced = !is_same(recorded, primary);
    // An older write may have gone to the former instance.
    let is_written = observers
        .answer(primary_name)
        .is_some_and(|(answer, age)| answer.wrote && !answer.is_read_only && age < 1000);
    let is_unconfirmed = observers.state.level >= MANUAL_PROMOTION_LEVEL
        && (is_replaced || (recorded.is_unconfirmed && !is_written));
    if is_replaced && phase != Phase::Elected {
        // An operator has restored or switched over. The replicas join again if they follow the new instance.
        *recorded = RdsInstance { is_unconfirmed, ..primary.instance.clone() };
        fleet.instances.retain(|name, instance| name == primary_name || instance.standing != Serving);
        return Some(FleetChange::Survey(fleet.instances));
    }
    if phase != Phase::Open {
        // During a failover, update only the primary's address: a changed port may be why it is unreachable.
        recorded.address = Some(primary.instance.address.clone()).filter(|a| !a.is_empty())?;
        return (fleet.instances != observers.fleet.instances)
            .then_some(FleetChange::Survey(fleet.instances));
    }
    fleet.instances.retain(|name, agreed| match described.get(name) {
        Some(now) => update(observers, primary, name, agreed, now),
        None => true,
    });
    fleet.instances.get_mut(primary_name)?.is_unconfirmed = is_unconfirmed;
    let joins = |one: &&InstanceDescription| {
        primary.replicas.contains(&one.instance.id) && exclusion(one, primary).is_none()
    };
    for one in listed.iter().filter(joins) {
        let replica = RdsInstance { id: one.instance.id.clone(), ..RdsInstance::default() };
        fleet.add(replica, &observers.state.members);
    }
    (fleet.instances != observers.fleet.instances).then_some(FleetChange::Survey(fleet.instances))
}

/// Brings the record `agreed` up to date with `now`. Returns whether the instance stays in the list.
fn update(
    observers: &Observers<'_>,
    primary: &InstanceDescription,
    name: &NodeId,
    agreed: &mut RdsInstance,
    now: &InstanceDescription,
) -> bool {
    let primary_name = &observers.fleet.primary;
    let is_there = now.status != NOT_FOUND;
    let belongs = is_there && (name == primary_name || now.source.as_ref() == Some(&primary.instance.id));
    match agreed.standing {
        Serving if name != primary_name && exclusion(now, primary).is_some() => {
            return false;
        }
        Serving | Wanted if belongs => *agreed = now.instance.clone(),
        // Keep a replica while the primary still lists it, or it would just be added again.
        Serving => {
            return name == primary_name || primary.replicas.contains(&agreed.id);
        }
        // An unrelated instance has the name planned for the new replica, so choose another.
        Wanted if is_ready(&now.status) && now.instance.id == agreed.id => agreed.id = agreed.id.other(),
        Wanted => {}
        // The replica was promoted. Fence it if this cluster requested that promotion and then abandoned
        // it; otherwise stop tracking it.
        Orphan if is_there && now.source.is_none() => {
            agreed.standing = Deposed(observers.state.leadership.term);
            return agreed.was_accepted;
        }
        // Fencing is complete. Forget the instance, so that an operator can start it again undisturbed.
        Deposed(term) if now.status == "stopped" && agreed.id == agreed.id.deposed(term) => {
            return false;
        }
        Deposed(_) | Orphan if is_there && is_same(agreed, now) => {
            agreed.id = now.instance.id.clone();
        }
        Deposed(_) | Orphan => return false,
    }
    true
}

/// Whether the name still belongs to the recorded instance.
#[must_use]
pub fn is_same(agreed: &RdsInstance, now: &InstanceDescription) -> bool {
    agreed.resource.is_empty() || agreed.resource == now.instance.resource
}

/// Why `replica` does not hold the primary's data, as a phrase that follows its name. Fencing renames the primary.
#[must_use]
pub fn foreign_source(replica: &InstanceDescription, primary: &RdsInstance) -> Option<alloc::string::String> {
    let source = replica.source.as_ref()?;
    let is_fenced = matches!(primary.standing, Deposed(term) if *source == primary.id.deposed(term));
    if *source == primary.id || is_fenced {
        return None;
    }
    Some(alloc::format!("replicates from {source}, which is not the primary"))
}

/// The outstanding requests for instance `name`, most urgent first. If RDS refuses one, try the next.
#[must_use]
pub fn orders(observers: &Observers<'_>, described: &DescribedInstances, name: &NodeId) -> Vec<RdsRequest> {
    let Some((agreed, now)) = observers.fleet.instances.get(name).zip(described.get(name)) else {
        return Vec::new();
    };
    let id = &now.instance.id;
    let actions = match agreed.standing {
        // While there is no candidate, an operator may still reinstate the old primary.
        Deposed(_) if observers.state.leadership.phase == Phase::Revoking => [None, None, None],
        Deposed(term) if is_operational(&now.status) && is_same(agreed, now) => {
            let group = observers.fleet.policy.fence_groups.get(&id.region);
            let is_open = |group: &&_| !now.instance.shape.security_groups.iter().eq([*group]);
            [
                group.filter(is_open).cloned().map(RdsAction::Isolate),
                Some(id.deposed(term).name).filter(|name| *name != id.name).map(RdsAction::Rename),
                // RDS cannot stop an instance that has read replicas.
                now.replicas.is_empty().then_some(RdsAction::Stop),
            ]
        }
        Wanted if now.status == NOT_FOUND && observers.state.leadership.phase == Phase::Open => {
            let source =
                described.get(&observers.fleet.primary).filter(|p| is_ready(&p.status) && p.source.is_none());
            [source.map(|source| creation(source, id, agreed.shape.clone())), None, None]
        }
        Deposed(_) | Wanted | Serving | Orphan => [None, None, None],
    };
    actions.into_iter().flatten().map(|operation| RdsRequest { id: id.clone(), operation }).collect()
}
