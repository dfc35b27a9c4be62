//! The cluster under test and its workloads. Each of the three nodes has its own network namespace and disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::requests::{SwitchoverBody, TagsBody};
use api::{Status, endpoints};
use cluster::Durability;
use drill::load::{WriteLoad, WriterOptions, prepare};
use playground::layout::{ClusterOptions, NODES, PlannedNode};
use playground::{LocalCluster, PlaygroundError, dir_error};
use tokio::sync::Mutex;
use tokio::task::block_in_place;

use crate::availability;
use crate::fault::disk::Disk;
use crate::fault::process::ProcessTarget;
use crate::fault::{disk, process, volume};
use crate::keys;
use crate::keys::KeyWorkload;
use crate::options::RunOptions;

/// The cluster must be healthy within this time after a fault ends.
pub const HEAL_LIMIT: Duration = Duration::from_secs(60);
/// Writes must succeed within this time after the cluster is healthy.
const FLOW_LIMIT: Duration = Duration::from_secs(30);
/// The number of writes that must be acknowledged before a fault, and again after it.
const FLOW: usize = 20;
/// The number of clients that insert rows in each cell.
pub const CLIENTS: u32 = 4;
/// The pause between a client's inserts.
const PAUSE: Duration = Duration::from_millis(10);
/// Half of the clients time out quickly and find the new primary. The others wait long enough to receive a
/// late acknowledgment from the old one.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
const LONG_TIMEOUT: Duration = Duration::from_secs(75);
const SWITCHOVER_TRIES: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Held while a cluster is created or removed, so that no job removes a network that another has just claimed.
static SETUP: Mutex<()> = Mutex::const_new(());

pub struct Harness {
    pub stage: LocalCluster,
    /// The data disk of each node, in node order.
    pub disks: Vec<Disk>,
    /// Separate disks for WAL and tablespaces, created when a cell first needs them.
    pub volumes: Vec<Disk>,
    pub mode: Durability,
    pub second_failure: bool,
    /// The number of cells run on this cluster.
    pub cells: u32,
    /// The standby that streams from the other standby, and is therefore not synchronous.
    cascaded: Option<String>,
}

/// The load of one cell.
pub struct Workloads {
    /// Inserts unique rows.
    pub rows: WriteLoad,
    /// Reads and writes single-value registers, and appends to lists.
    pub keys: KeyWorkload,
}

impl Harness {
    /// Creates a cluster, after removing any leftovers of an earlier run.
    pub async fn up(asked: &RunOptions, mode: Durability, job: u8) -> Result<Harness, PlaygroundError> {
        let _setup = SETUP.lock().await;
        let dir = asked.dir.join(format!("{mode}-{job}"));
        remove_cluster_and_disks(&dir)?;
        let images = images(&dir);
        fs::create_dir_all(&images).map_err(dir_error(&images))?;
        fs::create_dir_all(&dir).map_err(dir_error(&dir))?;
        disk::share(&dir)?;
        let disk = |i: u16| Disk::make(&images.join(format!("n{i}.img")), &dir.join(format!("n{i}")));
        let disks = (1..=NODES).map(disk).collect::<Result<Vec<_>, _>>()?;
        let options = ClusterOptions {
            dir,
            nodes: Some(NODES),
            wal_witness: false,
            base_port: Some(0),
            pg_bin: asked.pg_bin.clone(),
            durability: Some(mode),
            binary: asked.binary.clone(),
            isolate: true,
            store: None,
        };
        let stage = LocalCluster::up(&options).await?;
        let second_failure = asked.second_failure;
        let harness =
            Harness { stage, disks, volumes: Vec::new(), mode, second_failure, cells: 0, cascaded: None };
        let url = harness.url();
        let unhealthy = |why: String| harness.unhealthy(why);
        prepare(&url).await.map_err(unhealthy)?;
        keys::prepare(&url).await.map_err(unhealthy)?;
        availability::prepare(&url).await.map_err(unhealthy)?;
        Ok(harness)
    }

    /// Gives each node separate volumes for its WAL and a tablespace.
    pub async fn add_volumes(&mut self) -> Result<(), PlaygroundError> {
        let (primary, _) = self.roles().await?;
        block_in_place(|| volume::create_tablespace(&self.stage, &primary))?;
        self.volumes = block_in_place(|| volume::separate(&self.stage, &images(&self.stage.plan.dir)))?;
        Ok(())
    }

    /// The connection URL that the writing clients use.
    #[must_use]
    pub fn url(&self) -> String {
        self.stage.document().direct_url
    }

    fn unhealthy(&self, why: String) -> PlaygroundError {
        PlaygroundError::Unhealthy { waited: FLOW_LIMIT, why, dir: self.stage.plan.dir.display().to_string() }
    }

    /// The IDs of the current cell's clients.
    #[must_use]
    pub fn clients(&self) -> std::ops::RangeInclusive<u32> {
        let first = self.cells * CLIENTS;
        first..=first + CLIENTS - 1
    }

    /// Starts the workloads of the next cell and waits until writes succeed.
    pub async fn load(&mut self) -> Result<Workloads, PlaygroundError> {
        self.cells += 1;
        let limit = |client| if client % 2 == 0 { SHORT_TIMEOUT } else { LONG_TIMEOUT };
        let manner = |client| WriterOptions { client, pause: PAUSE, limit: limit(client) };
        let manners: Vec<WriterOptions> = self.clients().map(manner).collect();
        let rows = WriteLoad::start_with(&self.url(), &manners).map_err(|e| self.unhealthy(e))?;
        let keys = KeyWorkload::start(&self.url(), self.cells, rows.began()).await;
        let keys = keys.map_err(|e| self.unhealthy(e))?;
        let loads = Workloads { rows, keys };
        self.wait_until_writes_flow(&loads).await?;
        Ok(loads)
    }

    /// Waits for some more writes to be acknowledged.
    pub async fn wait_until_writes_flow(&self, loads: &Workloads) -> Result<(), PlaygroundError> {
        let (before, began) = (loads.rows.acknowledged(), Instant::now());
        while loads.rows.acknowledged() < before + FLOW {
            if began.elapsed() > FLOW_LIMIT {
                return Err(self.unhealthy("no writes are acknowledged".into()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the cluster is healthy twice in a row, because the first status may predate the fault.
    pub async fn wait_whole(&self) -> Result<Status, PlaygroundError> {
        self.wait_whole_once().await?;
        tokio::time::sleep(POLL_INTERVAL * 5).await;
        self.wait_whole_once().await
    }

    /// Waits until the cluster is healthy. A cascaded standby need not be synchronous, and may have fallen
    /// back to the primary.
    async fn wait_whole_once(&self) -> Result<Status, PlaygroundError> {
        if self.cascaded.is_none() {
            return self.stage.wait_whole(HEAL_LIMIT).await;
        }
        self.wait_until("the cluster has not settled", |s| s.why_unsettled().is_none()).await
    }

    pub(crate) async fn wait_until(
        &self,
        or_else: &str,
        holds: impl Fn(&Status) -> bool,
    ) -> Result<Status, PlaygroundError> {
        let began = Instant::now();
        while began.elapsed() < HEAL_LIMIT {
            if let Some(status) = self.stage.status().await.filter(&holds) {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(self.unhealthy(or_else.into()))
    }

    /// Makes the other standby stream from `upstream`, and waits until it does.
    pub async fn cascade_from(&mut self, upstream: &PlannedNode) -> Result<(), PlaygroundError> {
        let other = self.roles().await?.1.into_iter().find(|n| n.name != upstream.name);
        let other = other.ok_or_else(|| PlaygroundError::NoNode("second standby".into()))?.name;
        self.tag_upstream(other.as_str(), upstream.name.as_str()).await?;
        self.cascaded = Some(other.to_string());
        let cascades =
            |_: &Status| !process::find(&self.stage, upstream, ProcessTarget::Walsender).is_empty();
        self.wait_until("no standby streams from the other", cascades).await.map(drop)
    }

    /// Makes every standby stream from the primary again.
    pub async fn end_cascade(&mut self) -> Result<(), PlaygroundError> {
        let Some(node) = self.cascaded.take() else { return Ok(()) };
        self.tag_upstream(&node, "").await?;
        self.wait_whole().await.map(drop)
    }

    async fn tag_upstream(&self, node: &str, upstream: &str) -> Result<(), PlaygroundError> {
        let body = TagsBody { upstream: Some(upstream.into()), ..TagsBody::default() };
        let done = self.stage.client().call(endpoints::set_tags(node, &body)).await;
        done.map(drop).map_err(|why| self.unhealthy(why.to_string()))
    }

    /// The primary and the standbys, once the cluster is healthy.
    pub async fn roles(&self) -> Result<(PlannedNode, Vec<PlannedNode>), PlaygroundError> {
        let status = self.wait_whole().await?;
        let leads = |n: &&PlannedNode| status.leader.as_deref() == Some(n.name.as_str());
        let leader = self.stage.plan.data_nodes().find(leads).cloned();
        let leader = leader.ok_or_else(|| self.unhealthy("the cluster has no primary".into()))?;
        let others = self.stage.plan.data_nodes().filter(|n| n.name != leader.name).cloned().collect();
        Ok((leader, others))
    }

    /// Switches over to `node`, with retries.
    pub async fn hand_over_to(&self, node: &PlannedNode) -> Result<(), PlaygroundError> {
        for _ in 0..SWITCHOVER_TRIES {
            if self.roles().await?.0.name == node.name {
                return Ok(());
            }
            let body = SwitchoverBody { to: Some(node.name.clone()), ..SwitchoverBody::default() };
            let _ = self.stage.client().call(endpoints::switchover(&body)).await;
            tokio::time::sleep(POLL_INTERVAL * 20).await;
        }
        Err(self.unhealthy(format!("could not switch over to {}", node.name)))
    }

    /// Stops the cluster and removes its files and disks.
    pub async fn down(self) -> Result<(), PlaygroundError> {
        let _setup = SETUP.lock().await;
        let dir = self.stage.plan.dir.clone();
        block_in_place(|| {
            self.stage.down(false)?;
            drop((self.volumes, self.disks));
            remove_cluster_and_disks(&dir)
        })
    }
}

fn images(dir: &Path) -> PathBuf {
    dir.with_extension("disks")
}

/// Removes the cluster in `dir` and its disks, also after a run that was killed.
fn remove_cluster_and_disks(dir: &Path) -> Result<(), PlaygroundError> {
    disk::thaw(dir);
    if let Ok(former) = LocalCluster::open(dir) {
        former.down(false)?;
    }
    disk::clean_up(dir);
    for gone in [dir.to_path_buf(), images(dir)] {
        if gone.exists() {
            fs::remove_dir_all(&gone).map_err(dir_error(&gone))?;
        }
    }
    Ok(())
}
