//! Creates a new state store on this host after the old one has lost its quorum.
//!
//! Once the surviving members agree, the new store is written next to the old one and the agent exits. The
//! next agent swaps the two, unless the old store has committed entries in the meantime. Nothing takes effect
//! before that swap, and the old store is kept.

use std::path::Path;
use std::time::Duration;

use cluster::{ClusterState, NodeId};
use failover::forecast::NewStoreForecast;
use host_config::HostConfig;
use os::durable;
use peers::Peers;
use store::{Store, embedded};

use super::retired_store::{copy, retire};
use crate::base::member_lock::MemberLock;
use crate::base::restart::restart_agent;
use crate::base::{build, paths};
use crate::rpc::{self, PeerCall};

/// After agreeing that one member creates the new store, a member rejects all others for this long.
const FOUNDER_LOCK_LIMIT: Duration = Duration::from_secs(10);
/// Leaves time to send the HTTP response before the agent exits.
const EXIT_DELAY: Duration = Duration::from_millis(200);

/// Why `force-new-store` failed. Nothing has been changed after any of these errors.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewStoreError {
    #[error("the state store is responding and has a quorum")]
    HasQuorum,
    /// A surviving member is unreachable, or has agreed that another member creates the store.
    #[error("{node} rejected the request: {why}")]
    Rejected { node: NodeId, why: String },
    #[error("could not write the new state store: {0}")]
    Disk(String),
}

impl ForceNewStoreError {
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::HasQuorum => "TAN0654",
            Self::Rejected { .. } => "TAN0657",
            Self::Disk(_) => "TAN0658",
        }
    }
}

/// Prevents two members from creating separate stores at the same time.
static FOUNDER_LOCK: MemberLock = MemberLock::new(FOUNDER_LOCK_LIMIT);

/// Lets `founder` create the new store, unless another member is already doing so.
pub fn agree(founder: &NodeId) -> Result<(), String> {
    let taken = FOUNDER_LOCK.take(founder);
    taken
        .map_err(|(other, seconds)| format!("{other} started force-new-store {seconds} s ago; retry shortly"))
}

/// Creates the store that `forecast` describes. With the embedded store, the agent then exits and restarts on
/// the new one.
pub async fn create_store(
    config: &HostConfig,
    peers: &Peers,
    store: &Store,
    forecast: &NewStoreForecast,
) -> Result<(), ForceNewStoreError> {
    let me = &config.name;
    let disagrees = |node: &NodeId| {
        let node = node.clone();
        move |why| ForceNewStoreError::Rejected { node, why }
    };
    agree(me).map_err(disagrees(me))?;
    for node in forecast.survivors.iter().filter(|n| *n != me) {
        let address = forecast.state.members.get(node).map(|m| m.addresses.peers.clone()).unwrap_or_default();
        let call = PeerCall::Follow { founder: me.clone() };
        rpc::call_agent::<bool>(peers, &address, &call).await.map_err(disagrees(node))?;
    }
    let contested = store.state().contested.is_some();
    if !contested && store.read().await.is_ok() {
        return Err(ForceNewStoreError::HasQuorum);
    }
    if config.etcd().is_some() {
        // With etcd, all members see the new state and keep their member IDs.
        return store.force_new_store(forecast.state.clone()).await.map_err(ForceNewStoreError::Disk);
    }
    let dir = paths::store_dir(config);
    prepare(&dir, config, &forecast.state, store.health().applied).map_err(ForceNewStoreError::Disk)?;
    let generation = forecast.state.store.generation;
    tracing::warn!(generation, "created a new state store at an operator's request; restarting the agent");
    tokio::spawn(async {
        tokio::time::sleep(EXIT_DELAY).await;
        restart_agent();
    });
    Ok(())
}

/// Writes the new store atomically, next to `dir`.
fn prepare(dir: &Path, config: &HostConfig, state: &ClusterState, after: u64) -> Result<(), String> {
    let text = |e: std::io::Error| e.to_string();
    let (unfinished, founded) = (dir.with_extension("founding"), dir.with_extension("founded"));
    for old in [&unfinished, &founded] {
        if old.exists() {
            std::fs::remove_dir_all(old).map_err(text)?;
        }
    }
    let raft_id = state.members.get(&config.name).map_or(0, |m| m.raft_id);
    embedded::force_new_store(&unfinished, &config.cluster, raft_id, state, build::level())
        .map_err(|e| e.to_string())?;
    std::fs::write(unfinished.join(APPLIED_INDEX_FILE), after.to_string()).map_err(text)?;
    std::fs::File::open(unfinished.join(APPLIED_INDEX_FILE)).and_then(|f| f.sync_all()).map_err(text)?;
    durable::sync_dir(&unfinished).map_err(|e| e.to_string())?;
    std::fs::rename(&unfinished, &founded).map_err(text)?;
    durable::sync_dir(dir.parent().unwrap_or(dir)).map_err(|e| e.to_string())
}

/// The file that records the old store's applied index at the time that the new store was written.
const APPLIED_INDEX_FILE: &str = "after";

/// Replaces the old store with a prepared one, if there is any. Must be called before the store is opened.
pub fn install_prepared(dir: &Path) -> Result<(), String> {
    let founded = dir.with_extension("founded");
    if !founded.exists() {
        return Ok(());
    }
    let text = |e: std::io::Error| e.to_string();
    if dir.exists() {
        let after = std::fs::read_to_string(founded.join(APPLIED_INDEX_FILE)).map_err(text)?;
        let agreed = embedded::committed_up_to(dir).map_err(|e| e.to_string())?;
        if agreed > after.parse().unwrap_or(0) {
            tracing::warn!("keeping the old state store: it has committed new entries, so it has a quorum");
            return std::fs::remove_dir_all(&founded).map_err(text);
        }
        copy(&dir.join("vows"), &founded.join("vows")).map_err(text)?;
        retire(dir).map_err(|e| e.to_string())?;
    }
    std::fs::rename(&founded, dir).map_err(text)?;
    durable::sync_dir(dir.parent().unwrap_or(dir)).map_err(|e| e.to_string())
}
