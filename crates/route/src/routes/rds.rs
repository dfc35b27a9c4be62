//! Translates an observer's view of Amazon RDS instances into routes.

use alloc::string::String;

use cluster::rds::Observers;
use cluster::state::Phase;

use super::{ReadObstacles, RouteMember, RouteRole, Routes};

/// Adds the RDS instances to `routes`, which so far lists only the observers.
pub(crate) fn complete(routes: &mut Routes, observers: &Observers<'_>) {
    let (fleet, is_open) = (observers.fleet, routes.phase == Phase::Open);
    routes.leader = (is_open && observers.may_route_to_primary()).then(|| fleet.primary.clone());
    let end = observers.answer(&fleet.primary).map(|(answer, _)| answer.lsn);
    // During a failover, omit the old primary and the elected replica, which its promotion will reboot.
    let is_out = |name| {
        !is_open
            && (name == &fleet.primary
                || routes.phase == Phase::Elected && Some(name) == fleet.candidate.as_ref())
    };
    for (name, instance) in fleet.serving().filter(|(name, _)| !is_out(*name)) {
        let answer = observers.answer(name).map(|(answer, _)| answer);
        let follows = answer.filter(|answer| !answer.wrote);
        routes.members.push(RouteMember {
            name: name.clone(),
            postgres: instance.address.clone(),
            agent: String::new(),
            zone: instance.shape.zone.clone().unwrap_or_default(),
            role: if *name == fleet.primary { RouteRole::Leader } else { RouteRole::Standby },
            // The lag is the age of the last replayed commit, so it grows when a replica stops receiving WAL.
            streaming: follows.is_some(),
            replay_lag_ms: follows.and_then(|answer| answer.lag_ms),
            lag_bytes: end.zip(follows).map(|(end, answer)| end.bytes_past(answer.lsn)),
            maintenance: false,
            unreachable: answer.is_none(),
            obstacles: ReadObstacles::default(),
        });
    }
}
