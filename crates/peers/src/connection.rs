//! What one peer is told, over one connection that is made again as often as needed.
//!
//! Messages that wait go out together, and those that nobody waits for, as the store's heartbeats,
//! wait for one that must go anyway.

use std::sync::Arc;
use std::time::Duration;

use cluster::NodeId;
use os::sync::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::dial::{CONNECT_LIMIT, USER_TIMEOUT, connect};
use crate::error::PeersError;
use crate::frame::{self, Frame};
use crate::identity::Identity;
use crate::throttled_log;

/// Messages that may wait for one peer; more are dropped (Raft sends again).
pub const QUEUE_MAX: usize = 512;
/// First and longest wait between two tries to connect.
pub const RECONNECT: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(150));
/// Messages that wait are written together, up to about so much (one TLS record).
const WRITE_BYTES: usize = 16 << 10;
/// What may go along with something else does so while the last word to that node is younger than
/// this. The store's heartbeats are made as often, so up to 300 ms pass between two on the wire, and
/// another leader of its group is looked for after 450 ms without one.
const PIGGYBACK_WINDOW: Duration = Duration::from_millis(150);
/// So many may wait for that.
const PIGGYBACK_MAX: usize = 8;

/// One peer's connection, kept for as long as this lives.
pub(crate) struct PeerConnection {
    pub address: String,
    queue: mpsc::Sender<Frame>,
    piggyback: Arc<Mutex<PiggybackQueue>>,
    task: JoinHandle<()>,
}

/// What leaves with the next word to the same node, without waking anybody before.
struct PiggybackQueue {
    frames: Vec<Frame>,
    spoke: Instant,
}

impl PiggybackQueue {
    /// We speak now: everything that waited goes with it.
    fn take_frames(this: &Mutex<Self>) -> Vec<Frame> {
        let mut piggyback = this.lock();
        piggyback.spoke = Instant::now();
        std::mem::take(&mut piggyback.frames)
    }
}

impl PeerConnection {
    pub fn open(identity: &Identity, node: &NodeId, address: &str) -> Self {
        let (queue, rx) = mpsc::channel(QUEUE_MAX);
        let piggyback = Arc::new(Mutex::new(PiggybackQueue { frames: Vec::new(), spoke: Instant::now() }));
        let (identity, node, at) = (identity.clone(), node.clone(), address.to_string());
        let task = tokio::spawn(keep_connected(identity, node, at, (rx, piggyback.clone())));
        Self { address: address.to_string(), queue, piggyback, task }
    }

    /// Sends, or drops the message when too many wait.
    pub fn send(&self, frame: Frame) {
        let _ = self.queue.try_send(frame);
    }

    /// Sends with the next message, or at once where there has been none lately: each write costs
    /// both sides a wake-up.
    pub fn piggyback(&self, frame: Frame) {
        let mut piggyback = self.piggyback.lock();
        if piggyback.spoke.elapsed() < PIGGYBACK_WINDOW && piggyback.frames.len() < PIGGYBACK_MAX {
            piggyback.frames.push(frame);
        } else {
            drop(piggyback);
            self.send(frame);
        }
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What waits for one peer.
type SendQueues = (mpsc::Receiver<Frame>, Arc<Mutex<PiggybackQueue>>);

/// Says everything that waits to one peer, connecting again as often as needed.
async fn keep_connected(identity: Identity, node: NodeId, address: String, mut queues: SendQueues) {
    let mut pause = RECONNECT.0;
    loop {
        let connected = timeout(CONNECT_LIMIT, connect(&identity, &address)).await;
        match connected {
            Ok(Ok((mut stream, who))) if who == node => {
                pause = RECONNECT.0;
                // What was queued while we were cut off is old news.
                while queues.0.try_recv().is_ok() {}
                send_frames(&mut stream, &mut queues).await;
            }
            Ok(Ok((_, who))) => {
                tracing::warn!(%address, expected = %node, found = %who, "a different member responded at this address")
            }
            Ok(Err(why @ (PeersError::Expired { .. } | PeersError::OtherAuthority { .. }))) => {
                throttled_log::warn_untrusted(node.as_str(), &why);
            }
            Ok(Err(why)) => tracing::debug!(%node, %why, "could not connect"),
            Err(_) => tracing::debug!(%node, %address, "connection attempt timed out"),
        }
        if queues.0.is_closed() {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RECONNECT.1);
    }
}

async fn send_frames(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    (queue, piggyback): &mut SendQueues,
) {
    let mut out = Vec::new();
    while let Some(first) = queue.recv().await {
        if PiggybackQueue::take_frames(piggyback).iter().any(|frame| frame::append(&mut out, frame).is_err())
        {
            return;
        }
        // What waits goes with it: each write costs a TLS record and a system call.
        let mut next = Some(first);
        while let Some(frame) = next {
            if frame::append(&mut out, &frame).is_err() {
                return;
            }
            next = if out.len() < WRITE_BYTES { queue.try_recv().ok() } else { None };
        }
        let sent = timeout(USER_TIMEOUT, write_bytes(stream, &out)).await;
        if !matches!(sent, Ok(Ok(()))) {
            return;
        }
        out.clear();
        out.shrink_to(WRITE_BYTES);
    }
}

async fn write_bytes(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::FrameKind;
    use bytes::Bytes;

    fn connection(spoke: Instant) -> (PeerConnection, mpsc::Receiver<Frame>) {
        let (queue, rx) = mpsc::channel(QUEUE_MAX);
        let piggyback = Arc::new(Mutex::new(PiggybackQueue { frames: Vec::new(), spoke }));
        (PeerConnection { address: String::new(), queue, piggyback, task: tokio::spawn(async {}) }, rx)
    }

    fn beat() -> Frame {
        Frame { kind: FrameKind::Raft, body: Bytes::from_static(b"beat") }
    }

    #[tokio::test]
    async fn what_may_go_along_waits_for_the_next_word_where_there_is_one() {
        // Longer than a slow machine may take for these lines.
        let (busy, mut rx) = connection(Instant::now() + Duration::from_secs(3600));
        busy.piggyback(beat());
        assert!(rx.try_recv().is_err(), "nobody is woken for it");
        assert_eq!(PiggybackQueue::take_frames(&busy.piggyback), [beat()]);
        (0..=PIGGYBACK_MAX).for_each(|_| busy.piggyback(beat()));
        assert_eq!(rx.try_recv().ok(), Some(beat()), "a crowd waits for nobody");

        let (silent, mut rx) = connection(Instant::now());
        silent.piggyback.lock().spoke -= PIGGYBACK_WINDOW;
        silent.piggyback(beat());
        assert_eq!(rx.try_recv().ok(), Some(beat()), "with nobody to go along with");
    }
}
