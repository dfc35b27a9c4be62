//! The rule that says which standbys may serve reads, for the proxy and for every other router.
//!
//! At the start of a term, no standby streams from the new primary yet. A standby's data is then as old as
//! its reported lag plus the time since it last streamed. It keeps serving reads within the limit, so
//! that a failover does not interrupt them.

use alloc::collections::BTreeMap;
use core::ops::Sub;
use core::time::Duration;

use cluster::NodeId;

use crate::routes::{RouteMember, RouteRole};

/// The default of the proxy setting `pool.lag_ms_max`.
pub const LAG_MS_MAX: u64 = 10_000;

/// The `connect_query` with which PgBouncer refuses a standby. It ignores errors of that query, so the session ends itself.
pub const END_SESSION_ON_STANDBY: &str = "SELECT pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid()) WHERE pg_catalog.pg_is_in_recovery()";

/// When each standby was last seen to stream, in points of time of type `T`.
#[derive(Clone, Debug)]
pub struct Staleness<T>(BTreeMap<NodeId, T>);

impl<T> Default for Staleness<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Copy + Sub<Output = Duration>> Staleness<T> {
    /// Records which standbys are streaming, and forgets members that are no longer standbys.
    pub fn note(&mut self, members: &[RouteMember], now: T) {
        self.0.retain(|name, _| members.iter().any(|m| m.name == *name && m.role == RouteRole::Standby));
        for m in members.iter().filter(|m| m.streaming && m.role == RouteRole::Standby) {
            self.0.insert(m.name.clone(), now);
        }
    }

    /// The maximum age of a standby's data; `None` if that is unknown, or if the member may serve no reads.
    #[must_use]
    pub fn lag_ms(&self, m: &RouteMember, now: T) -> Option<u64> {
        if !m.is_serving_standby() {
            return None;
        }
        let own = m.replay_lag_ms?;
        if m.streaming {
            return Some(own);
        }
        let since = now - *self.0.get(&m.name)?;
        Some(own.saturating_add(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Whether the member may serve reads under this limit, or else under the default.
    #[must_use]
    pub fn is_readable(&self, m: &RouteMember, lag_ms_max: Option<u64>, now: T) -> bool {
        self.lag_ms(m, now).is_some_and(|lag| lag <= lag_ms_max.unwrap_or(LAG_MS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby(streaming: bool, lag: Option<u64>) -> RouteMember {
        RouteMember {
            name: NodeId::new("n2").unwrap(),
            postgres: "n2".into(),
            agent: "n2".into(),
            zone: "a".into(),
            role: RouteRole::Standby,
            streaming,
            replay_lag_ms: lag,
            lag_bytes: None,
            maintenance: false,
            unreachable: false,
            obstacles: Default::default(),
        }
    }

    #[test]
    fn lag_grows_from_the_last_time_a_standby_streamed() {
        let mut staleness = Staleness::default();
        let at = Duration::from_millis;
        assert_eq!(staleness.lag_ms(&standby(false, Some(0)), at(0)), None, "it never streamed");
        assert_eq!(staleness.lag_ms(&standby(true, Some(70)), at(0)), Some(70));
        staleness.note(&[standby(true, Some(70))], at(0));
        staleness.note(&[standby(false, Some(70))], at(400));
        assert_eq!(staleness.lag_ms(&standby(false, Some(70)), at(500)), Some(570));
        assert_eq!(staleness.lag_ms(&standby(false, None), at(500)), None, "its server is down");
        staleness.note(&[standby(true, Some(0))], at(600));
        assert_eq!(staleness.lag_ms(&standby(false, Some(0)), at(700)), Some(100));
        let leads = RouteMember { role: RouteRole::Leader, streaming: false, ..standby(false, None) };
        staleness.note(&[leads], at(800));
        assert_eq!(
            staleness.lag_ms(&standby(false, Some(0)), at(900)),
            None,
            "it was the primary in between"
        );
    }
}
