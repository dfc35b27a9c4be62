//! Opens the store that this host's configuration names: the agents' own, or an etcd.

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

/// A store, and where the words of other members' stores go in: none come where an etcd keeps the state.
pub(crate) type StoreWithInbox = (Store, Option<RaftInbox>);

/// How `store` reaches the etcd that is configured.
#[must_use]
pub(crate) fn access(configured: &host_config::store::StoreSection) -> etcd::EtcdOptions {
    let of = configured.clone();
    etcd::EtcdOptions {
        endpoints: of.endpoints,
        prefix: of.prefix,
        user: of.user.zip(of.password_file),
        ca: of.ca,
        identity: of.cert.zip(of.key),
    }
}

/// Whether this host was a member before.
///
/// # Errors
/// It was, with its store elsewhere than is configured; in words.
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

/// Opens it. `told` is what a member said who gave us our seat.
pub(crate) fn open(
    config: &HostConfig,
    dir: &Path,
    start: &RaftStartMode,
    told: Option<ClusterState>,
    peers: &Peers,
) -> Result<StoreWithInbox, DiskError> {
    let Some(configured) = config.etcd() else {
        let to = peers.clone();
        // From the store's own thread: nobody need wake up to pass on what may wait.
        let say = move |m: OutgoingMessage| match m.idle {
            true => to.piggyback(&m.to, MessageKind::Raft, m.body),
            false => to.send(&m.to, MessageKind::Raft, m.body),
        };
        let start = stamp::check_store(config, start);
        let (store, inbox) = embedded::open(dir, &config.cluster, &start, say, build::level())?;
        return Ok((store, Some(inbox)));
    };
    let start = match start {
        RaftStartMode::Again | RaftStartMode::Restored => etcd::EtcdStartMode::Again,
        RaftStartMode::Bootstrap => etcd::EtcdStartMode::Claim(random_number()),
        RaftStartMode::Join(raft_id) => {
            etcd::EtcdStartMode::Join(*raft_id, Box::new(told.unwrap_or_default()))
        }
    };
    let who = (config.cluster.as_str(), &config.name);
    etcd::open(&access(configured), dir, who, &start, build::level()).map(|store| (store, None))
}
