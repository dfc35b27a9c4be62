//! What an observer sees of the instances, by SQL and through Amazon's APIs.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{InstanceId, RdsInstance};
use crate::types::{Lsn, NodeId, Term};

/// The status that Tanist gives an instance that RDS does not know.
pub const NOT_FOUND: &str = "not-found";
/// An observer considers a region unreachable after this long without a response from its RDS API.
pub const REACH_MS: u64 = 30_000;
/// The key of the RDS tag with which an operator keeps a read replica out of the cluster.
pub const EXCLUDE_TAG: &str = "tanist:exclude";

/// One instance in the response of `DescribeDBInstances`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct InstanceDescription {
    #[serde(flatten)]
    pub instance: RdsInstance,
    pub arn: String,
    /// `DBInstanceStatus`. A string, as Amazon adds new ones.
    pub status: String,
    /// The RDS engine name, such as `postgres`.
    pub engine: String,
    pub version: String,
    /// The availability zone of the Multi-AZ standby.
    pub standby_zone: Option<String>,
    /// The new value of a pending Multi-AZ change.
    pub pending_multi_az: Option<bool>,
    /// Whether changes other than Multi-AZ are waiting for the instance's maintenance window.
    pub pending_other: bool,
    /// The source instance, if this is a read replica.
    pub source: Option<InstanceId>,
    pub replicas: Vec<InstanceId>,
    /// The replication error that RDS reports.
    pub replication_trouble: Option<String>,
    /// The DB cluster that the instance belongs to.
    pub cluster: Option<String>,
    /// The DB cluster that the instance replicates from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_cluster: Option<String>,
    /// Whether RDS keeps the master password in Secrets Manager.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub has_managed_password: bool,
    /// Whether the instance has the tag `EXCLUDE_TAG`, with any value but `false`.
    pub excluded: bool,
}

/// The RDS part of an observer's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FleetObservation {
    /// The term in which the observation was made.
    pub term: Term,
    pub sightings: BTreeMap<NodeId, InstanceObservation>,
    /// Why this observer is delaying a failover, as a phrase that follows "waits".
    pub waiting: Option<String>,
}

/// One instance, as one observer sees it. Times are ages, by that observer's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceObservation {
    /// How long the instance has not responded. A server error such as "wrong password" counts as a response.
    pub silent_ms: u64,
    /// The last successful SQL probe, and the milliseconds since it began.
    pub answer: Option<(SqlStatus, u64)>,
    /// Time since the instance was last seen to receive WAL.
    pub moved_ms: Option<u64>,
    /// Time since the instance last reported that it is starting or in crash recovery.
    pub recovering_ms: Option<u64>,
    /// Time since the instance's host last refused a connection, or its server reported a shutdown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_ms: Option<u64>,
    /// Time since a probe last failed for a reason that says nothing against the server, such as a wrong password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejected_ms: Option<u64>,
    /// The last status from AWS, and the milliseconds since it was requested.
    #[serde(rename = "said")]
    pub aws_status: Option<(AwsStatus, u64)>,
    /// Current errors from the login or from AWS requests.
    pub troubles: Vec<String>,
}

/// The result of an SQL probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlStatus {
    /// The server committed the probe's write. If false, it is in recovery.
    pub wrote: bool,
    /// The end of the WAL on the server's disk.
    pub lsn: Lsn,
    /// The age of the last replayed commit. Observers commit continuously, so this is the replica's lag.
    pub lag_ms: Option<u64>,
    /// The server is out of recovery, but its parameters make transactions read-only.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_read_only: bool,
}

/// An instance's status according to RDS and CloudWatch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwsStatus {
    /// `DBInstanceStatus`, or `NOT_FOUND`.
    pub status: String,
    pub multi_az: bool,
    /// RDS events show a Multi-AZ failover or a recovery that is in progress or has just ended.
    pub failing_over: bool,
    /// RDS events show that the instance was shut down, which `status` may not reflect yet.
    pub restarting: bool,
    /// RDS events or an earlier status show a backup that is in progress or has just ended.
    pub backing_up: bool,
    /// The instance's RDS events were not requested or could not be read, so the three flags above might be
    /// out of date.
    pub events_unknown: bool,
    /// The name now belongs to another instance than the recorded one.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_replaced: bool,
    /// Why this replica must not be promoted, as a phrase that follows its name.
    pub excluded: Option<String>,
    /// CloudWatch counted connections in a minute that began after the instance became unreachable.
    pub has_clients: bool,
    /// `ReplicaLag`, plus the age of that datapoint.
    pub lag_ms: Option<u64>,
}
