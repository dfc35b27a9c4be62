//! The store, founded anew on this host after the loss of its majority.
//!
//! ```text
//!   foretold, confirmed ─▶ survivors agree ─▶ written beside the old store ─▶ agent ends
//!   agent starts ─▶ has the old group agreed on nothing since? ─▶ takes the old store's place
//! ```
//! The old store is kept aside. Until the new one is in its place nothing has happened.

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
use crate::base::{build, paths};
use crate::rpc::{self, PeerCall};

/// A survivor follows one founder for so long, and no other.
const TURN: Duration = Duration::from_secs(10);
/// The answer to whoever asked goes out before the agent ends.
const EXIT_DELAY: Duration = Duration::from_millis(200);

/// Why no store was founded; nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ForceNewStoreError {
    /// The store is well.
    #[error("the state store is responding and has a quorum")]
    Majority,
    /// A survivor does not know of it, or follows another founder.
    #[error("{node} rejected the request: {why}")]
    Disagrees { node: NodeId, why: String },
    #[error("could not write the new state store: {0}")]
    Disk(String),
}

impl ForceNewStoreError {
    /// The error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Majority => "TAN0654",
            Self::Disagrees { .. } => "TAN0657",
            Self::Disk(_) => "TAN0658",
        }
    }
}

/// Whom this agent follows: two founders at once would each have their store.
static FOLLOWED: MemberLock = MemberLock::new(TURN);

/// Agrees that `founder` founds the store anew.
///
/// # Errors
/// Another one does, in words.
pub fn agree(founder: &NodeId) -> Result<(), String> {
    let taken = FOLLOWED.take(founder);
    taken
        .map_err(|(other, seconds)| format!("{other} started force-new-store {seconds} s ago; retry shortly"))
}

/// Founds the store as foretold. The agent ends soon after, and begins anew with it.
///
/// # Errors
/// Why not; nothing was changed then.
pub async fn create_store(
    config: &HostConfig,
    peers: &Peers,
    store: &Store,
    forecast: &NewStoreForecast,
) -> Result<(), ForceNewStoreError> {
    let me = &config.name;
    let disagrees = |node: &NodeId| {
        let node = node.clone();
        move |why| ForceNewStoreError::Disagrees { node, why }
    };
    agree(me).map_err(disagrees(me))?;
    for node in forecast.survivors.iter().filter(|n| *n != me) {
        let address = forecast.state.members.get(node).map(|m| m.addresses.peers.clone()).unwrap_or_default();
        let call = PeerCall::Follow { founder: me.clone() };
        rpc::call_agent::<bool>(peers, &address, &call).await.map_err(disagrees(node))?;
    }
    let contested = store.state().contested.is_some();
    if !contested && store.read().await.is_ok() {
        return Err(ForceNewStoreError::Majority);
    }
    if config.etcd().is_some() {
        // All hear of it there, and go on with their lives.
        return store.force_new_store(forecast.state.clone()).await.map_err(ForceNewStoreError::Disk);
    }
    let dir = paths::store_dir(config);
    prepare(&dir, config, &forecast.state, store.health().applied).map_err(ForceNewStoreError::Disk)?;
    let generation = forecast.state.store.generation;
    tracing::warn!(generation, "created a new state store at an operator's request; restarting the agent");
    tokio::spawn(async {
        tokio::time::sleep(EXIT_DELAY).await;
        std::process::exit(0);
    });
    Ok(())
}

/// Whole, or not there.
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
    std::fs::write(unfinished.join(AFTER), after.to_string()).map_err(text)?;
    std::fs::File::open(unfinished.join(AFTER)).and_then(|f| f.sync_all()).map_err(text)?;
    durable::sync_dir(&unfinished).map_err(|e| e.to_string())?;
    std::fs::rename(&unfinished, &founded).map_err(text)?;
    durable::sync_dir(dir.parent().unwrap_or(dir)).map_err(|e| e.to_string())
}

/// Up to which entry the old group had agreed when the new store was written.
const AFTER: &str = "after";

/// Puts a store that was founded in the place of the old one, before anybody has that open.
///
/// # Errors
/// What the disk said, in words.
pub fn settle(dir: &Path) -> Result<(), String> {
    let founded = dir.with_extension("founded");
    if !founded.exists() {
        return Ok(());
    }
    let text = |e: std::io::Error| e.to_string();
    if dir.exists() {
        let after = std::fs::read_to_string(founded.join(AFTER)).map_err(text)?;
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
