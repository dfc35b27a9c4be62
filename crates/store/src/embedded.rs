//! The embedded store: a Raft group among the agents.
//!
//! One thread owns the local Raft member and its file, and persists state before it sends messages that
//! depend on it. While the disk fails or is full, the member sends nothing.

mod member;
mod results;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::{ClusterState, NodeId};
use consensus::{RaftMachine, RaftTiming, Snapshot, Voters};
use tokio::sync::{mpsc, watch};

use crate::disk::{LogIdentity, RaftStorage};
use crate::handle::{Store, StoreStatus};
use crate::record::RecordCodec;

use results::RecentResults;

pub use crate::disk::DiskError;
pub use member::RaftInbox;

/// The interval between Raft ticks. Two ticks equal the agents' heartbeat interval, so a Raft heartbeat and
/// an agent heartbeat can be sent in one network write.
pub const TICK: Duration = Duration::from_millis(75);
/// The log is compacted into a snapshot when it has this many entries.
pub const COMPACT_ENTRIES: usize = 1000;
/// The log is also compacted at this size, because it is kept in memory, and each ballot contains the
/// members' timeline histories.
const COMPACT_BYTES: usize = 1 << 20;
/// The index of a group's first snapshot, which stands for no command.
const FIRST_INDEX: u64 = 1;

/// How a member enters the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftStartMode {
    /// Restart from the log on disk.
    Restart,
    /// Restart from a directory that was replaced, so its log may be an older copy.
    Restored,
    /// Create the group, as its only voter.
    Bootstrap,
    /// Join with this Raft id, as a learner until the member has caught up.
    Join(u64),
}

/// A message to another node's store.
#[derive(Debug)]
pub struct OutgoingMessage {
    pub to: NodeId,
    /// Opaque to the transport.
    pub body: Bytes,
    /// Whether the transport can delay this message and send it together with the next one to the same
    /// member.
    pub idle: bool,
}

/// Whether `dir` holds an initialized store. An unreadable store counts as existing.
#[must_use]
pub fn exists(dir: &Path) -> bool {
    RaftStorage::exists(dir)
        && RaftStorage::open(dir).and_then(|d| d.identity()).map_or(true, |i| i.is_some())
}

/// Makes a store in the empty `dir` that begins with `state`, and whose only voter is `raft_id`.
pub fn force_new_store(
    dir: &Path,
    cluster: &str,
    raft_id: u64,
    state: &ClusterState,
    level: u32,
) -> Result<(), DiskError> {
    let mut disk = RaftStorage::open(dir)?;
    let first = first_snapshot(raft_id, RecordCodec { level }.encode_snapshot(state));
    begin(&mut disk, cluster, raft_id, Some(first)).map(drop)
}

/// The highest commit index stored in `dir`. The store must not be open.
pub fn committed_up_to(dir: &Path) -> Result<u64, DiskError> {
    Ok(RaftStorage::open(dir)?.load()?.committed())
}

/// Opens the store of `cluster` in `dir`. `level` is the highest compatibility level that this build
/// supports. Incoming Raft messages go to the returned inbox, and outgoing ones to `send_message`, which must not
/// block.
pub fn open(
    dir: &Path,
    cluster: &str,
    start: &RaftStartMode,
    send_message: impl Fn(OutgoingMessage) + Send + 'static,
    level: u32,
) -> Result<(Store, RaftInbox), DiskError> {
    let codec = RecordCodec { level };
    let mut disk = RaftStorage::open(dir)?;
    let identity = match (disk.identity()?, start) {
        (Some(identity), _) => identity,
        (None, RaftStartMode::Join(raft_id)) => begin(&mut disk, cluster, *raft_id, None)?,
        (None, RaftStartMode::Bootstrap | RaftStartMode::Restart | RaftStartMode::Restored) => {
            begin(&mut disk, cluster, 1, Some(first_snapshot(1, Vec::new())))?
        }
    };
    disk.check(&identity, cluster)?;
    let log = disk.load()?;
    // Start from the snapshot. The entries after it are applied again.
    let state = Arc::new(codec.decode_snapshot(&log.snapshot.data)?);
    let results = RecentResults::of_snapshot(&log.snapshot);
    let machine = RaftMachine::new(identity.raft_id, log, RaftTiming::default());
    let mut machine = machine.map_err(|e| DiskError::Unusable { path: dir.to_owned(), why: e.0 })?;
    if *start == RaftStartMode::Restored {
        machine.abstain();
    }
    let (requests, requests_rx) = mpsc::unbounded_channel();
    let (state_tx, state_rx) = watch::channel(state);
    let (health_tx, health) = watch::channel(StoreStatus { id: identity.raft_id, ..StoreStatus::default() });
    let inbox = member::spawn(member::RaftNodeParts {
        identity,
        codec,
        machine,
        disk,
        results,
        requests: requests_rx,
        state: state_tx,
        health: health_tx,
        send_message: Box::new(send_message),
    });
    Ok((Store { requests, state: state_rx, health, external: false }, inbox))
}

fn begin(
    disk: &mut RaftStorage,
    cluster: &str,
    raft_id: u64,
    first: Option<Snapshot>,
) -> Result<LogIdentity, DiskError> {
    let identity = LogIdentity { cluster: cluster.to_string(), raft_id };
    disk.begin(&identity, first.as_ref())?;
    Ok(identity)
}

/// A group starts with a snapshot that names its first voter, so that a joining member learns of that voter
/// before it applies any membership change.
fn first_snapshot(voter: u64, data: Vec<u8>) -> Snapshot {
    Snapshot {
        data,
        index: FIRST_INDEX,
        term: 1,
        voters: Voters { voters: vec![voter], learners: Vec::new() },
    }
}
