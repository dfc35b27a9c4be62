//! Transfers the staged files of a major upgrade or a restore in place. Like WAL, they go only to data members.

use std::collections::VecDeque;
use std::ops::Range;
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
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// How far a copy may fall behind its rate and still make up for it.
const BURST: Duration = Duration::from_millis(500);
/// The first and the largest number of chunks that are requested together from a file of unknown size.
const BATCH_CHUNKS: (u64, u64) = (4, 64);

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
    progress: impl Fn(Progress) + Sync,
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
    let total: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    let report = |done: u64| {
        let detail = format!("{} of {} MB copied", done >> 20, total >> 20);
        progress(watched::progress("restore", u8::try_from(done * 100 / total.max(1)).ok(), &detail));
    };
    let mut all = files.into_iter().flat_map(|(path, bytes)| chunks(path, 0..bytes));
    if transfer.fetch_chunks(&mut all, &report).await? != total {
        return Err(transfer.failure("its files have changed"));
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
    transfer.fetch(Path::new(CATALOGS)).await
}

struct Chunk {
    path: PathBuf,
    offset: u64,
    expected_bytes: u64,
}

/// The chunks of a part of a file. An empty file has one, which creates it.
fn chunks(path: PathBuf, part: Range<u64>) -> impl Iterator<Item = Chunk> {
    (part.start..part.end.max(1)).step_by(CHUNK_BYTES).map(move |offset| Chunk {
        path: path.clone(),
        offset,
        expected_bytes: (part.end - offset).min(CHUNK_BYTES as u64),
    })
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

    /// Copies a file of unknown size. Chunks beyond its end are empty.
    async fn fetch(&mut self, path: &Path) -> Result<()> {
        let mut offset = 0;
        let mut count = BATCH_CHUNKS.0;
        loop {
            let end = offset + count * CHUNK_BYTES as u64;
            offset += self.fetch_chunks(&mut chunks(path.to_owned(), offset..end), &drop).await?;
            if offset < end {
                return Ok(());
            }
            count = (count * 2).min(BATCH_CHUNKS.1);
        }
    }

    /// Returns the number of bytes received. The rate limits the requests, because the source drops a connection whose
    /// answers are not read.
    async fn fetch_chunks(
        &mut self,
        chunks: &mut (dyn Iterator<Item = Chunk> + Send),
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<u64> {
        let mut requested = VecDeque::new();
        let mut received = 0;
        let mut due = Instant::now();
        loop {
            if requested.is_empty() && due > Instant::now() {
                sleep_until(due).await;
            }
            due += due.elapsed().saturating_sub(BURST);
            while self.connection.has_room()
                && due <= Instant::now()
                && let Some(Chunk { path, offset, expected_bytes }) = chunks.next()
            {
                let request = ChunkRequest { cutover: self.workspace.id(), path, offset };
                self.connection.queue(serde_json::to_vec(&request).unwrap_or_default().into());
                requested.push_back(request);
                let micros = (expected_bytes * 1_000_000).checked_div(u64::from(self.rate_mb) << 20);
                due += Duration::from_micros(micros.unwrap_or(0));
            }
            let Some(ChunkRequest { path, offset, .. }) = requested.pop_front() else { return Ok(received) };
            let bytes = self.receive().await?;
            received += bytes.len() as u64;
            if offset == 0 || !bytes.is_empty() {
                let workspace = self.workspace.clone();
                off_loop(move || workspace.write_chunk(&path, offset, &bytes)).await?;
            }
            progress(received);
        }
    }

    async fn receive(&mut self) -> Result<Bytes> {
        let mut retries = 0;
        loop {
            match self.connection.next_answer(ANSWER_LIMIT).await {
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
