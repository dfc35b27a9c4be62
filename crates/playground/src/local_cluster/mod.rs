//! Creates, starts, inspects and stops a local cluster.

mod proxy;
mod shared_memory;

use std::fs::{self, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use api::{Client, Status, endpoints};
use cluster::command::Kind;
use cluster::{Durability, NodeId};
use nix::sys::signal::Signal;
use postgres::RunAs;

use crate::error::{PlaygroundError, dir_error, material};
use crate::layout::{
    ClusterOptions, NODES, Plan, PlannedNode, PlannedProxy, find_postgres, own_prefix, ports,
};
use crate::netns::Network;
use crate::processes::{Pids, child_of, from_pid_file, running, send, spawn};
use crate::provision::{accessible_dir, program, write};
use crate::volume::WalVolume;

/// How long a cluster may take to become healthy.
pub const HEALTHY_LIMIT: Duration = Duration::from_secs(120);
/// How long a member may take to stop without a switchover.
pub(crate) const STOP_LIMIT: Duration = Duration::from_secs(15);
/// How long a member may take to stop if it first switches over.
const SWITCHOVER_STOP_LIMIT: Duration = Duration::from_secs(60);
/// How long to wait for a killed guard. A process that waits for a hung disk survives SIGKILL.
const KILL_LIMIT: Duration = Duration::from_secs(10);
pub(crate) const NODES_MAX: u16 = 9;

/// A marker file that exists while the cluster is being created.
const UNFINISHED: &str = "unfinished";

#[derive(Clone, Debug)]
pub struct LocalCluster {
    pub plan: Plan,
}

/// The cluster's real directory: the path in `dir/moved-to` if `accessible_dir` wrote that file, otherwise
/// `dir`.
fn actual_dir(dir: &Path) -> PathBuf {
    fs::read_to_string(dir.join("moved-to")).map_or(dir.to_path_buf(), |p| PathBuf::from(p.trim()))
}

fn open_log(path: &Path) -> Result<fs::File, PlaygroundError> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path).map_err(dir_error(path))
}

/// Refuses a directory with other contents, because `down --wipe` would delete them.
fn refuse_nonempty(dir: &Path) -> Result<(), PlaygroundError> {
    let foreign = |e: &fs::DirEntry| !matches!(e.file_name().to_str(), Some("moved-to" | "lost+found"));
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let taken = entries.any(|e| foreign(&e) && !is_empty_dir(&e.path()));
    if taken { Err(PlaygroundError::NotEmpty(dir.display().to_string())) } else { Ok(()) }
}

/// Empty directories are allowed, because a member's directory may be a prepared mount point.
fn is_empty_dir(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut all| all.next().is_none())
}

/// Chooses the ports of member `i`, and checks that fixed ports are free.
fn ports_of(options: &ClusterOptions, i: u16) -> Result<(u16, u16, u16), PlaygroundError> {
    let all = ports(options.base_port, i).map_err(|e| PlaygroundError::Port(e.to_string()))?;
    let on_loopback = !options.isolate && options.base_port != Some(0);
    [all.0, all.1, all.2].into_iter().filter(|_| on_loopback).try_for_each(must_be_free)?;
    Ok(all)
}

/// Chooses the ports of the proxy, which listens on loopback even with `--isolate`.
fn proxy_ports(options: &ClusterOptions) -> Result<PlannedProxy, PlaygroundError> {
    let proxy = PlannedProxy::of(options.base_port).map_err(|e| PlaygroundError::Port(e.to_string()))?;
    if options.base_port != Some(0) {
        [proxy.write, proxy.read].into_iter().try_for_each(must_be_free)?;
    }
    Ok(proxy)
}

fn must_be_free(port: u16) -> Result<(), PlaygroundError> {
    let taken = |e: std::io::Error| PlaygroundError::Port(format!("127.0.0.1:{port}: {e}"));
    std::net::TcpListener::bind(("127.0.0.1", port)).map(drop).map_err(taken)
}

/// Checks that etcd accepts connections, at an address that the members can reach.
fn check_etcd(options: &ClusterOptions) -> Result<(), PlaygroundError> {
    let Some(store) = &options.store else { return Ok(()) };
    let hosts: Vec<&str> =
        store.endpoints.iter().filter_map(|url| url.split_once("://")).map(|(_, h)| h).collect();
    let here =
        |host: &&str| host.starts_with("127.") || host.starts_with("localhost:") || host.starts_with("[::1]");
    if options.isolate && hosts.iter().any(here) {
        let why =
            "with --isolate, members run in separate network namespaces and cannot reach etcd on loopback";
        return Err(PlaygroundError::Etcd(why.to_string()));
    }
    let listens = |host: &&str| std::net::TcpStream::connect(host).is_ok();
    if hosts.is_empty() || hosts.iter().any(listens) {
        return Ok(());
    }
    Err(PlaygroundError::Etcd(format!("could not connect to etcd at {}", store.endpoints.join(", "))))
}

impl LocalCluster {
    /// The superuser's connection URL for one node's server.
    #[must_use]
    pub fn url_of(&self, node: &PlannedNode) -> String {
        let password = self.plan.superuser_password();
        let (address, port, tls) = (&node.address, node.postgres, self.plan.tls());
        format!("postgresql://postgres:{password}@{address}:{port}/postgres?connect_timeout=2{tls}")
    }

    pub fn open(dir: &Path) -> Result<LocalCluster, PlaygroundError> {
        let none = || PlaygroundError::None(dir.display().to_string());
        let dir = actual_dir(dir);
        let text = fs::read_to_string(dir.join("stage.json")).map_err(|_| none())?;
        let plan = serde_json::from_str(&text).map_err(|_| none())?;
        Ok(LocalCluster { plan })
    }

    /// Whether the directory of the cluster does not exist, as after a wipe.
    #[must_use]
    pub fn is_absent(dir: &Path) -> bool {
        matches!(actual_dir(dir).try_exists(), Ok(false))
    }

    /// Removes the remains of an interrupted creation, and returns whether there were any.
    pub fn clean_up(dir: &Path, wipe: bool) -> Result<bool, PlaygroundError> {
        let dir = actual_dir(dir);
        let unfinished = dir.join(UNFINISHED).exists();
        let canonical = dir.canonicalize().unwrap_or_else(|_| dir.clone());
        let network = Network::of(&canonical);
        if let Some(network) = network {
            network.remove(&canonical, []);
        }
        if unfinished && wipe {
            fs::remove_dir_all(&dir).map_err(dir_error(&dir))?;
        }
        Ok(unfinished || network.is_some())
    }

    /// Creates the cluster if necessary, starts its stopped members, and waits until it is healthy.
    pub async fn up(options: &ClusterOptions) -> Result<LocalCluster, PlaygroundError> {
        let stage = match LocalCluster::open(&options.dir) {
            Ok(stage) => stage,
            Err(_) => LocalCluster::make(options).inspect_err(|_| {
                // Remove the partial cluster, but report the original error.
                let _ = LocalCluster::clean_up(&options.dir, true);
            })?,
        };
        if let Some(how) = stage.plan.differs(options) {
            return Err(PlaygroundError::Differs { dir: options.dir.display().to_string(), how });
        }
        for node in &stage.plan.nodes {
            stage.start(node)?;
        }
        stage.wait_whole(HEALTHY_LIMIT).await?;
        stage.start_proxy()?;
        Ok(stage)
    }

    fn make(options: &ClusterOptions) -> Result<LocalCluster, PlaygroundError> {
        let data = options.nodes.unwrap_or(NODES);
        if data == 0 || data > NODES_MAX {
            return Err(PlaygroundError::Nodes(data));
        }
        let pg_bin = options.pg_bin.clone().or_else(find_postgres).ok_or(PlaygroundError::NoPostgres)?;
        postgres::Programs::find(&pg_bin).map_err(material)?;
        check_etcd(options)?;
        LocalCluster::clean_up(&options.dir, true)?;
        refuse_nonempty(&options.dir)?;
        let witness = if options.wal_witness { Kind::WalWitness } else { Kind::Witness };
        let all = data + u16::from(data == 2 || options.wal_witness);
        let ports: Vec<_> = (0..all).map(|i| ports_of(options, i)).collect::<Result<_, _>>()?;
        let proxy = proxy_ports(options)?;
        let dir = accessible_dir(&options.dir)?;
        write(&dir.join(UNFINISHED), "", 0o644)?;
        let owner = RunAs::for_server().map_err(material)?;
        let binary = program(options, &dir)?;
        let network = if options.isolate { Some(Network::make(&dir)?) } else { None };
        let mut nodes = Vec::new();
        for (i, (api, peers, postgres)) in (0..all).zip(ports) {
            let kind = if i < data { Kind::Data } else { witness };
            let name = if kind == Kind::Data { format!("n{}", i + 1) } else { "w1".to_string() };
            let name = NodeId::new(&name).map_err(material)?;
            let postgres = if kind == Kind::Data { postgres } else { 0 };
            let address = network.map_or_else(|| "127.0.0.1".to_string(), |n: Network| n.address(i));
            nodes.push(PlannedNode { name, kind, address, api, peers, postgres });
        }
        let relaxed =
            if data == 2 && !options.wal_witness { Durability::QuorumRelaxed } else { Durability::Quorum };
        let durability = options.durability.unwrap_or(relaxed);
        let store = options.store.as_ref().and_then(|s| own_prefix(s, &dir));
        let plan = Plan { dir, binary, pg_bin, durability, nodes, proxy: Some(proxy), network, store };
        let stage = LocalCluster { plan };
        // Trust the standalone proxy like a member's, except with a custom binary, which may predate
        // `trusted_proxies`.
        stage.plan.provision(owner, options.binary.is_none())?;
        stage.sync()?;
        let text = serde_json::to_string_pretty(&stage.plan).unwrap_or_default();
        write(&stage.plan.dir.join("stage.json"), &text, 0o644)?;
        let unfinished = stage.plan.dir.join(UNFINISHED);
        fs::remove_file(&unfinished).map_err(dir_error(&unfinished))?;
        Ok(stage)
    }

    /// Flushes the new files, so that a power loss right after creation cannot leave an empty configuration.
    fn sync(&self) -> Result<(), PlaygroundError> {
        for node in &self.plan.nodes {
            let dir = self.plan.node_dir(node);
            let open = fs::File::open(&dir).map_err(dir_error(&dir))?;
            nix::unistd::syncfs(open).map_err(|e| dir_error(&dir)(e.into()))?;
        }
        Ok(())
    }

    /// Starts a member in its own process group, unless it is already running.
    pub fn start(&self, node: &PlannedNode) -> Result<(), PlaygroundError> {
        self.start_with(node, &[])
    }

    /// Like `start`, with additional environment variables.
    pub fn start_with(
        &self,
        node: &PlannedNode,
        environment: &[(String, String)],
    ) -> Result<(), PlaygroundError> {
        if self.guard_pid(node).is_some() {
            return Ok(());
        }
        let dir = self.plan.node_dir(node);
        let path = dir.join("tanist.log");
        let log = open_log(&path)?;
        let log_again = log.try_clone().map_err(dir_error(&path))?;
        let mut command = match self.plan.network {
            Some(network) => network.command(&self.plan.dir, &self.plan.binary, &node.name, &node.address)?,
            None => Command::new(&self.plan.binary),
        };
        // The members share one machine. An earlier release ignores these variables, but would reject the keys.
        command.envs([("TANIST_FIRST_START_MEMORY_MB", "0"), ("TANIST_FIRST_START_WAL_VOLUME_MB", "0")]);
        command.envs(environment.iter().cloned());
        command.arg("run").arg("--config").arg(dir.join("tanist.toml"));
        command.stdin(Stdio::null()).stdout(log_again).stderr(log).process_group(0).current_dir("/");
        let pid = spawn(&mut command).map_err(dir_error(&self.plan.binary))?;
        write(&dir.join("guard.pid"), &pid.to_string(), 0o644)
    }

    /// Stops a member as a service manager would, so a primary switches over first. Kills it after a timeout.
    pub fn stop(&self, node: &PlannedNode) {
        self.stop_with(node, Signal::SIGTERM, SWITCHOVER_STOP_LIMIT);
    }

    /// Stops the proxy, then all nodes at once and without a switchover.
    pub fn stop_all(&self) {
        self.stop_proxy();
        std::thread::scope(|scope| {
            for node in &self.plan.nodes {
                scope.spawn(|| self.stop_with(node, Signal::SIGINT, STOP_LIMIT));
            }
        });
    }

    fn stop_with(&self, node: &PlannedNode, signal: Signal, limit: Duration) {
        let Some(guard) = self.guard_pid(node) else {
            // Kill any processes that a dead guard left behind.
            return self.kill(node);
        };
        send(guard, signal);
        let began = Instant::now();
        while self.guard_pid(node).is_some() && began.elapsed() < limit {
            std::thread::sleep(Duration::from_millis(20));
        }
        self.kill(node);
    }

    /// Kills only the postmaster with SIGKILL, and returns whether one was running.
    pub fn kill_postmaster(&self, node: &PlannedNode) -> bool {
        self.postmaster_pid(node).is_some_and(|pid| send(pid, Signal::SIGKILL))
    }

    /// Kills every process of a node with SIGKILL, and waits for the guard to exit, so that `start` can follow at once.
    pub fn kill(&self, node: &PlannedNode) {
        let pids = self.pids(node);
        let tree = guard::tree::pids(&self.plan.node_dir(node).join("pgdata"));
        for pid in [pids.guard, pids.agent, pids.postmaster].into_iter().flatten().chain(tree) {
            send(pid, Signal::SIGKILL);
        }
        // A child of the guard that has not called exec yet has the same command line, and is found here too.
        let began = Instant::now();
        while let Some(guard) = self.guard_pid(node).filter(|_| began.elapsed() < KILL_LIMIT) {
            send(guard, Signal::SIGKILL);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Stops the cluster. With `wipe`, also deletes its files and its servers' shared memory.
    pub fn down(&self, wipe: bool) -> Result<(), PlaygroundError> {
        // An interrupted drill may have left a temporary WAL volume.
        let volumes: Vec<_> = self.plan.data_nodes().map(|node| WalVolume::of(&self.plan, node)).collect();
        volumes.iter().for_each(WalVolume::repair);
        self.stop_all();
        volumes.iter().try_for_each(WalVolume::detach)?;
        if let Some(network) = self.plan.network {
            network.remove(&self.plan.dir, self.plan.nodes.iter().map(|node| &node.name));
        }
        if wipe {
            for node in self.plan.data_nodes() {
                shared_memory::release(&self.plan.pg_bin, &self.plan.node_dir(node).join("pgdata"));
            }
            fs::remove_dir_all(&self.plan.dir).map_err(dir_error(&self.plan.dir))?;
        }
        Ok(())
    }

    /// A client of every agent.
    #[must_use]
    pub fn client(&self) -> Client {
        let urls = self.plan.nodes.iter().map(|n| format!("http://{}:{}", n.address, n.api)).collect();
        let token = fs::read_to_string(self.plan.token_file()).ok().map(|t| t.trim().to_string());
        Client { urls, token, ..Client::default() }
    }

    /// The status from the first agent that responds. If that shows no writable primary, the newest status of
    /// all agents.
    pub async fn status(&self) -> Option<Status> {
        let first = self.client().call(endpoints::status()).await.ok()?;
        if first.writable {
            return Some(first);
        }
        self.client().current_status().await.ok()
    }

    /// Waits until the cluster has settled, and all members are healthy voters.
    pub async fn wait_whole(&self, limit: Duration) -> Result<Status, PlaygroundError> {
        let began = Instant::now();
        loop {
            let status = self.status().await;
            let missing = status.as_ref().map_or("no agent is reachable".to_string(), |s| self.missing(s));
            if let Some(status) = status.filter(|_| missing.is_empty()) {
                return Ok(status);
            }
            if began.elapsed() > limit {
                let dir = self.plan.dir.display().to_string();
                return Err(PlaygroundError::Unhealthy { waited: limit, why: missing, dir });
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Why the cluster is not healthy; empty if it is.
    fn missing(&self, status: &Status) -> String {
        if let Some(why) =
            status.why_unhealthy().or_else(|| status.why_unsettled()).or_else(|| self.missing_server())
        {
            return why;
        }
        let standbys = self.plan.wal_nodes().count() - 1;
        let in_rule = self.plan.durability == Durability::Async || status.sync.names.len() == standbys;
        // `why_unsettled` knows which members these tags leave out.
        let is_placed =
            status.members.iter().any(|m| m.tags.contains_key("zone") || m.tags.contains_key("no_vote"));
        if in_rule || is_placed {
            String::new()
        } else {
            format!("the synchronous standbys are only {:?}", status.sync.names)
        }
    }

    /// Names a data node without a postmaster. The status shows a stopped node as running until its
    /// failure is detected.
    #[must_use]
    pub fn missing_server(&self) -> Option<String> {
        let node = self.plan.data_nodes().find(|n| self.postmaster_pid(n).is_none())?;
        Some(format!("PostgreSQL is not running on {} yet", node.name))
    }

    /// The processes of a node that run now.
    #[must_use]
    pub fn pids(&self, node: &PlannedNode) -> Pids {
        let guard = self.guard_pid(node);
        let agent = guard.and_then(|g| child_of(g, "agent"));
        Pids { guard, agent, postmaster: self.postmaster_pid(node) }
    }

    fn guard_pid(&self, node: &PlannedNode) -> Option<i32> {
        let dir = self.plan.node_dir(node);
        let config = dir.join("tanist.toml").display().to_string();
        // The process that started the guard may have died before writing `guard.pid`.
        from_pid_file(&dir.join("guard.pid"), &config).or_else(|| running("run", &config))
    }

    fn postmaster_pid(&self, node: &PlannedNode) -> Option<i32> {
        let pgdata = self.plan.node_dir(node).join("pgdata");
        from_pid_file(&pgdata.join("postmaster.pid"), &pgdata.display().to_string())
    }
}
