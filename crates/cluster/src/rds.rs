//! Clusters on Amazon RDS (docs/concepts/rds.md): combines the reports of the reachable observers, and exports
//! the types that describe the instances.

use alloc::collections::BTreeMap;
use alloc::string::String;

use crate::fleet::observation::{AwsStatus, FleetObservation, InstanceObservation, REACH_MS, SqlStatus};
use crate::fleet::status::is_ready;
use crate::report::Report;
use crate::state::ClusterState;
use crate::types::NodeId;

pub use crate::fleet::{
    Fleet, INSTANCES_MAX, InstanceId, InstanceMembership, InstanceSpec, MANUAL_PROMOTION_LEVEL,
    OBSERVERS_MIN, PROXY_LEASE_MS, Policy, RdsInstance, StorageSpec, observation, status, step,
};

/// A replica counts as following its primary for this long after it was seen to receive WAL, which is about twice
/// the interval of the probes.
const FOLLOWING_MS: u64 = 1_300;

/// The combined view of the voting observers that have reported recently.
pub struct Observers<'a> {
    pub state: &'a ClusterState,
    pub fleet: &'a Fleet,
    /// Each observer's observation, and its age in milliseconds.
    pub heard: BTreeMap<&'a NodeId, (&'a FleetObservation, u64)>,
}

impl<'a> Observers<'a> {
    /// `None` for a cluster that runs its own servers.
    #[must_use]
    pub fn of(state: &'a ClusterState, reports: &'a BTreeMap<NodeId, (Report, u64)>) -> Option<Self> {
        let fleet = state.rds.as_deref()?;
        let counts =
            |r: &Report, age: u64| age < PROXY_LEASE_MS && state.member(&r.member).is_some_and(|m| m.votes());
        let heard = reports.iter().filter(|(_, (report, age))| counts(report, *age));
        let heard = heard.filter_map(|(name, (report, age))| Some((name, (report.rds.as_deref()?, *age))));
        Some(Observers { state, fleet, heard: heard.collect() })
    }

    /// How many observers have a vote.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.state.members.values().filter(|m| m.votes()).count()
    }

    #[must_use]
    pub fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.member_count()
    }

    /// Each observer's view of instance `name`, with the age of its report.
    pub fn sightings(
        &self,
        name: &NodeId,
    ) -> impl Iterator<Item = (&'a NodeId, &'a InstanceObservation, u64)> {
        self.heard.iter().filter_map(move |(who, (o, age))| Some((*who, o.sightings.get(name)?, *age)))
    }

    /// The newest successful SQL probe of `name` and its age, if it is younger than `gone_after_ms`.
    #[must_use]
    pub fn answer(&self, name: &NodeId) -> Option<(SqlStatus, u64)> {
        let all = self
            .sightings(name)
            .filter_map(|(_, s, age)| s.answer.map(|(a, ms)| (a, ms.saturating_add(age))));
        all.min_by_key(|(_, ms)| *ms).filter(|(_, ms)| *ms < self.fleet.policy.gone_after_ms)
    }

    /// Whether `name` committed the write of the most recent probe.
    #[must_use]
    pub fn writes(&self, name: &NodeId) -> bool {
        self.answer(name).is_some_and(|(answer, _)| answer.wrote)
    }

    /// Each observer's latest AWS status of the named instance, with its age in milliseconds.
    pub fn aws_statuses(&self, name: &NodeId) -> impl Iterator<Item = (&'a AwsStatus, u64)> {
        let all = self.sightings(name);
        all.filter_map(|(_, s, age)| {
            s.aws_status.as_ref().map(|(aws_status, ms)| (aws_status, ms.saturating_add(age)))
        })
    }

    /// The newest AWS status of `name`, and its age.
    #[must_use]
    pub fn aws_status(&self, name: &NodeId) -> Option<(&'a AwsStatus, u64)> {
        self.aws_statuses(name).min_by_key(|(_, ms)| *ms)
    }

    /// Why replica `name` must not be promoted, according to any observer that reaches its region.
    #[must_use]
    pub fn exclusion(&self, name: &NodeId) -> Option<&'a str> {
        self.aws_statuses(name)
            .filter(|(_, age)| *age < REACH_MS)
            .find_map(|(aws_status, _)| aws_status.excluded.as_deref())
    }

    /// Whether the named replica has received WAL in the last `ms` milliseconds.
    #[must_use]
    pub fn has_moved(&self, name: &NodeId, ms: u64) -> bool {
        self.sightings(name).any(|(_, s, age)| s.moved_ms.is_some_and(|moved| moved.saturating_add(age) < ms))
    }

    /// An upper bound on the lag of replica `name`. CloudWatch supplies it if the replica has replayed no
    /// commit since it started.
    #[must_use]
    pub fn complete_ms(&self, name: &NodeId) -> Option<u64> {
        let (answer, age) = self.answer(name).filter(|(answer, _)| !answer.wrote)?;
        let by_cloudwatch = || {
            self.aws_status(name).and_then(|(aws_status, age)| Some(aws_status.lag_ms?.saturating_add(age)))
        };
        answer.lag_ms.map(|lag| lag.saturating_add(age)).or_else(by_cloudwatch)
    }

    /// Whether this observer is allowed to route proxies to the current primary. No observer may report a later
    /// term. Without a majority, the others might promote a replica unnoticed, so every replica must then be seen to
    /// follow the primary. That keeps the others from beginning a promotion, and limits the loss in one.
    #[must_use]
    pub fn may_route_to_primary(&self) -> bool {
        let is_safe = self.is_majority(self.heard.len()) || self.do_all_replicas_follow();
        is_safe && self.heard.values().all(|(o, _)| o.term <= self.state.leadership.term)
    }

    /// False while a replica is missing, because the others could create and promote one.
    fn do_all_replicas_follow(&self) -> bool {
        let follows = |(name, _): (&NodeId, _)| {
            self.has_moved(name, FOLLOWING_MS)
                && self.complete_ms(name).is_some_and(|lag_ms| lag_ms <= self.fleet.policy.gone_after_ms)
        };
        self.state.level >= MANUAL_PROMOTION_LEVEL
            && self.fleet.replicas().next().is_some()
            && self.fleet.instances.values().all(|one| one.standing != InstanceMembership::Wanted)
            && self.fleet.replicas().all(follows)
    }

    /// The SQL status of the named replica, if a recent AWS status shows that it can be promoted. `within_ms`
    /// limits the age of that AWS status. The error is a phrase that follows the replica's name.
    pub fn promotable(&self, name: &NodeId, within_ms: u64) -> Result<SqlStatus, String> {
        let (answer, _) = self.answer(name).ok_or("is unreachable")?;
        let (aws_status, _) = self
            .aws_status(name)
            .filter(|(_, age)| *age < within_ms)
            .ok_or("has no recent status from RDS")?;
        match self.exclusion(name) {
            Some(why) => Err(why.into()),
            None if is_ready(&aws_status.status) || answer.wrote => Ok(answer),
            None => Err(alloc::format!("has status '{}'", aws_status.status)),
        }
    }
}
