//! Opens the store when the agent starts, joining the cluster first if necessary.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use cluster::NodeId;
use guard::client::Client as Guard;
use host_config::HostConfig;
use os::durable;
use peers::Peers;
use postgres::RunAs;
use store::Store;
use store::embedded::{DiskError, RaftInbox, RaftStartMode};
use store::record::CompatibilityError;
use tokio::task::block_in_place;

use super::follow::others;
use super::retired_store::RetiredStore;
use super::{bootstrap, force_new_store, join, open_store};
use crate::base::durable_state::{self, DurableState};
use crate::base::error::StartError;
use crate::base::paths;
use crate::base::random::random_number;

/// The other members at the time of joining. A member that restarts before it has received the cluster state needs
/// their addresses to reply to the Raft leader, which otherwise never sends that state.
const INITIAL_PEERS: &str = "initial-peers.json";

type OpenedStore = (Store, Option<RaftInbox>, Arc<DurableState>);

/// Opens the store, or makes it, or asks for a seat first.
pub(crate) async fn open_or_join(
    config: &HostConfig,
    peers: &Peers,
    guard: &Guard,
) -> Result<OpenedStore, StartError> {
    let dir = paths::store_dir(config);
    std::fs::create_dir_all(&dir).map_err(|e| StartError::Store(e.to_string()))?;
    // Each wait for the disk lets other tasks go on: the guard kills an agent that is silent for a second.
    block_in_place(|| force_new_store::settle(&dir)).map_err(StartError::Store)?;
    let (state_file, retired) = (dir.join("vows"), RetiredStore::of(&dir));
    let mut told = None;
    let start = match block_in_place(|| bootstrap::known_start(config)).map_err(StartError::Store)? {
        Some(start) => start,
        None if config.agents_to_ask().is_empty() && retired.others.is_empty() => {
            return Err(StartError::NobodyToAsk);
        }
        None => {
            // Promises of a life that is over must not be mistaken for ours, and
            // what has no seat has no server.
            let _ = std::fs::remove_file(&state_file);
            guard.kill_tree().await?;
            let (member, state) = join::request_join(config, peers, random_number(), &retired).await;
            if retired.life > 0 && member.incarnation == retired.life {
                retired.restore_promises(&dir).map_err(|e| StartError::Store(e.to_string()))?;
            }
            let members = others(&state, &config.name, &[]);
            block_in_place(|| save_initial_peers(&dir, &members)).map_err(StartError::Store)?;
            peers.set_peers(&members);
            told = Some(state);
            RaftStartMode::Join(member.raft_id)
        }
    };
    if start == RaftStartMode::Again && !state_file.exists() {
        return Err(durable_state::DurableStateError::Damaged(state_file).into());
    }
    let durable_state = Arc::new(block_in_place(|| DurableState::open(&state_file))?);
    let (store, inbox) = match block_in_place(|| open_store::open(config, &dir, &start, told, peers)) {
        Ok(opened) => opened,
        Err(why) => return Err(out_of_service(guard, why).await),
    };
    if !store.state().exists()
        && let Some(members) = block_in_place(|| initial_peers(&dir))
    {
        peers.set_peers(&members);
    }
    block_in_place(|| RetiredStore::forget(&dir));
    if bootstrap::makes_cluster(config) {
        let (config, store) = (config.clone(), store.clone());
        tokio::spawn(async move { bootstrap::claim(&config, &store).await });
    }
    Ok((store, inbox, durable_state))
}

fn save_initial_peers(dir: &Path, members: &BTreeMap<NodeId, String>) -> Result<(), String> {
    let json = serde_json::to_vec(members).map_err(|e| e.to_string())?;
    durable::replace(&dir.join(INITIAL_PEERS), &json, RunAs::current()).map_err(|e| e.to_string())
}

fn initial_peers(dir: &Path) -> Option<BTreeMap<NodeId, String>> {
    serde_json::from_slice(&std::fs::read(dir.join(INITIAL_PEERS)).ok()?).ok()
}

/// The store has ended, and with it our part in the cluster, for now or for this life.
pub(crate) async fn leave_cluster(
    config: &HostConfig,
    guard: &Guard,
    store: &Store,
    why: CompatibilityError,
) -> StartError {
    let restored = why == CompatibilityError::Restored;
    let why = out_of_service(guard, why.into()).await;
    let anew = if restored { RetiredStore::retire_for_rejoin(config, &store.state()) } else { Ok(()) };
    anew.map_or_else(StartError::Store, |()| why)
}

/// A node whose build may not take part has no server either: it would acknowledge
/// commits that nobody can ask it for.
async fn out_of_service(guard: &Guard, why: DiskError) -> StartError {
    if matches!(why, DiskError::Unfit(_))
        && let Err(why) = guard.kill_tree().await
    {
        tracing::error!(%why, "could not stop PostgreSQL, which must not accept connections on this host");
    }
    StartError::Store(why.to_string())
}
