//! Keeps a fleet as RDS has it, fences a deposed primary, and has replicas made.
//!
//! Judged by descriptions alone, never by what an order answered: RDS may take one and do nothing.
//! Never deletes: what a failover leaves behind may hold the commits that it lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cluster::NodeId;
use cluster::rds::InstanceMembership::{Deposed, Orphan, Serving, Wanted};
use cluster::rds::observation::{InstanceDescription, NOT_FOUND, REACH_MS};
use cluster::rds::status::{is_operational, is_ready};
use cluster::rds::step::{FleetChange, RdsAction, RdsRequest};
use cluster::rds::{Observers, RdsInstance};
use cluster::state::Phase;

use super::replica::{creation, exclusion};

/// What RDS has told one observer of late.
pub type DescribedInstances = BTreeMap<NodeId, InstanceDescription>;

/// Whether `observer` gets answers from the region of instance `name`.
#[must_use]
pub fn reaches(observers: &Observers<'_>, observer: &NodeId, name: &NodeId) -> bool {
    observers
        .sightings(name)
        .any(|(who, s, _)| who == observer && s.said.as_ref().is_some_and(|(_, ms)| *ms < REACH_MS))
}

/// Whether `me` looks after instance `name`: the first observer that can.
#[must_use]
pub fn is_ours(observers: &Observers<'_>, me: &NodeId, name: &NodeId) -> bool {
    observers.heard.keys().find(|who| reaches(observers, who, name)).is_some_and(|who| *who == me)
}

/// The instances as they are, if that is not as agreed. `listed` describes the primary's other replicas.
#[must_use]
pub fn survey(
    observers: &Observers<'_>,
    described: &DescribedInstances,
    listed: &[InstanceDescription],
) -> Option<FleetChange> {
    let primary_name = &observers.fleet.primary;
    let primary =
        described.get(primary_name).filter(|p| p.status != NOT_FOUND && !observers.fleet.is_deposed())?;
    // One that was just reinstated is still described by the name that the fence gave it.
    observers.fleet.instances.get(primary_name).filter(|agreed| agreed.id == primary.instance.id)?;
    let mut fleet = observers.fleet.clone();
    if observers.state.ctl.phase != Phase::Open {
        // It may be silent because it has another port now. All else waits.
        fleet.instances.get_mut(&fleet.primary)?.address =
            Some(primary.instance.address.clone()).filter(|a| !a.is_empty())?;
        return (fleet.instances != observers.fleet.instances)
            .then_some(FleetChange::Survey(fleet.instances));
    }
    fleet.instances.retain(|name, agreed| {
        let Some(now) = described.get(name) else { return true };
        let is_there = now.status != NOT_FOUND;
        let belongs = is_there && (name == primary_name || now.source.as_ref() == Some(&primary.instance.id));
        match agreed.standing {
            Serving if name != primary_name && exclusion(now, primary).is_some() => {
                return false;
            }
            Serving | Wanted if belongs => *agreed = now.instance.clone(),
            // While the primary's description still lists it, it would be taken in again.
            Serving => {
                return name == primary_name || primary.replicas.contains(&agreed.id);
            }
            // A stranger has that name.
            Wanted if is_ready(&now.status) && now.instance.id == agreed.id => agreed.id = agreed.id.other(),
            Wanted => {}
            // A promotion that was abandoned has come about after all; or it is somebody else's.
            Orphan if is_there && now.source.is_none() => {
                agreed.standing = Deposed(observers.state.ctl.term);
                return agreed.was_accepted;
            }
            // Fenced for good. Whoever starts it again wants something of it, and is left alone.
            Deposed(term) if now.status == "stopped" && agreed.id == agreed.id.deposed(term) => {
                return false;
            }
            Deposed(_) | Orphan if is_there && is_same(agreed, now) => {
                agreed.id = now.instance.id.clone();
            }
            Deposed(_) | Orphan => return false,
        }
        true
    });
    let joins = |one: &&InstanceDescription| {
        primary.replicas.contains(&one.instance.id) && exclusion(one, primary).is_none()
    };
    for one in listed.iter().filter(joins) {
        let replica = RdsInstance { id: one.instance.id.clone(), ..RdsInstance::default() };
        fleet.add(replica, &observers.state.members);
    }
    (fleet.instances != observers.fleet.instances).then_some(FleetChange::Survey(fleet.instances))
}

fn is_same(agreed: &RdsInstance, now: &InstanceDescription) -> bool {
    agreed.resource.is_empty() || agreed.resource == now.instance.resource
}

/// What RDS is still to do about instance `name`, the most urgent first: if it refuses one, the next may do.
#[must_use]
pub fn orders(observers: &Observers<'_>, described: &DescribedInstances, name: &NodeId) -> Vec<RdsRequest> {
    let Some((agreed, now)) = observers.fleet.instances.get(name).zip(described.get(name)) else {
        return Vec::new();
    };
    let id = &now.instance.id;
    let actions = match agreed.standing {
        // Without a candidate, an operator may want it back.
        Deposed(_) if observers.state.ctl.phase == Phase::Revoking => [None, None, None],
        Deposed(term) if is_operational(&now.status) && is_same(agreed, now) => {
            let group = observers.fleet.policy.fence_groups.get(&id.region);
            let is_open = |group: &&_| !now.instance.shape.security_groups.iter().eq([*group]);
            [
                group.filter(is_open).cloned().map(RdsAction::Isolate),
                Some(id.deposed(term).name).filter(|name| *name != id.name).map(RdsAction::Rename),
                // RDS stops no instance that has read replicas.
                now.replicas.is_empty().then_some(RdsAction::Stop),
            ]
        }
        Wanted if now.status == NOT_FOUND && observers.state.ctl.phase == Phase::Open => {
            let source =
                described.get(&observers.fleet.primary).filter(|p| is_ready(&p.status) && p.source.is_none());
            [source.map(|source| creation(source, id, agreed.shape.clone())), None, None]
        }
        Deposed(_) | Wanted | Serving | Orphan => [None, None, None],
    };
    actions.into_iter().flatten().map(|deed| RdsRequest { id: id.clone(), deed }).collect()
}
