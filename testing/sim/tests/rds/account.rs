//! A model of the instances in an RDS account, and of the names that lead to them.

use std::collections::BTreeMap;

use cluster::rds::observation::{InstanceDescription, NOT_FOUND};
use cluster::rds::{InstanceId, InstanceSpec, RdsInstance};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Up,
    /// The host refuses connections.
    Stopped,
    /// The server is in crash recovery.
    Starting,
    /// The host drops all packets.
    Dark,
}

#[derive(Clone, Debug)]
pub struct Instance {
    pub name: String,
    pub source: Option<usize>,
    pub server: Server,
    pub status: &'static str,
    pub is_read_only: bool,
    /// An event says that a Multi-AZ failover is in progress.
    pub is_failing_over: bool,
    /// When the newest commit that it has was made.
    pub commit_ms: u64,
}

#[derive(Debug, Default)]
pub struct Account {
    /// The index of an instance is its resource ID.
    pub instances: Vec<Instance>,
    pub dns: BTreeMap<String, usize>,
    pub is_multi_az: bool,
}

pub fn id(name: &str) -> InstanceId {
    InstanceId::parse(name, "east")
}

impl Account {
    pub fn create(&mut self, name: &str, source: Option<usize>) -> usize {
        let (server, status) = (Server::Up, "available");
        let name = name.to_string();
        self.dns.insert(name.clone(), self.instances.len());
        self.instances.push(Instance {
            name,
            source,
            server,
            status,
            is_read_only: false,
            is_failing_over: false,
            commit_ms: 0,
        });
        self.instances.len() - 1
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.instances.iter().position(|instance| instance.name == name)
    }

    /// The instance at which a new connection to this name arrives, if it accepts one.
    pub fn reach(&self, name: &str) -> Result<usize, Server> {
        let at = *self.dns.get(name).ok_or(Server::Dark)?;
        if self.instances[at].server == Server::Up { Ok(at) } else { Err(self.instances[at].server) }
    }

    pub fn takes_writes(&self, name: &str) -> bool {
        self.reach(name)
            .is_ok_and(|at| self.instances[at].source.is_none() && !self.instances[at].is_read_only)
    }

    pub fn commit(&mut self, at: usize, now_ms: u64) {
        for (index, instance) in self.instances.iter_mut().enumerate() {
            if index == at || (instance.source == Some(at) && instance.server == Server::Up) {
                instance.commit_ms = now_ms;
            }
        }
    }

    pub fn describe(&self, name: &str) -> InstanceDescription {
        let Some(at) = self.find(name) else {
            let instance = RdsInstance { id: id(name), ..RdsInstance::default() };
            return InstanceDescription {
                instance,
                status: NOT_FOUND.into(),
                ..InstanceDescription::default()
            };
        };
        let Instance { source, status, .. } = self.instances[at];
        let shape =
            InstanceSpec { multi_az: self.is_multi_az && source.is_none(), ..InstanceSpec::default() };
        let replicas = self.instances.iter().filter(|other| other.source == Some(at));
        InstanceDescription {
            instance: RdsInstance {
                id: id(name),
                resource: at.to_string(),
                address: name.into(),
                shape,
                ..RdsInstance::default()
            },
            status: status.into(),
            source: source.map(|source| id(&self.instances[source].name)),
            replicas: replicas.map(|replica| id(&replica.name)).collect(),
            ..InstanceDescription::default()
        }
    }
}
