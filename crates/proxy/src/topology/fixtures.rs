//! Test data for this layer.

use api::routes::{RouteMember, RouteRole};

/// A healthy member whose name is also its address.
pub fn member(name: &str, role: RouteRole, zone: &str, lag: u64) -> RouteMember {
    RouteMember {
        name: name.parse().expect("a good name"),
        postgres: name.to_string(),
        agent: String::new(),
        zone: zone.to_string(),
        role,
        streaming: role == RouteRole::Standby,
        replay_lag_ms: (role == RouteRole::Standby).then_some(lag),
        lag_bytes: None,
        maintenance: false,
        unreachable: false,
        obstacles: Default::default(),
    }
}
