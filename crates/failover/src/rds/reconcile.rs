//! Keeps a fleet as RDS has it, fences a deposed primary, and has replicas made.
//!
//! Judged by descriptions alone, never by what an order answered: RDS may take one and do nothing.
//! Never deletes: what a failover leaves behind may hold the commits that it lost.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cluster::NodeId;
use cluster::rds::observation::{InstanceDescription, NOT_FOUND, REACH_MS};
use cluster::rds::status::{is_operational, is_ready};
use cluster::rds::step::{FleetChange, RdsAction, RdsRequest};
use cluster::rds::{InstanceMembership, Observers, RdsInstance};
use cluster::state::Phase;

use super::replica::{creation, exclusion};

/// What RDS has told one observer of late.
pub type DescribedInstances = BTreeMap<NodeId, InstanceDescription>;

/// Whether `observer` gets answers from the region of instance `name`.
#[must_use]
pub fn reaches(panel: &Observers<'_>, observer: &NodeId, name: &NodeId) -> bool {
    panel
        .sightings(name)
        .any(|(who, s, _)| who == observer && s.said.as_ref().is_some_and(|(_, ms)| *ms < REACH_MS))
}

/// Whether `me` looks after instance `name`: the first observer that can.
#[must_use]
pub fn is_ours(panel: &Observers<'_>, me: &NodeId, name: &NodeId) -> bool {
    panel.heard.keys().find(|who| reaches(panel, who, name)).is_some_and(|who| *who == me)
}

/// The instances as they are, if that is not as agreed. `listed` describes the primary's other replicas.
#[must_use]
pub fn survey(
    panel: &Observers<'_>,
    described: &DescribedInstances,
    listed: &[InstanceDescription],
) -> Option<FleetChange> {
    let primary =
        described.get(&panel.fleet.primary).filter(|p| p.status != NOT_FOUND && !panel.fleet.is_deposed())?;
    // One that was just reinstated is still described by the name that the fence gave it.
    panel.fleet.instances.get(&panel.fleet.primary).filter(|agreed| agreed.id == primary.instance.id)?;
    let mut fleet = panel.fleet.clone();
    if panel.state.ctl.phase != Phase::Open {
        // It may be silent because it has another port now. All else waits.
        fleet.instances.get_mut(&fleet.primary)?.address =
            Some(primary.instance.address.clone()).filter(|a| !a.is_empty())?;
        return (fleet.instances != panel.fleet.instances).then_some(FleetChange::Survey(fleet.instances));
    }
    fleet.instances.retain(|name, agreed| {
        let Some(now) = described.get(name) else { return true };
        let is_there = now.status != NOT_FOUND;
        let belongs =
            is_there && (*name == panel.fleet.primary || now.source.as_ref() == Some(&primary.instance.id));
        match agreed.standing {
            InstanceMembership::Serving
                if *name != panel.fleet.primary && exclusion(now, primary).is_some() =>
            {
                return false;
            }
            InstanceMembership::Serving | InstanceMembership::Wanted if belongs => {
                *agreed = now.instance.clone()
            }
            // While the primary's description still lists it, it would be taken in again.
            InstanceMembership::Serving => {
                return *name == panel.fleet.primary || primary.replicas.contains(&agreed.id);
            }
            // A stranger has that name.
            InstanceMembership::Wanted if is_ready(&now.status) && now.instance.id == agreed.id => {
                agreed.id = agreed.id.other()
            }
            InstanceMembership::Wanted => {}
            // A promotion that was abandoned has come about after all; or it is somebody else's.
            InstanceMembership::Orphan if is_there && now.source.is_none() => {
                agreed.standing = InstanceMembership::Deposed(panel.state.ctl.term);
                return agreed.was_accepted;
            }
            // Fenced for good. Whoever starts it again wants something of it, and is left alone.
            InstanceMembership::Deposed(term)
                if now.status == "stopped" && agreed.id == agreed.id.deposed(term) =>
            {
                return false;
            }
            InstanceMembership::Deposed(_) | InstanceMembership::Orphan
                if is_there && is_same(agreed, now) =>
            {
                agreed.id = now.instance.id.clone();
            }
            InstanceMembership::Deposed(_) | InstanceMembership::Orphan => return false,
        }
        true
    });
    let joins = |one: &&InstanceDescription| {
        primary.replicas.contains(&one.instance.id) && exclusion(one, primary).is_none()
    };
    for one in listed.iter().filter(joins) {
        fleet
            .add(RdsInstance { id: one.instance.id.clone(), ..RdsInstance::default() }, &panel.state.members);
    }
    (fleet.instances != panel.fleet.instances).then_some(FleetChange::Survey(fleet.instances))
}

fn is_same(agreed: &RdsInstance, now: &InstanceDescription) -> bool {
    agreed.resource.is_empty() || agreed.resource == now.instance.resource
}

/// What RDS is still to do about instance `name`, the most urgent first: if it refuses one, the next may do.
#[must_use]
pub fn orders(panel: &Observers<'_>, described: &DescribedInstances, name: &NodeId) -> Vec<RdsRequest> {
    let Some((agreed, now)) = panel.fleet.instances.get(name).zip(described.get(name)) else {
        return Vec::new();
    };
    let id = &now.instance.id;
    let deeds = match agreed.standing {
        // Without a candidate, an operator may want it back.
        InstanceMembership::Deposed(_) if panel.state.ctl.phase == Phase::Revoking => [None, None, None],
        InstanceMembership::Deposed(term) if is_operational(&now.status) && is_same(agreed, now) => {
            let group = panel.fleet.policy.fence_groups.get(&id.region);
            let is_open = |group: &&_| !now.instance.shape.security_groups.iter().eq([*group]);
            [
                group.filter(is_open).cloned().map(RdsAction::Isolate),
                Some(id.deposed(term).name).filter(|name| *name != id.name).map(RdsAction::Rename),
                // RDS stops no instance that has read replicas.
                now.replicas.is_empty().then_some(RdsAction::Stop),
            ]
        }
        InstanceMembership::Wanted if now.status == NOT_FOUND && panel.state.ctl.phase == Phase::Open => {
            let source =
                described.get(&panel.fleet.primary).filter(|p| is_ready(&p.status) && p.source.is_none());
            [source.map(|source| creation(source, id, agreed.shape.clone())), None, None]
        }
        InstanceMembership::Deposed(_)
        | InstanceMembership::Wanted
        | InstanceMembership::Serving
        | InstanceMembership::Orphan => [None, None, None],
    };
    deeds.into_iter().flatten().map(|deed| RdsRequest { id: id.clone(), deed }).collect()
}
