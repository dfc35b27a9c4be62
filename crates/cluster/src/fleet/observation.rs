//! What an observer sees of the instances, by SQL and through Amazon's APIs.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{InstanceId, RdsInstance};
use crate::types::{Lsn, NodeId, Term};

/// Our word for the status of an instance that RDS does not know.
pub const NOT_FOUND: &str = "not-found";
/// Whoever has had no word of Amazon's on an instance for so long does not reach its region.
pub const REACH_MS: u64 = 30_000;
/// The key of the RDS tag with which an operator keeps a read replica out of the cluster.
pub const EXCLUDE_TAG: &str = "tanist:exclude";

/// What `DescribeDBInstances` says of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct InstanceDescription {
    /// Name, endpoint and shape.
    #[serde(flatten)]
    pub instance: RdsInstance,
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
pub struct FleetObservation {
    /// The term in which it was made.
    pub term: Term,
    /// Of each instance.
    pub sightings: BTreeMap<NodeId, InstanceObservation>,
    /// Why it does not go on with a failover, in words that follow "waits".
    pub waiting: Option<String>,
}

/// One instance, as one observer sees it. Times are ages, by that observer's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceObservation {
    /// For how long it was asked and gave no sign of life. An error of its own, such as "wrong password", is one.
    pub silent_ms: u64,
    /// Its last good answer, and how long ago that was asked for.
    pub answer: Option<(SqlStatus, u64)>,
    /// When it was last seen to have received more WAL.
    pub moved_ms: Option<u64>,
    /// When it last said that it is starting, or recovering from a crash.
    pub recovering_ms: Option<u64>,
    /// What Amazon last said, and how long ago that was asked for.
    pub said: Option<(AwsStatus, u64)>,
    /// What fails: the login, Amazon's API, or an order.
    pub troubles: Vec<String>,
}

/// What a server tells by SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlStatus {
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
pub struct AwsStatus {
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
