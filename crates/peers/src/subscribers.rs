//! The agent's side of subscriptions: sends routes on each change and as a periodic keep-alive.
//!
//! A slow subscriber skips to the newest snapshot. If the agent's main loop stalls, sending stops, so that no
//! subscriber mistakes stale routes for current ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use os::sync::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::dial::USER_TIMEOUT;
use crate::error::{PeersError, unreachable_at};
use crate::frame::{self, Frame, FrameKind};
use crate::identity::Principal;
use crate::identity::expiry::Expiry;

/// Subscribers that an agent may have at a time.
pub const SUBSCRIBERS_MAX: usize = 64;
/// The newest snapshot is sent at least this often, even if it is unchanged.
pub const KEEP_ALIVE: Duration = Duration::from_millis(250);
/// A snapshot that the agent has not republished for this long is no longer sent.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(1);
/// The capacity of the queue of lease requests. Further requests are dropped, and subscribers retry.
const LEASE_REQUESTS_MAX: usize = 256;
/// The capacity of each subscriber's queue of leases and questions. Further ones are dropped.
const OUTBOX_MAX: usize = 16;
/// The size limit of a message from a subscriber, other than an answer.
pub const MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscriber {
    /// The identity in the subscriber's certificate.
    pub who: Principal,
    /// When the certificate with which it connected expires.
    pub expiry: Option<Expiry>,
    /// The body of the subscriber's last `Drained` message. Reset by `clear_drained`.
    pub drained: Option<Bytes>,
    /// The body and arrival time of the subscriber's last `Presence` message.
    pub presence: Option<(Bytes, Instant)>,
}

/// The connected subscribers, by a number that is never reused.
pub type SubscriberMap = BTreeMap<u64, Subscriber>;

/// The subscribers of one agent.
#[derive(Clone, Debug)]
pub struct Subscribers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    newest: watch::Sender<Option<RoutesSnapshot>>,
    present: watch::Sender<SubscriberMap>,
    next: AtomicU64,
    lease_requests: mpsc::Sender<SubscriberLeaseRequest>,
    outboxes: Mutex<BTreeMap<u64, mpsc::Sender<Frame>>>,
    /// The open questions, by the numbers of the subscriber and the question.
    questions: Mutex<BTreeMap<(u64, u64), oneshot::Sender<Bytes>>>,
    departed: Mutex<SubscriberMap>,
    ended: Mutex<Vec<Subscriber>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriberLeaseRequest {
    /// The subscriber's key in [`SubscriberMap`].
    pub from: u64,
    pub body: Bytes,
}

#[derive(Clone, Debug)]
struct RoutesSnapshot {
    body: Bytes,
    at: Instant,
    /// When `publish` last woke the subscribers.
    notified_at: Instant,
}

impl Default for Subscribers {
    /// Discards all lease requests.
    fn default() -> Self {
        Self::open().0
    }
}

/// Unregisters a subscriber when its connection ends.
struct SubscriberGuard<'a> {
    of: &'a Subscribers,
    number: u64,
}

impl Drop for SubscriberGuard<'_> {
    fn drop(&mut self) {
        self.of.0.outboxes.lock().remove(&self.number);
        self.of.0.present.send_modify(|present| {
            let mut ended = self.of.0.ended.lock();
            if ended.len() < SUBSCRIBERS_MAX * 2 {
                ended.extend(present.get(&self.number).cloned());
            }
            let mut departed = self.of.0.departed.lock();
            departed.extend(present.remove_entry(&self.number));
            if departed.len() > SUBSCRIBERS_MAX {
                departed.pop_first();
            }
        });
    }
}

impl Subscribers {
    /// Creates an empty set of subscribers, and the receiver of their lease requests.
    #[must_use]
    pub fn open() -> (Self, mpsc::Receiver<SubscriberLeaseRequest>) {
        let (newest, present) = (watch::Sender::new(None), watch::Sender::new(SubscriberMap::new()));
        let (lease_requests, asked) = mpsc::channel(LEASE_REQUESTS_MAX);
        let (next, outboxes, questions, departed, ended) = Default::default();
        (
            Self(Arc::new(Inner {
                newest,
                present,
                next,
                lease_requests,
                outboxes,
                questions,
                departed,
                ended,
            })),
            asked,
        )
    }

    /// Replaces the snapshot. It is sent immediately if it is `urgent`, or if half of the keep-alive interval
    /// has passed, which saves a later wake-up.
    pub fn publish(&self, body: Bytes, urgent: bool) {
        self.0.newest.send_if_modified(|newest| {
            let at = Instant::now();
            let lately = newest
                .as_ref()
                .map(|old| old.notified_at)
                .filter(|notified_at| !urgent && at - *notified_at < KEEP_ALIVE / 2);
            *newest = Some(RoutesSnapshot { body, at, notified_at: lately.unwrap_or(at) });
            lately.is_none()
        });
    }

    #[must_use]
    pub fn present(&self) -> watch::Receiver<SubscriberMap> {
        self.0.present.subscribe()
    }

    /// Sends a lease to a subscriber, if it is still connected.
    pub fn give_lease(&self, to: u64, body: Bytes) {
        if let Some(outbox) = self.0.outboxes.lock().get(&to) {
            // If the queue is full, the subscriber will request another lease.
            let _ = outbox.try_send(Frame { kind: FrameKind::Lease, body });
        }
    }

    /// The most recent subscribers whose connection has ended, and who have not subscribed again.
    #[must_use]
    pub fn departed(&self) -> SubscriberMap {
        self.0.departed.lock().clone()
    }

    /// The subscribers whose connection has ended since the last call, with their last messages.
    #[must_use]
    pub fn take_ended(&self) -> Vec<Subscriber> {
        std::mem::take(&mut self.0.ended.lock())
    }

    /// Sends a question to a subscriber; `None` if it does not answer within `limit`.
    pub async fn ask(&self, to: u64, body: &[u8], limit: Duration) -> Option<Bytes> {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.0.questions.lock().retain(|_, sender| !sender.is_closed());
        self.0.questions.lock().insert((to, number), sender);
        self.0.outboxes.lock().get(&to)?.try_send(Frame::numbered(FrameKind::Question, number, body)).ok()?;
        timeout(limit, answer).await.ok()?.ok()
    }

    /// Forgets all `Drained` messages, because they refer to an earlier drain.
    pub fn clear_drained(&self) {
        self.0.present.send_modify(|present| {
            for subscriber in present.values_mut() {
                subscriber.drained = None;
            }
        });
    }

    /// Serves one subscriber until either side closes.
    pub(crate) async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite,
        who: Principal,
        expiry: Option<Expiry>,
    ) -> Result<(), PeersError> {
        let guard = self.enter(who, expiry)?;
        let (outbox, queued) = mpsc::channel(OUTBOX_MAX);
        self.0.outboxes.lock().insert(guard.number, outbox);
        let (mut from, mut to) = tokio::io::split(stream);
        tokio::select! {
            // A subscriber's last message is read before a write notices that it has gone.
            biased;
            ended = self.receive_messages(&mut from, guard.number) => ended,
            ended = self.send_updates(&mut to, queued) => ended,
        }
    }

    fn enter(&self, who: Principal, expiry: Option<Expiry>) -> Result<SubscriberGuard<'_>, PeersError> {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        let entered = self.0.present.send_if_modified(|present| {
            let room = present.len() < SUBSCRIBERS_MAX;
            if room {
                self.0.departed.lock().retain(|_, former| former.who != who);
                present.insert(number, Subscriber { who, expiry, drained: None, presence: None });
            }
            room
        });
        let full = PeersError::BadFrame("too many subscribers");
        if entered { Ok(SubscriberGuard { of: self, number }) } else { Err(full) }
    }

    async fn send_updates(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        mut queued: mpsc::Receiver<Frame>,
    ) -> Result<(), PeersError> {
        let mut newest = self.0.newest.subscribe();
        let mut due = Instant::now();
        loop {
            tokio::select! {
                changed = newest.changed() => {
                    if changed.is_err() { return Ok(()) }
                }
                () = sleep_until(due) => {}
                frame = queued.recv() => {
                    let Some(frame) = frame else { return Ok(()) };
                    write(to, frame).await?;
                    continue;
                }
            }
            due = Instant::now() + KEEP_ALIVE;
            let snapshot = newest.borrow_and_update().clone();
            if let Some(snapshot) = snapshot.filter(|p| p.at.elapsed() < SNAPSHOT_AGE_MAX) {
                write(to, Frame { kind: FrameKind::Routes, body: snapshot.body }).await?;
            }
        }
    }

    async fn receive_messages(
        &self,
        from: &mut (impl AsyncRead + Unpin),
        number: u64,
    ) -> Result<(), PeersError> {
        while let Some(frame) = frame::read(from).await? {
            if frame.kind == FrameKind::Answer {
                let (question, body) = frame.split_number()?;
                if let Some(asker) = self.0.questions.lock().remove(&(number, question)) {
                    let _ = asker.send(body);
                }
                continue;
            }
            let may =
                matches!(frame.kind, FrameKind::Drained | FrameKind::LeaseRequest | FrameKind::Presence);
            if !may || frame.body.len() > MESSAGE_BYTES_MAX {
                return Err(PeersError::BadFrame("unexpected or oversized message from a subscriber"));
            }
            if frame.kind == FrameKind::LeaseRequest {
                let _ =
                    self.0.lease_requests.try_send(SubscriberLeaseRequest { from: number, body: frame.body });
                continue;
            }
            self.0.present.send_modify(|present| {
                let Some(subscriber) = present.get_mut(&number) else { return };
                if frame.kind == FrameKind::Presence {
                    subscriber.presence = Some((frame.body, Instant::now()));
                } else {
                    subscriber.drained = Some(frame.body);
                }
            });
        }
        Ok(())
    }
}

async fn write(to: &mut (impl AsyncWrite + Unpin), frame: Frame) -> Result<(), PeersError> {
    let lost = |why: &str| unreachable_at("a subscriber", why);
    let written = timeout(USER_TIMEOUT, frame::write(to, &frame)).await;
    written.map_err(|_| lost("write timed out"))?.map_err(|e| lost(&e.to_string()))
}
