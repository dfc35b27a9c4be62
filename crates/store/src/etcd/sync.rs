//! Keeps one member's cluster state current with etcd, and submits its commands.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster::{ClusterState, Command, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::client::{EtcdClient, EtcdUnavailable, Precondition, StoredValue, TxnOutcome, Watch, WatchEvent};
use super::local::{LocalMembership, PersistedRevision};
use super::value::{CommandId, StateRecord, is_newer};
use super::verify::{IntegrityError, PendingCommand, SubmitStep, continues, next};
use crate::handle::{
    EXTERNAL_LEADER, READ_LIMIT, SUBMIT_LIMIT, StoreRequest, StoreStatus, SubmitError, process_number,
};
use crate::record::{CompatibilityError, ProposalHeader, RecordCodec};

/// The initial and the maximum delay between attempts to open the watch.
const RETRY_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// How long to wait for the watch to deliver a revision that another agent has reported.
const WATCH_GRACE: Duration = Duration::from_millis(50);
/// After this long without a watch event, a read verifies that no change was missed.
const WATCH_IDLE_LIMIT: Duration = Duration::from_secs(30);
/// Interval between requests for etcd's version: while it is unknown, and afterwards.
const VERSIONS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));
/// Interval between tests of a write: after a success, and after a failure.
const WRITE_TESTS: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(2));
const WRITE_TEST_LIMIT: Duration = Duration::from_secs(1);
/// This many failed tests in a row are reported.
const WRITE_FAILURES_MIN: u32 = 3;

#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Lost(#[from] EtcdUnavailable),
    #[error(transparent)]
    Broken(IntegrityError),
    #[error(transparent)]
    Unfit(#[from] CompatibilityError),
}

/// The sort key of states. A forced new store is newer than any revision of the previous store.
fn order(value: &StateRecord) -> (u64, u64) {
    (value.state.store.generation, value.state.revision)
}

/// The precondition for replacing `value`; `None` for a state that came from another agent, not from etcd.
fn base(value: &StateRecord) -> Option<Precondition> {
    if value.state.exists() {
        value.trail.back().copied().map(Precondition::WrittenBy)
    } else {
        Some(Precondition::Absent)
    }
}

/// One member's view of etcd.
pub(super) struct EtcdSync {
    client: EtcdClient,
    pub(super) codec: RecordCodec,
    me: NodeId,
    boot: u64,
    number: AtomicU64,
    known: Mutex<Arc<StateRecord>>,
    pub(super) membership: watch::Sender<LocalMembership>,
    pub(super) state: watch::Sender<Arc<ClusterState>>,
    health: watch::Sender<StoreStatus>,
    /// Serializes this member's submissions, because concurrent swaps would only conflict.
    turn: tokio::sync::Mutex<()>,
    /// Whether the local copy has passed the check for a restored disk.
    disk_verified: AtomicBool,
    /// Allows only one `note_revision` call at a time.
    revision_fetch: tokio::sync::Mutex<()>,
    /// Why etcd refuses writes although it serves reads.
    write_error: watch::Sender<Option<String>>,
}

impl EtcdSync {
    pub(super) fn new(
        client: EtcdClient,
        codec: RecordCodec,
        me: NodeId,
        (membership, value): (LocalMembership, StateRecord),
        (state, health): (watch::Sender<Arc<ClusterState>>, watch::Sender<StoreStatus>),
    ) -> Self {
        let known = Mutex::new(Arc::new(value));
        Self {
            client,
            codec,
            me,
            boot: process_number(),
            number: AtomicU64::new(0),
            known,
            membership: watch::Sender::new(membership),
            state,
            health,
            turn: tokio::sync::Mutex::default(),
            disk_verified: AtomicBool::new(false),
            revision_fetch: tokio::sync::Mutex::default(),
            write_error: watch::Sender::default(),
        }
    }

    pub(super) fn known(&self) -> Arc<StateRecord> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// A linearizable read: the result was current at some time during the call.
    async fn read(&self, until: Instant) -> Result<Arc<StateRecord>, SyncError> {
        let before = self.known();
        let found = match self.client.read(base(&before), until).await? {
            TxnOutcome::Succeeded(_) => before,
            TxnOutcome::Conflict(stored) => self.take(self.decode(stored.as_ref())?, &before)?,
        };
        self.mark_available();
        Ok(found)
    }

    /// Returns the decoded record and the etcd revision that wrote it.
    fn decode(&self, stored: Option<&StoredValue>) -> Result<(StateRecord, i64), SyncError> {
        let Some(stored) = stored else { return Ok((StateRecord::default(), 0)) };
        match StateRecord::read(self.codec, &stored.value) {
            Ok(value) => Ok((value, stored.at)),
            // An unreadable value must not stop the member, or one stray write to etcd would stop every
            // server at once.
            Err(CompatibilityError::Unreadable { why, .. }) if !is_newer(&stored.value) => {
                Err(SyncError::Broken(IntegrityError::Unreadable { key: self.client.key.clone(), why }))
            }
            Err(why) => Err(why.into()),
        }
    }

    /// Overwrites an unreadable value with the last known state. The precondition makes this fail if that
    /// state is not the newest.
    async fn repair_value(&self) {
        let known = self.known();
        let Some(base @ Precondition::WrittenBy(mark)) = base(&known) else { return };
        let value = known.write(self.codec);
        let written = self.client.swap(base, (mark, &value), Instant::now() + READ_LIMIT).await;
        let repaired = matches!(written, Ok(TxnOutcome::Succeeded(_)));
        tracing::warn!(
            key = self.client.key.as_str(),
            "mended" = repaired,
            "the cluster state in etcd was overwritten by another client"
        );
    }

    /// Adopts a record from etcd if it is a valid successor of `before`, the record known when the request
    /// was sent.
    fn take(
        &self,
        (value, at): (StateRecord, i64),
        before: &StateRecord,
    ) -> Result<Arc<StateRecord>, SyncError> {
        let claim = self.membership.borrow().claim;
        let ours = before.state.exists() || !value.state.exists() || value.state.store.id == claim;
        let result = if ours {
            continues(before, &value)
        } else {
            Err(IntegrityError::Foreign { key: self.client.key.clone() })
        };
        if let Err(why) = result {
            self.report_error(&why.to_string());
            return Err(SyncError::Broken(why));
        }
        let found = Arc::new(value);
        self.adopt(&found, at);
        Ok(found)
    }

    /// Publishes `found` unless a newer state is known, because responses can arrive out of order.
    fn adopt(&self, found: &Arc<StateRecord>, at: i64) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if order(found) < order(&known) {
            return;
        }
        let news = order(found) > order(&known);
        if found.state.store.generation > known.state.store.generation {
            self.update_membership(&known.state, &found.state);
        }
        *known = found.clone();
        let at = u64::try_from(at).unwrap_or_default();
        self.health.send_if_modified(|h| std::mem::replace(&mut h.applied, at) != at);
        if news {
            self.state.send_replace(Arc::new(found.state.clone()));
        }
    }

    /// After `tanist force-new-store`, adopts this member's new `raft_id` if its `MemberId` is unchanged.
    fn update_membership(&self, old: &ClusterState, new: &ClusterState) {
        let (Some(was), Some(is)) = (old.members.get(&self.me), new.members.get(&self.me)) else { return };
        if is.has_membership() && is.incarnation == was.incarnation {
            self.membership.send_modify(|s| s.number = is.raft_id);
            self.health.send_modify(|h| h.id = is.raft_id);
        }
    }

    fn mark_available(&self) {
        self.health.send_if_modified(|h| {
            let trouble = self.write_error.borrow().clone();
            let changed = h.leader != EXTERNAL_LEADER || h.trouble != trouble;
            (h.leader, h.trouble) = (EXTERNAL_LEADER, trouble);
            changed
        });
    }

    /// Marks the store as unavailable. A repeated error is logged only once.
    fn report_error(&self, why: &str) {
        let news = self.health.send_if_modified(|h| {
            let changed = h.leader != 0 || h.trouble.as_deref() != Some(why);
            (h.leader, h.trouble) = (0, Some(why.to_string()));
            changed
        });
        if news {
            tracing::error!(%why, "the state store is unavailable; the cluster state cannot change until it recovers");
        }
    }

    fn stopped(&self, why: &SyncError) {
        match why {
            SyncError::Lost(_) | SyncError::Broken(_) => self.report_error(&why.to_string()),
            SyncError::Unfit(why) => {
                tracing::error!(%why, "the state store on this member has stopped");
                self.health.send_modify(|h| h.unfit = Some(why.clone()));
            }
        }
    }

    fn header(&self) -> ProposalHeader {
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        ProposalHeader { boot: self.boot, number, level: 0 }
    }

    /// Retries a command until it is accepted or refused, or `limit` has passed.
    async fn submit(&self, mut command: Command, limit: Duration) -> Result<Arc<ClusterState>, SubmitError> {
        let until = Instant::now() + limit;
        let Ok(_turn) = timeout_at(until, self.turn.lock()).await else { return Err(SubmitError::Unknown) };
        if let Some(store) = command.change.claimed_store() {
            *store = self.membership.borrow().claim;
        }
        let header = self.header();
        let entry = self.codec.propose(header.boot, header.number, &command);
        let pending = PendingCommand { header, entry, tried: None };
        self.settle(pending, until).await.map_err(|error| {
            self.stopped(&error);
            match error {
                SyncError::Lost(_) => SubmitError::Unknown,
                SyncError::Broken(why) => SubmitError::Distrusted(why.to_string().into()),
                SyncError::Unfit(_) => SubmitError::Down,
            }
        })?
    }

    async fn settle(
        &self,
        mut pending: PendingCommand,
        until: Instant,
    ) -> Result<Result<Arc<ClusterState>, SubmitError>, SyncError> {
        // Start from the cached state, which might be stale. A compare-and-swap detects stale state, but a
        // refusal does not, so a command is refused only after a fresh read.
        let (mut found, mut fresh) = (self.known(), false);
        let mark = CommandId::from(pending.header);
        loop {
            let result = next(self.codec, &found, &pending)?;
            let (value, base) = match (result, base(&found)) {
                (SubmitStep::Swap(value), Some(base)) => (value, base),
                (SubmitStep::Swap(_) | SubmitStep::Settled(Err(_)), _) if !fresh => {
                    (found, fresh) = (self.read(until).await?, true);
                    continue;
                }
                (SubmitStep::Settled(result), _) => return Ok(result.map_err(SubmitError::Refused)),
                (SubmitStep::Unknown | SubmitStep::Swap(_), _) => return Ok(Err(SubmitError::Unknown)),
            };
            let began = Instant::now();
            match self.client.swap(base, (mark, &value.write(self.codec)), until).await? {
                TxnOutcome::Succeeded(at) => {
                    self.time(began.elapsed());
                    let found = Arc::new(*value);
                    self.adopt(&found, at);
                    return Ok(Ok(Arc::new(found.state.clone())));
                }
                TxnOutcome::Conflict(stored) => {
                    pending.tried.get_or_insert(found.state.revision);
                    (found, fresh) = (self.take(self.decode(stored.as_ref())?, &found)?, true);
                    // If the state is unchanged, the swap failed only because the `mark` key (the last
                    // command's ID) is missing.
                    if let (Precondition::WrittenBy(mark), Some(stored)) = (base, stored)
                        && found.trail.back() == Some(&mark)
                        && !self.client.restore_mark(mark, stored.at, until).await?
                    {
                        sleep(RETRY_INTERVAL.0).await;
                    }
                }
            }
        }
    }

    fn time(&self, took: Duration) {
        let write_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.health.send_if_modified(|h| {
            h.write_us = write_us;
            false
        });
        self.write_error.send_replace(None);
        self.mark_available();
    }

    /// Overwrites a lost or diverged state in etcd with `state`. Fails if etcd has the current state.
    async fn force_new_store(&self, state: ClusterState) -> Result<(), String> {
        let until = Instant::now() + SUBMIT_LIMIT;
        let text = |e: EtcdUnavailable| e.to_string();
        let known = self.known();
        let header = self.header();
        let value = Arc::new(StateRecord::default().then(header, state));
        loop {
            let TxnOutcome::Conflict(stored) = self.client.read(None, until).await.map_err(text)? else {
                return Err("unexpected response from etcd".into());
            };
            let there = match self.decode(stored.as_ref()) {
                Ok((there, _)) => Some(there),
                Err(SyncError::Unfit(why)) => return Err(why.to_string()),
                Err(SyncError::Broken(_) | SyncError::Lost(_)) => None,
            };
            if there.as_ref() != Some(&*value) {
                let goes_on = |there| known.state.contested.is_none() && continues(&known, there).is_ok();
                if there.as_ref().is_some_and(goes_on) {
                    return Err("etcd has the current cluster state, so a new store is not needed".into());
                }
                // Compare the revision, because the `mark` key may be missing or wrong.
                let base = stored.as_ref().map_or(Precondition::Absent, |h| Precondition::At(h.at));
                let put = (CommandId::from(header), value.write(self.codec));
                let swapped = self.client.swap(base, (put.0, &put.1), until).await.map_err(text)?;
                if let TxnOutcome::Conflict(_) = swapped {
                    continue; // Another writer won, or the response to an earlier attempt was lost.
                }
            }
            self.adopt(&value, stored.map_or(0, |h| h.at));
            self.mark_available();
            return Ok(());
        }
    }

    /// Reads etcd if the watch does not soon deliver `revision`, which another agent has reported.
    async fn note_revision(&self, revision: u64) {
        let Ok(_looking) = self.revision_fetch.try_lock() else { return };
        sleep(WATCH_GRACE).await;
        if self.known().state.revision < revision
            && let Err(why) = self.read(Instant::now() + READ_LIMIT).await
        {
            tracing::debug!(?why, "could not yet read a revision reported by another agent");
        }
    }

    /// Watches the state, and reopens the watch after every error except a `CompatibilityError`.
    async fn follow(&self) -> Result<(), CompatibilityError> {
        let mut pause = RETRY_INTERVAL.0;
        // The revision of the local copy at startup.
        let persisted = PersistedRevision::by(&self.membership.borrow(), &self.known());
        loop {
            let opened = async {
                if !self.disk_verified.load(Ordering::Relaxed) {
                    self.compare(persisted).await?;
                }
                self.open_watch().await
            };
            match opened.await {
                Ok((turn, stream)) => {
                    pause = RETRY_INTERVAL.0;
                    tokio::select! {
                        ended = self.listen(stream) => ended?,
                        // Another request failed on this endpoint, so move the watch too.
                        () = self.client.wait_for_endpoint_change(turn) => {}
                    }
                }
                Err(SyncError::Unfit(why)) => return Err(why),
                Err(why) => {
                    self.stopped(&why);
                    sleep(pause).await;
                    pause = (pause * 2).min(RETRY_INTERVAL.1);
                }
            }
        }
    }

    /// Keeps etcd's versions up to date for `tanist doctor`. Never returns.
    async fn follow_versions(&self) {
        loop {
            let versions = self.client.versions().await;
            let pause = if versions.is_empty() { VERSIONS.0 } else { VERSIONS.1 };
            self.health.send_modify(|h| h.etcd_versions = versions);
            sleep(pause).await;
        }
    }

    /// Reports an etcd that accepts no writes, before a failover needs one. Never returns.
    async fn test_writes(&self) {
        let mut failures = 0_u32;
        loop {
            sleep(if failures == 0 { WRITE_TESTS.0 } else { WRITE_TESTS.1 }).await;
            let error = self.client.test_write(Instant::now() + WRITE_TEST_LIMIT).await.err();
            failures = if error.is_some() { failures.saturating_add(1) } else { 0 };
            let mut error = error.filter(|_| failures >= WRITE_FAILURES_MIN);
            // If reads fail too, the watch reports that.
            if error.is_some() && self.read(Instant::now() + READ_LIMIT).await.is_err() {
                (error, failures) = (None, 0);
            }
            let error = error.map(|error| format!("TAN0222: etcd accepts no writes ({})", error.why));
            let earlier = self.write_error.send_replace(error.clone());
            if let (None, Some(why)) = (&earlier, &error) {
                tracing::error!("{why}");
            }
            if earlier != error {
                let _ = self.read(Instant::now() + READ_LIMIT).await;
            }
        }
    }

    /// Fails if the local copy's revision is lower than the one that this member last recorded in etcd. The
    /// disk was then restored, and might have lost election promises.
    async fn compare(&self, persisted: PersistedRevision) -> Result<(), SyncError> {
        let text = self.client.read_member_record(self.me.as_str(), Instant::now() + READ_LIMIT).await?;
        let before = text.and_then(|t| serde_json::from_slice::<PersistedRevision>(&t).ok());
        if before.is_some_and(|before| persisted.is_behind(before)) {
            return Err(CompatibilityError::Restored.into());
        }
        self.disk_verified.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Records the revision of the local copy in etcd. Returns whether that succeeded.
    pub(super) async fn publish_persisted(&self, persisted: PersistedRevision) -> bool {
        let text = serde_json::to_vec(&persisted).expect("integers always serialize");
        self.disk_verified.load(Ordering::Relaxed)
            && self
                .client
                .write_member_record(self.me.as_str(), &text, Instant::now() + READ_LIMIT)
                .await
                .is_ok()
    }

    /// Opens the watch before reading, so that no change is missed.
    async fn open_watch(&self) -> Result<(usize, Watch), SyncError> {
        let until = Instant::now() + READ_LIMIT;
        let opened = self.client.watch(until).await?;
        self.read(until).await?;
        Ok(opened)
    }

    /// Applies watch events. Returns when the watch ends, or when it delivers a suspicious value that a fresh
    /// read must check.
    async fn listen(&self, mut watch: Watch) -> Result<(), CompatibilityError> {
        loop {
            let written = match timeout(WATCH_IDLE_LIMIT, watch.next()).await {
                Ok(Ok(WatchEvent::Written(written))) => written,
                Ok(Ok(WatchEvent::Created)) => continue,
                Ok(Ok(WatchEvent::Ended(_)) | Err(_)) => return Ok(()),
                Err(_) => match self.read(Instant::now() + READ_LIMIT).await {
                    Ok(_) => continue,
                    Err(_) => return Ok(()),
                },
            };
            for stored in written {
                let Some(stored) = stored else { return Ok(()) };
                let before = self.known();
                let found = match self.decode(Some(&stored)) {
                    Ok(found) => found,
                    Err(SyncError::Unfit(why)) => return Err(why),
                    Err(SyncError::Broken(_) | SyncError::Lost(_)) => {
                        self.repair_value().await;
                        return Ok(()); // The next read checks whether the known state is still current.
                    }
                };
                if order(&found.0) <= order(&before) {
                    continue; // This revision is already known.
                }
                match self.take(found, &before) {
                    Ok(_) => {}
                    Err(SyncError::Unfit(why)) => return Err(why),
                    Err(_) => return Ok(()),
                }
            }
        }
    }
}

/// Runs until all handles are dropped or a `CompatibilityError` stops the store.
pub(super) async fn run(
    sync: Arc<EtcdSync>,
    copying: JoinHandle<()>,
    mut requests: mpsc::UnboundedReceiver<StoreRequest>,
) {
    let unfit = {
        let serving = async {
            while let Some(request) = requests.recv().await {
                tokio::spawn(answer(sync.clone(), request));
            }
        };
        tokio::select! {
            () = serving => None,
            () = sync.follow_versions() => None,
            () = sync.test_writes() => None,
            ended = sync.follow() => ended.err(),
        }
    };
    copying.abort();
    if let Some(why) = unfit {
        sync.stopped(&SyncError::Unfit(why));
    }
}

/// Serves one request. Each kind has its own timeout.
async fn answer(sync: Arc<EtcdSync>, request: StoreRequest) {
    match request {
        StoreRequest::Submit(command, limit, answer) => drop(answer.send(sync.submit(*command, limit).await)),
        StoreRequest::Read(answer) => match sync.read(Instant::now() + READ_LIMIT).await {
            Ok(found) => drop(answer.send(Arc::new(found.state.clone()))),
            Err(why) => tracing::debug!(?why, "could not read the state store"),
        },
        StoreRequest::ForceNewStore(state, answer) => drop(answer.send(sync.force_new_store(*state).await)),
        StoreRequest::NoteRevision(revision) => sync.note_revision(revision).await,
    }
}
