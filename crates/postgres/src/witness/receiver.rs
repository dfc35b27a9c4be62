//! Receives WAL from the primary, flushes it and only then acknowledges it, as a walreceiver does.
//!
//! Each connection checks the system identifier, fetches the history files, and streams one timeline after
//! another. The receiver has its own thread, so that an fsync blocks nothing else. Elections rely on `stop`:
//! once it has returned the store, this witness acknowledges no further commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cluster::lineage::INITDB_TIMELINE;
use cluster::{Lineage, Lsn, MemberId, Term, Timeline};
use os::sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;
use wal::WalPosition;
use wal::page::WalFormat;
use wal::segment::holders;
use wal::witness::WitnessStore;

use crate::config::parameters::walsender_options;
use crate::error::{Error, Result};
use crate::secrets::Keyring;
use crate::witness::replication::{DuplexStream, ReplicationConnection, StreamMessage};
use cluster::postgres_version::VersionFeatures;

/// The timeout for connecting, logging in and the initial commands.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// Matches `wal_retrieve_retry_interval` on a standby.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Status updates are sent at least this often. On an idle stream they request a reply.
pub const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// The connection is dropped if the primary sends nothing for this long.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(5);
/// How long `stop` waits for a running fsync.
pub const STOP_LIMIT: Duration = Duration::from_secs(5);
/// WAL is flushed after this many bytes, even if more is waiting.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// The primary that a WAL witness streams from.
#[derive(Clone, Debug)]
pub struct WitnessUpstream {
    pub term: Term,
    /// This member's ID, from which `application_name` and the slot name are derived.
    pub me: MemberId,
    pub secrets: Keyring,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceiverStatus {
    pub sysid: u64,
    pub major: u32,
    /// The primary has sent WAL or a keepalive on the current stream.
    pub streams: bool,
    /// The history of the timeline being received.
    pub lineage: Lineage,
    pub flushed: Lsn,
    /// When the last message from the primary arrived.
    pub heard: Option<Instant>,
    /// The start of the stored WAL.
    pub begin: Lsn,
    /// The size of the stored WAL.
    pub bytes: u64,
    /// The error that prevents streaming.
    pub trouble: Option<String>,
}

#[derive(Debug, Default)]
struct SharedReceiverState {
    state: Mutex<ReceiverStatus>,
    /// WAL before this LSN is no longer needed and can be removed.
    keep: AtomicU64,
}

impl SharedReceiverState {
    fn update(&self, change: impl FnOnce(&mut ReceiverStatus)) {
        change(&mut self.state.lock());
    }
}

/// The handle on a running receiver thread.
#[derive(Debug)]
pub struct WalReceiver {
    term: Term,
    shared: Arc<SharedReceiverState>,
    stop: Option<oneshot::Sender<()>>,
    back: oneshot::Receiver<WitnessStore>,
    thread: std::thread::JoinHandle<()>,
}

impl WalReceiver {
    /// Starts a thread that streams WAL into the store. `end` is the end of the WAL already stored. Until
    /// stopped, the thread calls `connect` whenever it needs a connection.
    pub fn start<S: DuplexStream, F: Future<Output = Result<S>>>(
        mut store: WitnessStore,
        end: Option<WalPosition>,
        upstream: WitnessUpstream,
        connect: impl Fn() -> F + Send + 'static,
    ) -> Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (give, back) = oneshot::channel();
        let (term, shared) = (upstream.term, Arc::new(SharedReceiverState::default()));
        shared.update(|s| {
            (s.sysid, s.major) = (store.origin().sysid, store.origin().major);
            (s.lineage, s.flushed) = end.map(|e| (e.lineage, e.end)).unwrap_or_default();
        });
        let theirs = shared.clone();
        let work = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Ok(runtime) = runtime {
                let mut task = ReceiverTask { store: &mut store, upstream, shared: &theirs };
                runtime.block_on(async {
                    tokio::select! {
                        _ = stopped => {}
                        () = task.run(async || connect().await) => {}
                    }
                });
            }
            let _ = give.send(store);
        };
        let spawned = std::thread::Builder::new().name("wal-receiver".to_string()).spawn(work);
        let thread = spawned.map_err(Error::file("start", "a thread"))?;
        Ok(Self { term, shared, stop: Some(stop), back, thread })
    }

    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Whether the thread has exited. An exit without a call to `stop` is a bug, and must not be mistaken for
    /// an idle stream.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.thread.is_finished()
    }

    #[must_use]
    pub fn state(&self) -> ReceiverStatus {
        let state = self.shared.state.lock().clone();
        if self.is_dead() {
            let trouble = Some("the WAL receiver thread has exited".to_string());
            return ReceiverStatus { streams: false, trouble, ..state };
        }
        state
    }

    /// Allows the receiver to remove WAL before the given LSN.
    pub fn may_drop(&self, keep: Lsn) {
        self.shared.keep.store(keep.0, Ordering::Relaxed);
    }

    /// Stops the thread, so that nothing more is acknowledged, and returns the store. Returns `None` if the
    /// thread had died; the files on disk are still valid. Fails if an fsync outlasts `STOP_LIMIT`, and may
    /// be retried.
    pub async fn stop(&mut self) -> Result<Option<WitnessStore>> {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        match timeout(STOP_LIMIT, &mut self.back).await {
            Ok(back) => Ok(back.ok()),
            Err(_) => Err(Error::WalReceiverStillRunning { pid: std::process::id(), limit: STOP_LIMIT }),
        }
    }
}

/// The primary has no more WAL on the requested timeline.
struct EndOfTimeline(String);

struct ReceiverTask<'a> {
    store: &'a mut WitnessStore,
    upstream: WitnessUpstream,
    shared: &'a SharedReceiverState,
}

impl ReceiverTask<'_> {
    async fn run<S: DuplexStream>(&mut self, connect: impl AsyncFn() -> Result<S>) {
        let (mut last_logged, mut hurried) = (String::new(), false);
        loop {
            let (why, over) = match self.receive(&connect).await {
                Ok(EndOfTimeline(why)) => (why, true),
                Err(why) => (why.to_string(), false),
            };
            // The server may have just been promoted. Retry once without delay, because its first commit
            // waits for us.
            let hurry = over && !hurried;
            hurried = over;
            if hurry {
                continue;
            }
            if last_logged != why {
                tracing::warn!(%why, "could not receive WAL");
            }
            // Report only complete records: an incomplete one would make this witness appear diverged.
            let end = self.store.end().ok().flatten();
            self.shared.update(|s| {
                (s.streams, s.trouble) = (false, Some(why.clone()));
                if let Some(end) = end {
                    (s.lineage, s.flushed) = (end.lineage, end.end);
                }
            });
            last_logged = why;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Streams on one connection until it fails or the requested timeline has no more WAL.
    async fn receive<S: DuplexStream>(
        &mut self,
        connect: &impl AsyncFn() -> Result<S>,
    ) -> Result<EndOfTimeline> {
        let name = self.upstream.me.to_string();
        let features = VersionFeatures::nearest(self.store.origin().major);
        let options = walsender_options(features).unwrap_or_default();
        let asking = async {
            let password = self.upstream.secrets.shown().replication;
            let mut primary =
                ReplicationConnection::login(connect().await?, &password, &name, &options).await?;
            let system = primary.identify().await?;
            let origin = self.store.origin();
            if system.sysid != origin.sysid {
                return Err(Error::BadAnswer("the primary has a different system identifier".to_string()));
            }
            self.fetch_histories(&mut primary, system.timeline).await?;
            Ok((primary, system))
        };
        let late = Error::Hung { what: "respond to the WAL witness", limit: CONNECT_LIMIT };
        let (mut primary, system) = timeout(CONNECT_LIMIT, asking).await.map_err(|_| late)??;
        loop {
            let start = self.stream_start(&self.store.lineage(system.timeline)?)?;
            let slot = self.upstream.me.slot_name();
            if !primary.start(&slot, start.timeline, start.at).await? {
                return Ok(EndOfTimeline(format!("timeline {} has no WAL at {}", start.timeline, start.at)));
            }
            self.stream(&mut primary, start).await?;
            primary.finish().await?;
        }
    }

    /// Fetches the missing history files, including recent ones from before the stored WAL, because a candidate may
    /// need them from this witness. The primary may lack older ones, each of which would cost a round trip.
    async fn fetch_histories(
        &self,
        primary: &mut ReplicationConnection<impl DuplexStream>,
        newest: Timeline,
    ) -> Result<()> {
        const RECENT: u32 = 64;
        let first = self.store.origin().timeline.min(newest.0).saturating_sub(RECENT);
        for number in first.max(INITDB_TIMELINE.0 + 1)..=newest.0 {
            let timeline = Timeline(number);
            if self.store.has_history(timeline) {
                continue;
            }
            match primary.history(timeline).await {
                Ok(text) => self.store.keep_history(timeline, &text)?,
                // A timeline that was reserved but never used may have no history file.
                Err(Error::Sql { .. }) if timeline < newest => {}
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }

    /// The timeline and position from which the primary's WAL continues the stored WAL.
    fn stream_start(&self, primary: &Lineage) -> Result<StreamStart> {
        let form = self.store.form();
        match self.store.end()? {
            None => {
                let origin = self.store.origin();
                Ok(StreamStart { timeline: Timeline(origin.timeline), at: origin.begin })
            }
            Some(ours) if ours.lineage.can_follow(ours.end, primary) => {
                Ok(stream_start_after(ours.lineage.timeline, ours.end, primary, &form))
            }
            Some(ours) => Err(Error::BadAnswer(format!(
                "local WAL up to {} is not part of the primary's history",
                ours.end
            ))),
        }
    }

    async fn stream(
        &mut self,
        primary: &mut ReplicationConnection<impl DuplexStream>,
        start: StreamStart,
    ) -> Result<()> {
        let lineage = self.store.lineage(start.timeline)?;
        let (mut written, mut flushed) = (start.at, start.at);
        let mut heard = Instant::now();
        let mut last_status_at = Instant::now();
        self.shared.update(|s| (s.lineage, s.flushed) = (lineage, start.at));
        primary.acknowledge(flushed, true).await?;
        loop {
            let wait = STATUS_INTERVAL.saturating_sub(last_status_at.elapsed());
            let mut owed = false;
            match timeout(wait, primary.next()).await {
                Ok(Ok(StreamMessage::Ended)) => return Ok(()),
                Ok(Ok(StreamMessage::Alive { reply })) => owed = reply,
                Ok(Ok(StreamMessage::Wal { at, bytes })) => {
                    if at != written {
                        return Err(Error::BadAnswer(format!("received WAL at {at}, expected {written}")));
                    }
                    self.store.write(start.timeline, at, &bytes)?;
                    written = Lsn(written.0 + bytes.len() as u64);
                }
                Ok(Err(why)) => return Err(why),
                Err(_) if heard.elapsed() >= SILENCE_LIMIT => {
                    return Err(Error::Unreachable("the primary stopped responding".to_string()));
                }
                Err(_) => {
                    primary.acknowledge(flushed, true).await?;
                    last_status_at = Instant::now();
                    self.prune_wal(start.timeline)?;
                    continue;
                }
            }
            heard = Instant::now();
            // Messages that are already buffered share one fsync.
            if written > flushed && (!primary.has_more() || written.bytes_past(flushed) >= UNSYNCED_BYTES_MAX)
            {
                self.store.sync()?;
                (flushed, owed) = (written, true);
            }
            self.shared.update(|s| {
                (s.streams, s.trouble, s.heard, s.flushed) = (true, None, Some(heard), flushed);
            });
            if owed || last_status_at.elapsed() >= STATUS_INTERVAL {
                primary.acknowledge(flushed, false).await?;
                last_status_at = Instant::now();
            }
        }
    }

    fn prune_wal(&mut self, timeline: Timeline) -> Result<()> {
        let keep = Lsn(self.shared.keep.load(Ordering::Relaxed));
        self.store.prune(keep, timeline)?;
        let bytes = self.store.bytes()?;
        let begin = self.store.origin().begin;
        self.shared.update(|s| (s.begin, s.bytes) = (begin, bytes));
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StreamStart {
    timeline: Timeline,
    at: Lsn,
}

/// The timeline and position at which to resume streaming, given where the local WAL ends. A segment that
/// contains a timeline switch is complete only in the newer timeline's file, so it is streamed from its start
/// on that timeline.
fn stream_start_after(timeline: Timeline, end: Lsn, primary: &Lineage, form: &WalFormat) -> StreamStart {
    let segment = form.segment_of(end.0);
    let newest = holders(primary, form, segment).first().map_or(timeline, |s| s.timeline);
    if newest == timeline {
        return StreamStart { timeline, at: end };
    }
    StreamStart { timeline: newest, at: Lsn(form.segment_start(segment)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::lineage::Branch;

    #[test]
    fn streaming_changes_timeline_at_the_start_of_the_switch_segment() {
        let form = WalFormat::new(15, 7, 8192, 1 << 20).unwrap();
        let at = |mb: u64, rest: u64| Lsn((mb << 20) + rest);
        let branch = |t, end| Branch { timeline: Timeline(t), end };
        let ancestors = vec![branch(2, at(5, 100)), branch(3, at(5, 400)), branch(4, at(8, 0))];
        let primary = Lineage { ancestors, timeline: Timeline(5) };
        let after = |t, end| stream_start_after(Timeline(t), end, &primary, &form);
        let start = |t, at| StreamStart { timeline: Timeline(t), at };
        assert_eq!(after(2, at(3, 9)), start(2, at(3, 9)));
        assert_eq!(after(2, at(5, 50)), start(4, at(5, 0)), "left in this segment, and so was 3");
        assert_eq!(after(4, at(7, 1)), start(4, at(7, 1)));
        assert_eq!(after(4, at(8, 0)), start(5, at(8, 0)));
        assert_eq!(after(5, at(9, 5)), start(5, at(9, 5)));
    }
}
