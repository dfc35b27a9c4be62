//! The fake's state, under one lock that is never held across an await.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;
use serde::Serialize;

use crate::error::{Error, Result};
use crate::options::{Options, Timings};
use crate::server::{Programs, Server};
use crate::{ACCOUNT, tls};

pub const ROOT_FILE: &str = "root.pem";

/// A recorded API call that requested a change.
#[derive(Debug, Clone, Serialize)]
pub struct ApiCall {
    /// Such as `PromoteReadReplica`.
    pub action: String,
    pub region: String,
    /// The instance, cluster or namespace named in the call.
    pub identifier: String,
    pub at: SystemTime,
    /// Whether the call took effect, even if it returned an error.
    pub accepted: bool,
    /// The returned error code.
    pub error: Option<&'static str>,
}

/// The actual state of an instance, for tests to inspect.
#[derive(Debug, Clone, Serialize)]
pub struct InstanceState {
    pub id: String,
    pub arn: String,
    pub status: String,
    pub endpoint: SocketAddr,
    /// The identifier of a read replica's source.
    pub source: Option<String>,
    /// Whether the security groups block all clients.
    pub fenced: bool,
    /// When its endpoint began to take writes after a promotion or failover.
    pub writable_at: Option<SystemTime>,
    /// The directory with the server's log and Unix socket. The superuser `rdsadmin` can log in on that
    /// socket.
    pub directory: PathBuf,
}

pub struct Cloud {
    // Declared before `directory`, so that the servers stop before their files are removed.
    world: Mutex<CloudState>,
    changed: tokio::sync::Notify,
    pub address: SocketAddr,
    pub root: tls::RootCa,
    pub programs: Programs,
    pub directory: tempfile::TempDir,
}

#[derive(Default)]
pub struct CloudState {
    pub options: Options,
    pub fleet: Fleet,
    pub faults: ApiFaults,
    pub events: Vec<Event>,
    pub calls: Vec<ApiCall>,
    pub metrics: VecDeque<Datum>,
}

/// An index into `Fleet::instances`. It never changes or gets reused, unlike an identifier.
pub type InstanceKey = usize;

#[derive(Default, Clone)]
pub struct Fleet {
    pub instances: Vec<Instance>,
    pub clusters: Vec<Cluster>,
    pub has_host_names: bool,
}

#[derive(Clone)]
pub struct Instance {
    pub id: String,
    pub first_id: String,
    pub region: String,
    pub created: Timestamp,
    pub endpoint: SocketAddr,
    pub server: Arc<Server>,
    pub status: &'static str,
    pub source: Option<InstanceKey>,
    pub cluster: Option<usize>,
    pub settings: InstanceSettings,
    pub pending: PendingChanges,
    pub condition: Condition,
}

#[derive(Default, Clone)]
pub struct InstanceSettings {
    pub class: String,
    pub zone: String,
    /// Set if Multi-AZ is enabled.
    pub secondary_zone: Option<String>,
    pub master: String,
    pub managed_password: bool,
    pub database: String,
    pub storage_gib: u32,
    pub volume: Volume,
    /// Overrides the reported PostgreSQL version.
    pub version: Option<String>,
    pub backup_days: u32,
    pub groups: Vec<String>,
    pub subnet_group: String,
    pub parameter_group: String,
    pub kms_key: Option<String>,
    pub protected: bool,
    pub public: bool,
    pub iam: bool,
    pub tags: Vec<(String, String)>,
}

#[derive(Default, Clone)]
pub struct Volume {
    pub kind: String,
    pub iops: Option<u32>,
    pub throughput: Option<u32>,
    pub limit_gib: Option<u32>,
}

#[derive(Default, Clone, PartialEq)]
pub struct PendingChanges {
    pub id: Option<String>,
    pub class: Option<String>,
    pub multi_az: Option<bool>,
    pub backup_days: Option<u32>,
    pub iam: Option<bool>,
}

#[derive(Default, Clone)]
pub struct Condition {
    pub running: bool,
    pub lost: bool,
    pub cut: bool,
    pub deleting: bool,
    pub promoting: bool,
    pub snapshotting: bool,
    pub streaming: bool,
    /// Counts Multi-AZ failovers: connections to an earlier host are never answered again.
    pub host: u32,
    pub next_groups: Option<Vec<String>>,
    pub silent_for: BTreeSet<String>,
    pub forced_status: Option<String>,
    pub writable_at: Option<SystemTime>,
}

#[derive(Clone)]
pub struct Cluster {
    pub id: String,
    pub region: String,
    pub members: Vec<InstanceKey>,
    pub writer: InstanceKey,
    pub failing_over: bool,
    pub endpoint: SocketAddr,
    pub reader_endpoint: SocketAddr,
}

pub struct Event {
    pub region: String,
    pub id: String,
    pub of_cluster: bool,
    /// Empty if the event has no category.
    pub category: &'static str,
    pub message: String,
    pub at: Timestamp,
}

pub fn arn(region: &str, kind: &str, id: &str) -> String {
    format!("arn:aws:rds:{region}:{ACCOUNT}:{kind}:{id}")
}

impl Cloud {
    pub fn new(options: Options, address: SocketAddr) -> Result<Self> {
        let programs = Programs::find(&options.pg_bin)?;
        let directory = tempfile::Builder::new().prefix("fake-aws-").tempdir()?;
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))?;
        let root = tls::RootCa::new().map_err(Error::internal)?;
        std::fs::write(directory.path().join(ROOT_FILE), root.pem())?;
        let fleet = Fleet { has_host_names: options.hosts_file.is_some(), ..Fleet::default() };
        let world = Mutex::new(CloudState { options, fleet, ..CloudState::default() });
        Ok(Self { world, changed: Default::default(), address, root, programs, directory })
    }

    pub fn read(&self) -> MutexGuard<'_, CloudState> {
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state for a change, and wakes the tasks that wait in `until`.
    pub fn change(&self) -> MutexGuard<'_, CloudState> {
        let world = self.read();
        self.changed.notify_waiters();
        world
    }

    /// Waits for a condition. There is no timeout, because a fault can last indefinitely.
    pub async fn until(&self, holds: impl Fn(&CloudState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.read()) {
                return;
            }
            changed.await;
        }
    }

    pub async fn pause(&self, timing: impl Fn(&Timings) -> u64) {
        let ms = timing(&self.read().options.timings);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    pub fn instance(&self, key: InstanceKey) -> Instance {
        self.read().fleet[key].clone()
    }

    pub fn edit<T>(&self, key: InstanceKey, edit: impl FnOnce(&mut Instance) -> T) -> T {
        edit(&mut self.change().fleet.instances[key])
    }

    pub fn event(&self, key: InstanceKey, category: &'static str, message: &str) {
        let Instance { region, id, .. } = self.instance(key);
        let (message, at) = (message.into(), Timestamp::now());
        self.change().events.push(Event { region, id, of_cluster: false, category, message, at });
    }
}

impl std::ops::Index<InstanceKey> for Fleet {
    type Output = Instance;

    fn index(&self, key: InstanceKey) -> &Instance {
        &self.instances[key]
    }
}

impl Fleet {
    pub fn check_unused(&self, region: &str, id: &str) -> Result<()> {
        let claims = |other: &Instance| other.id == id || other.pending.id.as_deref() == Some(id);
        if self.keys().any(|key| self[key].region == region && claims(&self[key])) {
            return Err(Error::new(400, "DBInstanceAlreadyExists", "DB instance already exists"));
        }
        Ok(())
    }

    pub fn keys(&self) -> impl Iterator<Item = InstanceKey> {
        (0..self.instances.len()).filter(|&key| !self[key].is_deleted())
    }

    pub fn replicas(&self, source: InstanceKey) -> impl Iterator<Item = InstanceKey> {
        self.keys().filter(move |&key| self[key].source == Some(source))
    }

    /// The instance from which this one streams: a replica's source, or its cluster's writer.
    pub fn upstream(&self, key: InstanceKey) -> Option<InstanceKey> {
        let writer = self[key].cluster.map(|cluster| self.clusters[cluster].writer);
        self[key].source.or(writer.filter(|&writer| writer != key))
    }

    pub fn find(&self, region: &str, name: &str) -> Result<InstanceKey> {
        if name.starts_with("arn:") && name.split(':').nth(3) != Some(region) {
            return Err(Error::value(format!("The ARN {name} does not belong to the region {region}.")));
        }
        self.keys()
            .find(|&key| self[key].region == region && self[key].is_called(name))
            .ok_or_else(|| not_found(name))
    }

    pub fn find_anywhere(&self, name: &str) -> Result<InstanceKey> {
        match self.keys().filter(|&key| self[key].is_called(name)).collect::<Vec<_>>()[..] {
            [] => self.keys().find(|&key| self[key].first_id == name).ok_or_else(|| not_found(name)),
            [key] => Ok(key),
            _ => Err(Error::value(format!("{name} exists in several regions: give its ARN."))),
        }
    }

    pub fn find_cluster(&self, region: &str, name: &str) -> Result<usize> {
        let called = |id: &str| id.eq_ignore_ascii_case(name) || arn(region, "cluster", id) == name;
        let found = self.clusters.iter().position(|cluster| cluster.region == region && called(&cluster.id));
        found.ok_or_else(|| Error::new(404, "DBClusterNotFoundFault", format!("DBCluster {name} not found.")))
    }

    pub fn status(&self, key: InstanceKey) -> &str {
        let Instance { condition, status, .. } = &self[key];
        match &condition.forced_status {
            _ if condition.deleting => "deleting",
            Some(forced) => forced,
            None if *status == "available" && self.replicas(key).any(|r| self[r].condition.snapshotting) => {
                "modifying"
            }
            None => status,
        }
    }

    pub fn instance_states(&self) -> Vec<InstanceState> {
        self.keys().map(|key| self.instance_state(key)).collect()
    }

    pub fn instance_state(&self, key: InstanceKey) -> InstanceState {
        let instance = &self[key];
        InstanceState {
            id: instance.id.clone(),
            arn: instance.arn(),
            status: self.status(key).into(),
            endpoint: instance.endpoint,
            source: instance.source.map(|source| self[source].id.clone()),
            fenced: instance.is_fenced(),
            writable_at: instance.condition.writable_at,
            directory: instance.server.directory.clone(),
        }
    }
}

fn not_found(name: &str) -> Error {
    Error::new(404, "DBInstanceNotFound", format!("DBInstance {name} not found."))
}

impl Instance {
    pub fn arn(&self) -> String {
        arn(&self.region, "db", &self.id)
    }

    pub fn is_called(&self, name: &str) -> bool {
        self.id.eq_ignore_ascii_case(name) || self.arn().eq_ignore_ascii_case(name)
    }

    pub fn is_deleted(&self) -> bool {
        self.status == "deleted"
    }

    /// Security groups only grant access, so an instance is fenced only if all its groups are fence groups.
    pub fn is_fenced(&self) -> bool {
        self.settings.groups.iter().all(|group| group.contains("fence"))
    }
}

impl InstanceSettings {
    pub fn set_multi_az(&mut self, on: bool) {
        let (region, letter) = self.zone.split_at(self.zone.len() - 1);
        self.secondary_zone = on.then(|| format!("{region}{}", if letter == "b" { 'a' } else { 'b' }));
    }
}

#[derive(Default)]
pub struct ApiFaults {
    pub throttled: u32,
    pub denied: BTreeSet<String>,
    pub down: BTreeSet<String>,
    pub stale: Option<(Instant, Fleet)>,
    pub silent: BTreeSet<String>,
    pub ignored: BTreeSet<String>,
    pub answers_lost: BTreeSet<String>,
    pub page_size: Option<usize>,
}

impl ApiFaults {
    pub fn admit(&mut self, service: &str, region: &str, action: &str) -> Result<()> {
        if self.down.contains(region) {
            return Err(Error::new(503, "ServiceUnavailable", "Service is unavailable. Try again later."));
        }
        if self.throttled > 0 {
            self.throttled -= 1;
            return Err(Error::new(400, "Throttling", "Rate exceeded"));
        }
        if self.denied.contains(action) {
            let message = format!(
                "User: arn:aws:iam::{ACCOUNT}:user/testing is not authorized to perform: {service}:{action} \
                 because no identity-based policy allows the {service}:{action} action"
            );
            return Err(Error::new(403, "AccessDenied", message));
        }
        Ok(())
    }

    pub fn stale_fleet(&self) -> Option<&Fleet> {
        self.stale.as_ref().filter(|(until, _)| Instant::now() < *until).map(|(_, fleet)| fleet)
    }
}

/// One value of a metric.
#[derive(Debug, Clone)]
pub struct Datum {
    pub region: String,
    /// Such as `AWS/RDS`.
    pub namespace: String,
    /// The metric name, such as `ReplicaLag`.
    pub name: String,
    /// A query matches only if it has exactly these dimensions.
    pub dimensions: BTreeMap<String, String>,
    /// Seconds since 1970.
    pub second: i64,
    /// The metric's value, which is always finite.
    pub value: f64,
}
