//! Transfers WAL between agents on request, in bounded chunks.
//!
//! WAL reveals the database's contents, so only a data member, identified by its certificate, may request it.
//! The receiver validates every record before it uses any.

pub(crate) mod staged;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::command::Kind;
use cluster::{ClusterState, Lineage, Lsn, MemberId, NodeId, Timeline};
use host_config::HostConfig;
use peers::{BulkConnection, Peers, PeersError};
use postgres::{Error, LocalServer};
use serde::{Deserialize, Serialize};
use wal::fetch::{CHUNK_BYTES_MAX, StagedWal, WalChunk, WalSource};
use wal::history;

use crate::base::paths::{pgdata, wal_dir};
use crate::wal_witness::receiver::WalWitness;

/// Separates a response's JSON from the WAL bytes that follow. Compact JSON never contains a newline.
const JSON_END: u8 = b'\n';
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum WalRequest {
    /// All history files, which exceed a message after about 300 timelines. Earlier releases know only this request.
    Histories,
    /// The history files of this timeline and all later ones.
    HistoriesFrom(Timeline),
    /// Requests WAL from the history of `timeline`, starting at the given LSN.
    Bytes { timeline: Timeline, at: Lsn, bytes_max: u32 },
    /// Asks a WAL witness to search its WAL from this position onward for damage. Its report shows the result.
    Verify(Lsn),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum WalResponse {
    Histories(Vec<(Timeline, Vec<u8>)>),
    /// The WAL follows the JSON as raw bytes, which avoids the cost of serializing it.
    Bytes {
        timeline: Timeline,
        at: Lsn,
    },
    Verified,
    No(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalRange {
    pub holder: MemberId,
    /// The timeline at the end of the range on `holder`, the member that has the WAL.
    pub timeline: Timeline,
    /// The end of the local WAL.
    pub from: Lsn,
    /// The end of the WAL on the member that supplies it.
    pub to: Lsn,
}

/// Answers a member's request for WAL.
pub async fn answer(
    config: Arc<HostConfig>,
    witness: Option<&WalWitness>,
    state: &ClusterState,
    from: &NodeId,
    body: &[u8],
) -> Bytes {
    let may = state.members.get(from).is_some_and(|m| m.is_data_member());
    let request = serde_json::from_slice::<WalRequest>(body);
    let no = |why: String| (WalResponse::No(why), Vec::new());
    let (answer, bytes) = match request {
        _ if !may => no(format!("{from} is not a database member of this cluster")),
        Err(why) => no(why.to_string()),
        Ok(WalRequest::Verify(from)) if let Some(witness) = witness => match witness.verify(from).await {
            Ok(()) => (WalResponse::Verified, Vec::new()),
            Err(why) => no(why.to_string()),
        },
        Ok(request) => {
            let read = postgres::blocking::off_loop(move || look_up(&wal_source(&config)?, request));
            read.await.unwrap_or_else(|why| no(why.to_string()))
        }
    };
    let mut body = serde_json::to_vec(&answer).unwrap_or_default();
    body.push(JSON_END);
    body.extend(bytes);
    body.into()
}

fn look_up(wal_source: &WalSource, request: WalRequest) -> postgres::Result<(WalResponse, Vec<u8>)> {
    match request {
        WalRequest::Histories => look_up(wal_source, WalRequest::HistoriesFrom(Timeline(0))),
        WalRequest::HistoriesFrom(first) => {
            Ok((WalResponse::Histories(wal_source.histories(first)?), Vec::new()))
        }
        WalRequest::Bytes { timeline, at, bytes_max } => {
            let WalChunk { timeline, at, bytes } = wal_source.read(timeline, at, bytes_max)?;
            Ok((WalResponse::Bytes { timeline, at }, bytes))
        }
        WalRequest::Verify(_) => Ok((WalResponse::No("this member is not a WAL witness".into()), Vec::new())),
    }
}

/// Fetches `range` from the agent at `address` into the local standby's `pg_wal`. `ours` is the timeline of
/// the last local record. The WAL receiver must be stopped. `permission` is awaited between the transfer and the
/// installation. If it or the transfer fails, nothing is changed.
pub async fn fetch(
    peers: &Peers,
    address: &str,
    range: &WalRange,
    ours: Timeline,
    local: &LocalServer,
    progress: impl Fn(Lsn),
    permission: impl Future<Output = postgres::Result<()>>,
) -> postgres::Result<()> {
    let site = local.site();
    let mut staged = StagedWal::begin(&site.dir.pgdata(), ours, range.from, site.run_as)?;
    let mut lineage = Lineage { ancestors: Vec::new(), timeline: range.timeline };
    let holder = &range.holder.node;
    let mut connection = BulkConnection::new(peers.identity(), holder, address);
    queue(&mut connection, WalRequest::HistoriesFrom(ours));
    let mut response = receive(&mut connection, holder).await;
    if matches!(response, Err(Error::BadAnswer(_))) {
        queue(&mut connection, WalRequest::Histories);
        response = receive(&mut connection, holder).await;
    }
    let (WalResponse::Histories(histories), _) = response? else { return Err(unexpected_response()) };
    for (timeline, text) in histories.into_iter().filter(|(t, _)| *t <= range.timeline) {
        if timeline == range.timeline {
            lineage = history::parse(timeline, &text)?;
        }
        if timeline > ours {
            staged.put_history(timeline, text)?;
        }
    }
    let first = staged.first();
    let mut at = first;
    // The size of a segment is a multiple of that of a chunk, so the next requests are known in advance.
    let mut requested = at;
    while at < range.to {
        while requested < range.to && connection.has_room() {
            let bytes_max =
                u32::try_from(range.to.bytes_past(requested)).unwrap_or(u32::MAX).min(CHUNK_BYTES_MAX);
            queue(&mut connection, WalRequest::Bytes { timeline: range.timeline, at: requested, bytes_max });
            requested.0 += u64::from(bytes_max);
        }
        match receive(&mut connection, holder).await? {
            (WalResponse::Bytes { timeline, at: start }, bytes) if start == at => {
                at = staged.put(&WalChunk { timeline, at, bytes: bytes.to_vec() })?;
                progress(at);
            }
            _ => return Err(unexpected_response()),
        }
    }
    permission.await?;
    let installed = local.lifecycle.put_in_place(staged, lineage, range.to).await;
    if installed.is_err() {
        // Until the holder reports damage, the election keeps relying on its WAL.
        queue(&mut connection, WalRequest::Verify(first));
        let _ = receive(&mut connection, holder).await;
    }
    installed
}

fn queue(connection: &mut BulkConnection, request: WalRequest) {
    connection.queue(serde_json::to_vec(&request).unwrap_or_default().into());
}

async fn receive(connection: &mut BulkConnection, who: &NodeId) -> postgres::Result<(WalResponse, Bytes)> {
    let answer = match connection.next_answer(ANSWER_LIMIT).await {
        // The holder drops the connection if a slow disk keeps this member from reading.
        Err(PeersError::Unreachable { .. } | PeersError::BadFrame(_)) => {
            connection.next_answer(ANSWER_LIMIT).await
        }
        other => other,
    };
    let answer = answer.map_err(|e| Error::Unreachable(e.to_string()))?;
    let end = answer.iter().position(|b| *b == JSON_END).unwrap_or(answer.len());
    match serde_json::from_slice(&answer[..end]) {
        Ok(WalResponse::No(why)) => {
            Err(Error::BadAnswer(format!("{who} cannot provide the requested WAL: {why}")))
        }
        Ok(said) => Ok((said, answer.slice((end + 1).min(answer.len())..))),
        Err(why) => Err(Error::BadAnswer(why.to_string())),
    }
}

fn unexpected_response() -> Error {
    Error::BadAnswer("unexpected response to a WAL request".to_string())
}

fn wal_source(config: &HostConfig) -> postgres::Result<WalSource> {
    if config.kind == Kind::Data {
        Ok(WalSource::of_server(&pgdata(config))?)
    } else {
        Ok(WalSource::of_witness(&wal_dir(config))?)
    }
}
