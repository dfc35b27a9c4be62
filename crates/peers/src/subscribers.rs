//! Who watches this agent: told everything at once, and again before long.
//!
//! Each has a connection of its own and a queue of one: whoever is slow gets the
//! newest snapshot when it is ready for one, and misses those between. An agent
//! whose loop stands still falls silent here too, so that nobody takes an old
//! snapshot for a fresh one.
//!
//! Never knows what a snapshot says.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use os::sync::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::dial::USER_TIMEOUT;
use crate::error::{PeersError, unreachable_at};
use crate::frame::{self, Frame, FrameKind};
use crate::identity::Principal;

/// Subscribers that an agent may have at a time.
pub const SUBSCRIBERS_MAX: usize = 64;
/// A subscriber is told the newest snapshot at least this often, changed or not.
pub const KEEP_ALIVE: Duration = Duration::from_millis(250);
/// A snapshot that nobody has confirmed for so long is not told again.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(1);
/// Questions for leases that may wait for this agent to look at them; more are lost, and asked again.
const LEASE_REQUESTS_MAX: usize = 256;
/// Answers to them that may wait for one subscriber; more are lost.
const LEASES_MAX: usize = 16;
/// Longest word of a subscriber.
pub const MESSAGE_BYTES_MAX: usize = 4096;

/// One subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscriber {
    /// Who it is, by certificate.
    pub who: Principal,
    /// The body of its last `Drained` since `clear_drained`.
    pub drained: Option<Bytes>,
    /// The body of its last `Presence`, and when it came.
    pub presence: Option<(Bytes, Instant)>,
}

/// Those who are connected now, by a number that none gets twice.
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
    answers: Mutex<BTreeMap<u64, mpsc::Sender<Bytes>>>,
}

/// A subscriber's question for a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriberLeaseRequest {
    /// Whose, by number.
    pub from: u64,
    /// What it says.
    pub body: Bytes,
}

#[derive(Clone, Debug)]
struct RoutesSnapshot {
    body: Bytes,
    at: Instant,
    /// When subscribers were last woken for one.
    told: Instant,
}

impl Default for Subscribers {
    /// Those whose questions nobody answers.
    fn default() -> Self {
        Self::open().0
    }
}

/// A subscriber's place, free again when its connection ends.
struct SubscriberGuard<'a> {
    of: &'a Subscribers,
    number: u64,
}

impl Drop for SubscriberGuard<'_> {
    fn drop(&mut self) {
        self.of.0.answers.lock().remove(&self.number);
        self.of.0.present.send_modify(|present| {
            present.remove(&self.number);
        });
    }
}

impl Subscribers {
    /// Nobody yet, and where their questions for leases will be.
    #[must_use]
    pub fn open() -> (Self, mpsc::Receiver<SubscriberLeaseRequest>) {
        let (newest, present) = (watch::Sender::new(None), watch::Sender::new(SubscriberMap::new()));
        let (lease_requests, asked) = mpsc::channel(LEASE_REQUESTS_MAX);
        let (next, answers) = (AtomicU64::new(0), Mutex::default());
        (Self(Arc::new(Inner { newest, present, next, lease_requests, answers })), asked)
    }

    /// The newest snapshot: told at once if it is urgent, else with the next keep-alive. One that is half due
    /// goes now, as the agent is awake anyhow.
    pub fn publish(&self, body: Bytes, urgent: bool) {
        self.0.newest.send_if_modified(|newest| {
            let at = Instant::now();
            let lately =
                newest.as_ref().map(|old| old.told).filter(|told| !urgent && at - *told < KEEP_ALIVE / 2);
            *newest = Some(RoutesSnapshot { body, at, told: lately.unwrap_or(at) });
            lately.is_none()
        });
    }

    /// Who is connected, and what they said.
    #[must_use]
    pub fn present(&self) -> watch::Receiver<SubscriberMap> {
        self.0.present.subscribe()
    }

    /// Gives one of them a lease, if it is still there.
    pub fn give_lease(&self, to: u64, body: Bytes) {
        if let Some(answers) = self.0.answers.lock().get(&to) {
            // One that takes nothing asks again.
            let _ = answers.try_send(body);
        }
    }

    /// What they said until now was about something else.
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
    ) -> Result<(), PeersError> {
        let guard = self.enter(who)?;
        let (answer, answers) = mpsc::channel(LEASES_MAX);
        self.0.answers.lock().insert(guard.number, answer);
        let (mut from, mut to) = tokio::io::split(stream);
        tokio::select! {
            ended = self.send_updates(&mut to, answers) => ended,
            ended = self.receive_messages(&mut from, guard.number) => ended,
        }
    }

    fn enter(&self, who: Principal) -> Result<SubscriberGuard<'_>, PeersError> {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        let entered = self.0.present.send_if_modified(|present| {
            let room = present.len() < SUBSCRIBERS_MAX;
            if room {
                present.insert(number, Subscriber { who, drained: None, presence: None });
            }
            room
        });
        let full = PeersError::BadFrame("too many subscribers");
        if entered { Ok(SubscriberGuard { of: self, number }) } else { Err(full) }
    }

    async fn send_updates(
        &self,
        to: &mut (impl AsyncWrite + Unpin),
        mut leases: mpsc::Receiver<Bytes>,
    ) -> Result<(), PeersError> {
        let mut newest = self.0.newest.subscribe();
        let mut due = Instant::now();
        loop {
            tokio::select! {
                changed = newest.changed() => {
                    if changed.is_err() { return Ok(()) }
                }
                () = sleep_until(due) => {}
                lease = leases.recv() => {
                    let Some(body) = lease else { return Ok(()) };
                    write(to, Frame { kind: FrameKind::Lease, body }).await?;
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
            let may = matches!(frame.kind, FrameKind::Drained | FrameKind::LeaseAsk | FrameKind::Presence);
            if !may || frame.body.len() > MESSAGE_BYTES_MAX {
                return Err(PeersError::BadFrame("unexpected or oversized message from a subscriber"));
            }
            if frame.kind == FrameKind::LeaseAsk {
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
