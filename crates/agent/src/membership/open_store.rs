//! Opens the configured state store: embedded or etcd.

use std::path::Path;

use cluster::ClusterState;
use host_config::HostConfig;
use peers::{FrameKind as MessageKind, Peers};
use store::embedded::{self, DiskError, OutgoingMessage, RaftInbox, RaftStartMode};
use store::{Store, etcd};

use crate::base::build;
use crate::base::paths::store_dir;
use crate::base::random::random_number;
use crate::monitor::stamp;

/// A store and its inbox for Raft messages. With etcd there is no inbox.
pub(crate) type StoreWithInbox = (Store, Option<RaftInbox>);

#[must_use]
pub fn access(configured: &host_config::store::StoreSection) -> etcd::EtcdOptions {
    let of = configured.clone();
    etcd::EtcdOptions {
        endpoints: of.endpoints,
        prefix: of.prefix,
        user: of.user.zip(of.password_file),
        ca: of.ca,
        identity: of.cert.zip(of.key),
    }
}

/// Whether this host has a store. Fails if that store is not of the configured kind.
pub(crate) fn was_member(config: &HostConfig) -> Result<bool, String> {
    let dir = store_dir(config);
    let (own, in_etcd) = (embedded::exists(&dir), etcd::exists(&dir));
    let (was, is) = match config.etcd() {
        Some(_) if own => ("in the embedded store", "etcd"),
        None if in_etcd => ("in etcd", "the embedded store"),
        Some(_) | None => return Ok(own || in_etcd),
    };
    Err(format!(
        "TAN0218: this member's cluster state is kept {was}, but [store] in its configuration selects \
         {is}. Nothing was started; restore the previous [store] settings"
    ))
}

/// Opens the embedded store or etcd. `joined_state` is the cluster state from the join response, if this host
/// has just joined.
pub(crate) fn open(
    config: &HostConfig,
    dir: &Path,
    start: &RaftStartMode,
    joined_state: Option<ClusterState>,
    peers: &Peers,
) -> Result<StoreWithInbox, DiskError> {
    let Some(configured) = config.etcd() else {
        let to = peers.clone();
        // This closure runs on the store's thread. Raft messages marked `idle` are sent with the next
        // heartbeat, which saves a wake-up.
        let send = move |m: OutgoingMessage| match m.idle {
            true => to.piggyback(&m.to, MessageKind::Raft, m.body),
            false => to.send(&m.to, MessageKind::Raft, m.body),
        };
        let start = stamp::check_store(config, start);
        let (store, inbox) = embedded::open(dir, &config.cluster, &start, send, build::level())?;
        return Ok((store, Some(inbox)));
    };
    let start = match start {
        RaftStartMode::Restart | RaftStartMode::Restored => etcd::EtcdStartMode::Restart,
        RaftStartMode::Bootstrap => etcd::EtcdStartMode::Claim(random_number()),
        RaftStartMode::Join(raft_id) => {
            etcd::EtcdStartMode::Join(*raft_id, Box::new(joined_state.unwrap_or_default()))
        }
    };
    let who = (config.cluster.as_str(), &config.name);
    etcd::open(&access(configured), dir, who, &start, build::level()).map(|store| (store, None))
}
