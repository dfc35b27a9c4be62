//! Opens the store when the agent starts, joining the cluster first if necessary.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use cluster::NodeId;
use guard::client::Client as Guard;
use host_config::HostConfig;
use os::{RunAs, durable};
use peers::Peers;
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

/// The file that lists the other members at the time of joining. It is needed in addition to the address
/// book, whose directory might be read-only.
const INITIAL_PEERS: &str = "initial-peers.json";

type OpenedStore = (Store, Option<RaftInbox>, Arc<DurableState>);

pub(crate) async fn open_or_join(
    config: &HostConfig,
    peers: &Peers,
    guard: &Guard,
) -> Result<OpenedStore, StartError> {
    let dir = paths::store_dir(config);
    // Disk waits must not block other tasks, because the guard kills an agent that is silent for a second.
    block_in_place(|| force_new_store::install_prepared(&dir)).map_err(StartError::Store)?;
    std::fs::create_dir_all(&dir).map_err(|e| StartError::Store(e.to_string()))?;
    let (state_file, retired) = (dir.join("vows"), RetiredStore::of(&dir));
    let mut joined_state = None;
    let start = match block_in_place(|| bootstrap::known_start(config)).map_err(StartError::Store)? {
        Some(start) => start,
        None if config.agents_to_ask().is_empty() && retired.others.is_empty() => {
            return Err(StartError::NoJoinAddress);
        }
        None => {
            // Discard the election state of any earlier membership. A host that is not a member must not run
            // a server.
            let _ = std::fs::remove_file(&state_file);
            guard.kill_tree().await?;
            let (member, state) = join::request_join(config, peers, random_number(), &retired).await;
            if retired.incarnation > 0 && member.incarnation == retired.incarnation {
                retired.restore_promises(&dir).map_err(|e| StartError::Store(e.to_string()))?;
            }
            let members = others(&state, &config.name, &[]);
            let text = serde_json::to_vec(&members).unwrap_or_default();
            block_in_place(|| durable::replace(&dir.join(INITIAL_PEERS), &text, RunAs::current()))?;
            peers.set_peers(&members);
            joined_state = Some(state);
            RaftStartMode::Join(member.raft_id)
        }
    };
    if start == RaftStartMode::Restart && !state_file.exists() {
        return Err(durable_state::DurableStateError::Damaged(state_file).into());
    }
    let pg_wal = paths::pgdata(config).join("pg_wal");
    let durable_state = Arc::new(block_in_place(|| DurableState::open(&state_file, &pg_wal))?);
    let (store, inbox) = match block_in_place(|| open_store::open(config, &dir, &start, joined_state, peers))
    {
        Ok(opened) => opened,
        Err(why) => return Err(kill_server_if_unfit(guard, why).await),
    };
    // The store has no cluster state yet, so connect to the peers saved at joining. The Raft leader sends the
    // state only to a member that can reply.
    if start == RaftStartMode::Restart && !store.state().exists() {
        peers.set_peers(&block_in_place(|| initial_peers(config, &dir))?);
    }
    block_in_place(|| RetiredStore::forget(&dir));
    if bootstrap::must_bootstrap(config) {
        let (config, store) = (config.clone(), store.clone());
        tokio::spawn(async move { bootstrap::claim(&config, &store).await });
    }
    Ok((store, inbox, durable_state))
}

/// Takes this member out of service after its store has stopped. A store that was restored from an old copy
/// is also retired.
pub(crate) async fn leave_cluster(
    config: &HostConfig,
    guard: &Guard,
    store: &Store,
    why: CompatibilityError,
) -> StartError {
    let restored = why == CompatibilityError::Restored;
    let why = kill_server_if_unfit(guard, why.into()).await;
    let retired = if restored { RetiredStore::retire_for_rejoin(config, &store.state()) } else { Ok(()) };
    retired.map_or_else(StartError::Store, |()| why)
}

/// The peers recorded when this member joined. Falls back to the address book if it joined with an older
/// version.
fn initial_peers(config: &HostConfig, dir: &Path) -> os::Result<BTreeMap<NodeId, String>> {
    let text = durable::read_if_exists(&dir.join(INITIAL_PEERS))?.unwrap_or_default();
    let from_book = |_| config.address_book().into_iter().map(|(name, at)| (name, at.peers)).collect();
    Ok(serde_json::from_slice(&text).unwrap_or_else(from_book))
}

/// Kills the server if this member is barred from the cluster. Otherwise the server could acknowledge commits
/// that a later election would miss.
async fn kill_server_if_unfit(guard: &Guard, why: DiskError) -> StartError {
    if matches!(why, DiskError::Unfit(_))
        && let Err(why) = guard.kill_tree().await
    {
        tracing::error!(%why, "could not stop PostgreSQL, which must not accept connections on this host");
    }
    StartError::Store(why.to_string())
}
