//! What observers see of instances, by SQL and by Amazon's APIs, and what their words come to together.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::status::is_ready;
use super::{Fleet, Instance, InstanceId, PROXY_LEASE_MS};
use crate::lsn::Lsn;
use crate::node::NodeId;
use crate::report::Report;
use crate::state::ClusterState;
use crate::term::Term;

/// Our word for the status of an instance that RDS does not know.
pub const NOT_FOUND: &str = "not-found";
/// Whoever has had no word of Amazon's on an instance for so long does not reach its region.
pub const REACH_MS: u64 = 30_000;
/// The key of the RDS tag with which an operator keeps a read replica out of the cluster.
pub const EXCLUDE_TAG: &str = "tanist:exclude";

/// What `DescribeDBInstances` says of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Description {
    /// Name, endpoint and shape.
    #[serde(flatten)]
    pub instance: Instance,
    /// Its ARN.
    pub arn: String,
    /// `DBInstanceStatus`. A string, as Amazon adds new ones.
    pub status: String,
    /// Such as `postgres`.
    pub engine: String,
    /// Of the engine.
    pub version: String,
    /// Where its Multi-AZ standby is.
    pub standby_zone: Option<String>,
    /// What Multi-AZ is about to be.
    pub pending_multi_az: Option<bool>,
    /// Whether other changes wait for its maintenance window.
    pub pending_other: bool,
    /// Whose read replica it is.
    pub source: Option<InstanceId>,
    /// Its own read replicas.
    pub replicas: Vec<InstanceId>,
    /// What is wrong with its replication, in RDS's words.
    pub replication_trouble: Option<String>,
    /// The DB cluster that it belongs to.
    pub cluster: Option<String>,
    /// Whether it has the tag [`EXCLUDE_TAG`], with any value but `false`.
    pub excluded: bool,
}

/// One observer's part of its report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// The term in which it was made.
    pub term: Term,
    /// Of each instance.
    pub sightings: BTreeMap<NodeId, Sighting>,
    /// Why it does not go on with a failover, in words that follow "waits".
    pub waiting: Option<String>,
}

/// One instance, as one observer sees it. Times are ages, by that observer's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sighting {
    /// For how long it was asked and gave no sign of life. An error of its own, such as "wrong password", is one.
    pub silent_ms: u64,
    /// Its last good answer, and how long ago that was asked for.
    pub answer: Option<(Answer, u64)>,
    /// When it was last seen to have received more WAL.
    pub moved_ms: Option<u64>,
    /// When it last said that it is starting, or recovering from a crash.
    pub recovering_ms: Option<u64>,
    /// What Amazon last said, and how long ago that was asked for.
    pub said: Option<(Said, u64)>,
    /// What fails: the login, Amazon's API, or an order.
    pub troubles: Vec<String>,
}

/// What a server tells by SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// It has committed a write of ours; else it is in recovery.
    pub wrote: bool,
    /// End of the WAL on its disk.
    pub lsn: Lsn,
    /// Age of the last commit that it has replayed. As observers commit all the time, this is its lag.
    pub lag_ms: Option<u64>,
}

/// What RDS and CloudWatch say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Said {
    /// `DBInstanceStatus`, or `NOT_FOUND`.
    pub status: String,
    /// It has a standby of RDS's.
    pub multi_az: bool,
    /// By its events, a Multi-AZ failover or a recovery is in progress or has only just ended.
    pub failing_over: bool,
    /// By its events it fell silent because it was shut down; the status may not show that yet.
    pub restarting: bool,
    /// By its events or an earlier status, a backup is in progress or has only just ended.
    pub backing_up: bool,
    /// Its events were not requested or could not be read, so the three flags above may be out of date.
    pub events_unknown: bool,
    /// Why this replica must not be promoted, in words that follow its name.
    pub excluded: Option<String>,
    /// CloudWatch counts clients there in a minute that began after it fell silent for us.
    pub has_clients: bool,
    /// `ReplicaLag`, plus the age of that datapoint.
    pub lag_ms: Option<u64>,
}

/// The observers that are heard now.
pub struct Panel<'a> {
    /// What is agreed.
    pub state: &'a ClusterState,
    /// Its instances.
    pub fleet: &'a Fleet,
    /// Each one's word, and its age.
    pub heard: BTreeMap<&'a NodeId, (&'a Observation, u64)>,
}

impl<'a> Panel<'a> {
    /// `None` for a cluster that runs its own servers.
    #[must_use]
    pub fn of(state: &'a ClusterState, reports: &'a BTreeMap<NodeId, (Report, u64)>) -> Option<Panel<'a>> {
        let fleet = state.rds.as_deref()?;
        let counts =
            |r: &Report, age: u64| age < PROXY_LEASE_MS && state.member(&r.member).is_some_and(|m| m.votes());
        let heard = reports.iter().filter(|(_, (report, age))| counts(report, *age));
        let heard = heard.filter_map(|(name, (report, age))| Some((name, (report.rds.as_deref()?, *age))));
        Some(Panel { state, fleet, heard: heard.collect() })
    }

    /// How many observers have a vote.
    #[must_use]
    pub fn seats(&self) -> usize {
        self.state.members.values().filter(|m| m.votes()).count()
    }

    /// Whether so many are more than half.
    #[must_use]
    pub fn is_majority(&self, count: usize) -> bool {
        count * 2 > self.seats()
    }

    /// Who sees `name` how, and the age of that word.
    pub fn sightings(&self, name: &NodeId) -> impl Iterator<Item = (&'a NodeId, &'a Sighting, u64)> {
        self.heard.iter().filter_map(move |(who, (o, age))| Some((*who, o.sightings.get(name)?, *age)))
    }

    /// The newest answer of `name` and its age, unless it is missed since.
    #[must_use]
    pub fn answer(&self, name: &NodeId) -> Option<(Answer, u64)> {
        let all = self
            .sightings(name)
            .filter_map(|(_, s, age)| s.answer.map(|(a, ms)| (a, ms.saturating_add(age))));
        all.min_by_key(|(_, ms)| *ms).filter(|(_, ms)| *ms < self.fleet.policy.gone_after_ms)
    }

    /// Whether `name` has just taken a write of some observer's.
    #[must_use]
    pub fn writes(&self, name: &NodeId) -> bool {
        self.answer(name).is_some_and(|(answer, _)| answer.wrote)
    }

    /// What Amazon last told each observer about `name`, and its age.
    pub fn all_said(&self, name: &NodeId) -> impl Iterator<Item = (&'a Said, u64)> {
        let all = self.sightings(name);
        all.filter_map(|(_, s, age)| s.said.as_ref().map(|(said, ms)| (said, ms.saturating_add(age))))
    }

    /// The newest of those.
    #[must_use]
    pub fn said(&self, name: &NodeId) -> Option<(&'a Said, u64)> {
        self.all_said(name).min_by_key(|(_, ms)| *ms)
    }

    /// Why replica `name` must not be promoted, according to any observer that reaches its region.
    #[must_use]
    pub fn exclusion(&self, name: &NodeId) -> Option<&'a str> {
        self.all_said(name).filter(|(_, age)| *age < REACH_MS).find_map(|(said, _)| said.excluded.as_deref())
    }

    /// Whether replica `name` has received WAL within `ms`.
    #[must_use]
    pub fn has_moved(&self, name: &NodeId, ms: u64) -> bool {
        self.sightings(name).any(|(_, s, age)| s.moved_ms.is_some_and(|moved| moved.saturating_add(age) < ms))
    }

    /// Replica `name` has all that was committed longer ago than this. CloudWatch stands in for a server that
    /// has replayed no commit since its start.
    #[must_use]
    pub fn complete_ms(&self, name: &NodeId) -> Option<u64> {
        let (answer, age) = self.answer(name).filter(|(answer, _)| !answer.wrote)?;
        let by_cloudwatch = || self.said(name).and_then(|(said, age)| Some(said.lag_ms?.saturating_add(age)));
        answer.lag_ms.map(|lag| lag.saturating_add(age)).or_else(by_cloudwatch)
    }

    /// Whether proxies may be sent to the primary of the term that we know.
    ///
    /// Say a region is cut off with the primary, a proxy and one observer, and the other two promote a replica:
    /// all that is written here from then on is lost. So this observer vouches only while it hears a majority
    /// that knows no later term.
    #[must_use]
    pub fn vouches(&self) -> bool {
        self.is_majority(self.heard.len()) && self.heard.values().all(|(o, _)| o.term <= self.state.ctl.term)
    }

    /// The answer of replica `name`, if RDS would promote it, by a word that is younger than `within_ms`.
    ///
    /// # Errors
    /// Why not, in words that follow its name.
    pub fn promotable(&self, name: &NodeId, within_ms: u64) -> Result<Answer, String> {
        let (answer, _) = self.answer(name).ok_or("does not answer")?;
        let (said, _) =
            self.said(name).filter(|(_, age)| *age < within_ms).ok_or("is not described by RDS")?;
        match self.exclusion(name) {
            Some(why) => Err(why.into()),
            None if is_ready(&said.status) || answer.wrote => Ok(answer),
            None => Err(alloc::format!("is '{}'", said.status)),
        }
    }
}
