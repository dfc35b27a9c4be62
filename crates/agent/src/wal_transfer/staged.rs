//! Transfers the staged files of a major upgrade or a restore in place. Like WAL, they go only to data members.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use cluster::report::Progress;
use cluster::{ClusterState, MemberId, NodeId};
use peers::{BulkConnection, Peers};
use postgres::blocking::off_loop;
use postgres::command::watched;
use postgres::cutover::{CATALOGS, CHUNK_BYTES, MANIFEST, Workspace};
use postgres::{Error, LocalServer, Result};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

/// The last byte of a response that holds data. Any other response is an error message.
const DATA: u8 = 0;
/// A copy that may have taken hours outlasts a restart of the source's agent.
const COPY_RETRIES_MAX: u32 = 60;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
pub struct ChunkRequest {
    cutover: u64,
    path: PathBuf,
    offset: u64,
}

impl ChunkRequest {
    pub async fn answer(self, local: &LocalServer, state: &ClusterState, from: &NodeId) -> Bytes {
        if !state.members.get(from).is_some_and(|m| m.is_data_member()) {
            return format!("{from} is not a database member of this cluster").into();
        }
        let (dir, owner) = (local.site().dir.clone(), local.site().run_as);
        let read = off_loop(move || {
            let mut bytes = Workspace::new(&dir, owner, self.cutover).read_chunk(&self.path, self.offset)?;
            bytes.push(DATA);
            Ok(bytes)
        });
        read.await.map_or_else(|why| why.to_string().into(), Bytes::from)
    }
}

/// Copies the directory that the source of a restore has staged.
pub async fn copy(
    peers: &Peers,
    local: &LocalServer,
    state: &ClusterState,

    progress: impl Fn(Progress),
) -> Result<()> {
    let staged = state.cutover.as_deref().and_then(|cutover| Some((cutover, cutover.base.clone()?)));
    let (cutover, base) = staged.ok_or_else(|| Error::Canceled("no data directory is staged".into()))?;
    let workspace = Workspace::new(&local.site().dir, local.site().run_as, cutover.id);
    if workspace.completed().is_some() {
        return Ok(());
    }
    let mut transfer = Transfer::new(peers, state, &cutover.plan.source, &workspace)?;
    (transfer.rate_mb, transfer.retries_max) = (state.settings.clone_rate_mb, COPY_RETRIES_MAX);
    let same = workspace.clone();
    off_loop(move || same.create()).await?;
    transfer.fetch(Path::new(MANIFEST)).await?;
    let same = workspace.clone();
    let files = off_loop(move || same.begin_copy()).await?;
    let (total, mut done) = (files.iter().map(|(_, bytes)| bytes).sum::<u64>(), 0);
    for (path, bytes) in files {
        if transfer.fetch(&path).await? != bytes {
            return Err(transfer.failure(format!("{} has changed", path.display())));
        }
        done += bytes;
        let detail = format!("{} of {} MB copied", done >> 20, total >> 20);
        progress(watched::progress("restore", u8::try_from(done * 100 / total.max(1)).ok(), &detail));
    }
    off_loop(move || workspace.finish_copy(&base)).await
}

/// Fetches the manifest and the catalogs of an upgrade at full speed, because clients may be waiting.
pub async fn fetch_catalogs(
    peers: &Peers,
    state: &ClusterState,
    from: &MemberId,
    workspace: &Workspace,
) -> Result<()> {
    let mut transfer = Transfer::new(peers, state, from, workspace)?;
    transfer.fetch(Path::new(MANIFEST)).await?;
    transfer.fetch(Path::new(CATALOGS)).await.map(drop)
}

struct Transfer {
    connection: BulkConnection,
    from: NodeId,
    workspace: Workspace,
    /// MB/s; 0 means unlimited.
    rate_mb: u32,
    retries_max: u32,
}

impl Transfer {
    fn new(peers: &Peers, state: &ClusterState, from: &MemberId, workspace: &Workspace) -> Result<Self> {
        let member = state.member(from).ok_or_else(|| Error::Canceled(format!("{from} is not a member")))?;
        let connection = BulkConnection::new(peers.identity(), &from.node, &member.addresses.peers);
        Ok(Self {
            connection,
            from: from.node.clone(),
            workspace: workspace.clone(),
            rate_mb: 0,
            retries_max: 1,
        })
    }

    /// Copies one file of the workspace, and returns its size.
    async fn fetch(&mut self, path: &Path) -> Result<u64> {
        let (cutover, mut offset) = (self.workspace.id(), 0);
        let request = |offset| ChunkRequest { cutover, path: path.to_owned(), offset };
        let (mut began, mut chunk) = (Instant::now(), self.ask(&request(0)).await?);
        loop {
            let (workspace, path, bytes) = (self.workspace.clone(), path.to_owned(), chunk.len() as u64);
            let written = off_loop(move || workspace.write_chunk(&path, offset, &chunk));
            offset += bytes;
            // The timer is too coarse for small files, whose round trips limit the rate anyway.
            if let Some(ms @ 1..) = (bytes * 1000).checked_div(u64::from(self.rate_mb) << 20) {
                sleep_until(began + Duration::from_millis(ms)).await;
            }
            if bytes < CHUNK_BYTES as u64 {
                return written.await.map(|()| offset);
            }
            began = Instant::now();
            let next = request(offset);
            let (written, asked) = tokio::join!(written, self.ask(&next));
            chunk = written.and(asked)?;
        }
    }

    async fn ask(&mut self, request: &ChunkRequest) -> Result<Bytes> {
        let (body, mut retries) = (Bytes::from(serde_json::to_vec(request).unwrap_or_default()), 0);
        loop {
            match self.connection.ask(body.clone()).await {
                Ok(answer) if answer.last() == Some(&DATA) => return Ok(answer.slice(..answer.len() - 1)),
                Ok(answer) => return Err(self.failure(String::from_utf8_lossy(&answer))),
                Err(why) if retries == self.retries_max => return Err(self.failure(why)),
                Err(_) => retries += 1,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn failure(&self, why: impl std::fmt::Display) -> Error {
        let why = format!("could not fetch the new data directory from {}: {why}", self.from);
        Error::Cutover { code: "TAN1106", why }
    }
}
