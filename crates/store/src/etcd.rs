//! The store in etcd: one key for a cluster, each change a compare-and-swap of it.
//!
//! ```text
//!   read, with the mark of the command that made it ─▶ ClusterState::apply ─▶ swap, if that mark still stands
//!        ▲                                                                     │ another was first, or the answer was lost
//!        └─────────────────────────────────────────────────────────────────────┘
//! ```
//! So a command is judged on exactly the state that it replaces, as by a Raft group. News comes by a watch,
//! which we open again ourselves; who hears from another agent that there is news asks for it (`Store::note_revision`).
//!
//! Never believes an etcd that has forgotten what was agreed: after the restore of an old snapshot nothing is
//! read or written until an operator founds the store anew.

mod client;
mod config;
mod gateway;
mod local;
mod persist;
mod sync;
mod value;
mod verify;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterState, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::disk::DiskError;
use crate::handle::{Store, StoreStatus};
use crate::record::RecordCodec;

pub use client::EtcdUnavailable;
pub use config::EtcdOptions;
pub use local::exists;
pub use verify::IntegrityError;

use client::{EtcdClient, TxnOutcome};
use local::LocalMembership;
use sync::EtcdSync;
use value::StateRecord;

/// How a node comes to its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdStartMode {
    /// It was a member before: its seat is on disk.
    Again,
    /// It makes the cluster, and claims it under this random number.
    Claim(u64),
    /// It was given this number, and told what is agreed.
    Join(u64, Box<ClusterState>),
}

/// Opens the store of `cluster` for its member `me`, whose seat is in `dir`. Returns at once, also while etcd
/// does not answer: what was agreed last is known from the disk then.
///
/// # Errors
/// `Unusable`, `OtherCluster` or `Unfit`; nothing is changed then.
pub fn open(
    config: &EtcdOptions,
    dir: &Path,
    (cluster, me): (&str, &NodeId),
    start: &EtcdStartMode,
    level: u32,
) -> Result<Store, DiskError> {
    let codec = RecordCodec { level };
    if !exists(dir) {
        let bad = |e: std::io::Error| DiskError::Unusable { path: dir.to_owned(), why: e.to_string() };
        std::fs::create_dir_all(dir).map_err(bad)?;
        let (number, claim, state) = match start {
            EtcdStartMode::Join(number, state) => (*number, 0, (**state).clone()),
            EtcdStartMode::Claim(claim) => (1, *claim, ClusterState::default()),
            EtcdStartMode::Again => (1, 0, ClusterState::default()),
        };
        let value = StateRecord { state, ..StateRecord::default() };
        local::write(dir, &LocalMembership::new(cluster, number, claim), &value, codec)?;
    }
    let (membership, value) = local::read(dir, cluster, codec)?;
    let (requests, requests_rx) = mpsc::unbounded_channel();
    let (state_tx, state) = watch::channel(Arc::new(value.state.clone()));
    let (health_tx, health) = watch::channel(StoreStatus { id: membership.number, ..StoreStatus::default() });
    let client = EtcdClient::new(config, cluster);
    let sync = Arc::new(EtcdSync::new(client, codec, me.clone(), (membership, value), (state_tx, health_tx)));
    let copying = tokio::spawn(persist::run(sync.clone(), dir.to_owned()));
    tokio::spawn(sync::run(sync, copying, requests_rx));
    Ok(Store { requests, state, health, elsewhere: true })
}

/// The cluster of that name that etcd holds already, if any; for whoever wants to make one.
///
/// # Errors
/// Why etcd can't be used.
pub async fn find_cluster(
    config: &EtcdOptions,
    cluster: &str,
    limit: Duration,
) -> Result<Option<String>, EtcdUnavailable> {
    let client = EtcdClient::new(config, cluster);
    let found = client.read(None, Instant::now() + limit).await?;
    Ok(matches!(found, TxnOutcome::Other(Some(_))).then(|| client.key.clone()))
}
