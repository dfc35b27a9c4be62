//! The cluster whose life is tested: its changing hosts, its clients and its logical consumer.

use std::fs;
use std::time::Duration;

use checker::History;
use cluster::NodeId;
use cluster::command::Kind;
use drill::load::{CLIENTS, Pace};
use playground::layout::PlannedNode;

use super::clock::Calendar;
use super::consumer::{CREATE_SLOT, Consumer};
use super::standby_cluster::West;
use crate::backups::commands::{json, limited, stdout};
use crate::backups::repository::Repository;
use crate::backups::source::{command, enable};
use crate::harness::{TestCluster, local_sql, tanist};
use crate::operations::release;
use crate::random::Random;
use crate::receiver::{Receiver, restart_agent};
use crate::servers::EtcdCluster;

/// A member's role is the first letter of its name.
#[derive(Clone, Copy, PartialEq)]
#[repr(u8)]
pub enum Role {
    Candidate = b'n',
    Delayed = b'd',
    Witness = b'w',
    Remote = b'r',
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Layout {
    /// Three candidates, a delayed standby and a witness.
    Full,
    /// Two candidates and a WAL witness, as in the next two layouts.
    TwoHosts,
    SecondSite,
    StandbyCluster,
    /// Three candidates.
    Etcd,
}

impl Layout {
    pub fn roles(self) -> &'static [Role] {
        use Role::{Candidate, Delayed, Remote, Witness};
        match self {
            Self::Full => &[Candidate, Candidate, Witness, Candidate, Delayed],
            Self::TwoHosts | Self::StandbyCluster => &[Candidate, Candidate, Witness],
            Self::SecondSite => &[Candidate, Candidate, Witness, Remote, Remote],
            Self::Etcd => &[Candidate, Candidate, Candidate],
        }
    }
}

pub struct Life {
    pub layout: Layout,
    pub west: Option<West>,
    pub cluster: TestCluster,
    pub etcd: Option<EtcdCluster>,
    pub calendar: Calendar,
    pub random: Random,
    /// The writes of all loads that have ended.
    pub history: History,
    pub consumer: Consumer,
    /// The webhook of every member.
    pub receiver: Receiver,
    hosts: u32,
    loads: u32,
}

impl Life {
    pub async fn begin(name: &str, layout: Layout, random: Random) -> Self {
        let calendar = Calendar::new(name);
        let etcd = (layout == Layout::Etcd).then(|| EtcdCluster::start(1, None));
        let mut cluster = TestCluster::begin_with(name, |options| {
            options.nodes = Some(if layout == Layout::Etcd { 3 } else { 2 });
            options.wal_witness = ![Layout::Full, Layout::Etcd].contains(&layout);
            options.store = etcd.as_ref().map(|etcd| format!("etcd={}", etcd.urls()[0]).parse().unwrap());
            options.binary = Some(calendar.program.clone());
            // The oldest supported pgBackRest can archive this version and the next.
            options.pg_bin = Some(release("14"));
        })
        .await;
        cluster.load.take().unwrap().finish().await;
        let receiver = Receiver::start();
        for node in &cluster.stage.plan.nodes {
            receiver.subscribe_to(&cluster.stage.plan.node_dir(node));
            restart_agent(&cluster, node).await;
        }
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        // Up to ten members share the processors here.
        enable(&cluster, &repository, &["wal_level=logical", "failure_detection_ms=5000"]).await;
        local_sql(&cluster, &cluster.leader().await, CREATE_SLOT);
        let consumer = Consumer::start(&cluster);
        let history = History { operations: Vec::new() };
        let west = if layout == Layout::StandbyCluster { Some(West::create(&cluster).await) } else { None };
        let mut life = Self {
            layout,
            west,
            cluster,
            etcd,
            calendar,
            random,
            history,
            consumer,
            receiver,
            hosts: 3,
            loads: 0,
        };
        for role in &layout.roles()[3..] {
            life.add_host(*role);
        }
        life
    }

    pub fn members(&self, role: Role) -> Vec<PlannedNode> {
        let all = self.cluster.stage.plan.nodes.iter();
        all.filter(|node| node.name.as_str().starts_with(char::from(role as u8))).cloned().collect()
    }

    /// Joins and starts a host under a new name.
    pub fn add_host(&mut self, role: Role) -> PlannedNode {
        self.hosts += 1;
        let name = format!("{}{}", char::from(role as u8), self.hosts);
        let (kind, options): (_, &[&str]) = match role {
            Role::Candidate => (Kind::Data, &[]),
            Role::Delayed => (Kind::Data, &["--delay", "2s"]),
            Role::Witness if self.layout == Layout::Full => (Kind::Witness, &["--witness"]),
            Role::Witness => (Kind::WalWitness, &["--wal-witness"]),
            Role::Remote => (Kind::Data, &["--no-vote"]),
        };
        let node = join_host(&mut self.cluster, &name, kind, options);
        self.receiver.subscribe_to(&self.cluster.stage.plan.node_dir(&node));
        self.cluster.stage.start(&node).unwrap();
        node
    }

    pub async fn remove_host(&mut self, node: &PlannedNode) {
        tanist(&self.cluster, &["member", "remove", node.name.as_str(), "--yes"]);
        let plan = &mut self.cluster.stage.plan;
        plan.nodes.sort_by_key(|other| other == node);
        fs::remove_file(plan.token_file()).unwrap();
        std::os::unix::fs::symlink(plan.token_file_of(&plan.nodes[0]), plan.token_file()).unwrap();
        self.cluster
            .wait_until("the removal", |s| s.members.iter().all(|m| m.name != node.name.as_str()))
            .await;
        self.cluster.stage.stop(node);
        self.cluster.stage.plan.nodes.pop();
    }

    /// Starts clients that write through the proxy, and wait as long as it holds them.
    pub async fn start_load(&mut self) {
        self.loads += 1;
        let url = self.cluster.stage.document().write_url;
        let load = TestCluster::load_with_timeout(&url, self.loads * CLIENTS, Duration::from_secs(60));
        load.set_pace(Pace::Slow);
        self.cluster.load = Some(load);
        self.cluster.writes_flow().await;
    }

    pub async fn stop_load(&mut self) {
        self.history.operations.extend(self.cluster.load.take().unwrap().finish().await.operations);
    }
}

/// Joins a host as the manual describes it, without starting it.
pub fn join_host(cluster: &mut TestCluster, name: &str, kind: Kind, options: &[&str]) -> PlannedNode {
    let name = NodeId::new(name).unwrap();
    let added = json(command(cluster, &[&["member", "add", name.as_str()], options].concat()));
    let port = test_support::reserve_ports(3);
    let node = PlannedNode {
        name,
        kind,
        address: "127.0.0.1".into(),
        api: port,
        peers: port + 1,
        postgres: port + 2,
    };
    let plan = &mut cluster.stage.plan;
    let mut join = limited(&plan.binary);
    join.args([
        "join",
        "--no-proxy",
        "--address",
        &node.address,
        "--token",
        added["token"].as_str().unwrap(),
    ]);
    join.arg("--dir").arg(plan.node_dir(&node)).arg("--data-dir").arg(plan.node_dir(&node));
    let ports = [("api", node.api), ("peers", node.peers), ("pg", node.postgres)];
    join.args(ports.map(|(of, port)| format!("--{of}-port={port}")));
    stdout(join.arg("--pg-bin").arg(&plan.pg_bin));
    plan.nodes.push(node.clone());
    node
}
