//! Keeps one member in step with etcd, and asks there for what it wants changed.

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
    ELSEWHERE, READ_LIMIT, SUBMIT_LIMIT, StoreRequest, StoreStatus, SubmitError, process_number,
};
use crate::record::{CompatibilityError, ProposalHeader, RecordCodec};

/// Between two tries to open the watch, at first and at most.
const RETRY_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// News that another agent knows of is asked for when the watch has not brought it after so long.
const LATE: Duration = Duration::from_millis(50);
/// A watch that brought nothing for so long is asked whether there is nothing.
const QUIET: Duration = Duration::from_secs(30);
/// Interval between requests for etcd's version: while it is unknown, and afterwards.
const VERSIONS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(300));

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Lost(#[from] EtcdUnavailable),
    #[error(transparent)]
    Broken(IntegrityError),
    #[error(transparent)]
    Unfit(#[from] CompatibilityError),
}

/// A state's place among others: founded anew it is later than all before.
fn order(value: &StateRecord) -> (u64, u64) {
    (value.state.store.generation, value.state.revision)
}

/// What a swap can rest on; `None` for a state that we were only told of.
fn base(value: &StateRecord) -> Option<Precondition> {
    if value.state.exists() {
        value.trail.back().copied().map(Precondition::Made)
    } else {
        Some(Precondition::Nothing)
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
    /// One change of ours at a time: two would only get in each other's way.
    turn: tokio::sync::Mutex<()>,
    /// Whether our disk is known to have forgotten nothing.
    compared: AtomicBool,
    /// One look for late news at a time.
    looking: tokio::sync::Mutex<()>,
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
            compared: AtomicBool::new(false),
            looking: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn known(&self) -> Arc<StateRecord> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What etcd holds at some moment after this call began.
    async fn read(&self, until: Instant) -> Result<Arc<StateRecord>, SyncError> {
        let before = self.known();
        let found = match self.client.read(base(&before), until).await? {
            TxnOutcome::Stands(_) => before,
            TxnOutcome::Other(stored) => self.take(self.decode(stored.as_ref())?, &before)?,
        };
        self.answered();
        Ok(found)
    }

    /// What etcd holds, and the revision of etcd that wrote it.
    fn decode(&self, stored: Option<&StoredValue>) -> Result<(StateRecord, i64), SyncError> {
        let Some(stored) = stored else { return Ok((StateRecord::default(), 0)) };
        match StateRecord::read(self.codec, &stored.value) {
            Ok(value) => Ok((value, stored.at)),
            // All members see the same: if it stopped them, one stray write would end every server at once.
            Err(CompatibilityError::Unreadable { why, .. }) if !is_newer(&stored.value) => {
                Err(SyncError::Broken(IntegrityError::Unreadable { key: self.client.key.clone(), why }))
            }
            Err(why) => Err(why.into()),
        }
    }

    /// Puts what was agreed last back in the place of what nobody can read. Whoever knows less than that, by the
    /// mark, changes nothing.
    async fn write_again(&self) {
        let known = self.known();
        let Some(base @ Precondition::Made(mark)) = base(&known) else { return };
        let value = known.write(self.codec);
        let written = self.client.swap(base, (mark, &value), Instant::now() + READ_LIMIT).await;
        let mended = matches!(written, Ok(TxnOutcome::Stands(_)));
        tracing::warn!(
            key = self.client.key.as_str(),
            mended,
            "the cluster state in etcd was overwritten by another client"
        );
    }

    /// Takes in what was found by a question that was asked when `before` was known.
    fn take(
        &self,
        (value, at): (StateRecord, i64),
        before: &StateRecord,
    ) -> Result<Arc<StateRecord>, SyncError> {
        let claim = self.membership.borrow().claim;
        let ours = before.state.exists() || !value.state.exists() || value.state.store.id == claim;
        let judged = if ours {
            continues(before, &value)
        } else {
            Err(IntegrityError::Foreign { key: self.client.key.clone() })
        };
        if let Err(why) = judged {
            self.report_error(&why.to_string());
            return Err(SyncError::Broken(why));
        }
        let found = Arc::new(value);
        self.adopt(&found, at);
        Ok(found)
    }

    /// Answers may overtake each other: only what is as new replaces what is known.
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

    /// Where the store was founded anew, who goes on with its life has a new number.
    fn update_membership(&self, old: &ClusterState, new: &ClusterState) {
        let (Some(was), Some(is)) = (old.members.get(&self.me), new.members.get(&self.me)) else { return };
        if is.has_membership() && is.incarnation == was.incarnation {
            self.membership.send_modify(|s| s.number = is.raft_id);
            self.health.send_modify(|h| h.id = is.raft_id);
        }
    }

    fn answered(&self) {
        self.health.send_if_modified(|h| {
            let changed = h.leader != ELSEWHERE || h.trouble.is_some();
            (h.leader, h.trouble) = (ELSEWHERE, None);
            changed
        });
    }

    /// Says it once, however often it is met.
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

    /// One command, until its fate is known or the time is over.
    async fn submit(&self, mut command: Command) -> Result<Arc<ClusterState>, SubmitError> {
        let until = Instant::now() + SUBMIT_LIMIT;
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
                SyncError::Broken(why) => SubmitError::Distrusted(why.to_string()),
                SyncError::Unfit(_) => SubmitError::Down,
            }
        })?
    }

    async fn settle(
        &self,
        mut pending: PendingCommand,
        until: Instant,
    ) -> Result<Result<Arc<ClusterState>, SubmitError>, SyncError> {
        // What is known may be old: good enough to try on, but not to refuse on.
        let (mut found, mut fresh) = (self.known(), false);
        let mark = CommandId::from(pending.header);
        loop {
            let judged = next(self.codec, &found, &pending)?;
            let (value, base) = match (judged, base(&found)) {
                (SubmitStep::Swap(value), Some(base)) => (value, base),
                (SubmitStep::Swap(_) | SubmitStep::Settled(Err(_)), _) if !fresh => {
                    (found, fresh) = (self.read(until).await?, true);
                    continue;
                }
                (SubmitStep::Settled(judged), _) => return Ok(judged.map_err(SubmitError::Refused)),
                (SubmitStep::Unknown | SubmitStep::Swap(_), _) => return Ok(Err(SubmitError::Unknown)),
            };
            let began = Instant::now();
            match self.client.swap(base, (mark, &value.write(self.codec)), until).await? {
                TxnOutcome::Stands(at) => {
                    self.time(began.elapsed());
                    let found = Arc::new(*value);
                    self.adopt(&found, at);
                    return Ok(Ok(Arc::new(found.state.clone())));
                }
                TxnOutcome::Other(stored) => {
                    pending.tried.get_or_insert(found.state.revision);
                    (found, fresh) = (self.take(self.decode(stored.as_ref())?, &found)?, true);
                    // The very value that the swap was based on: only the mark beside it is missing.
                    if let (Precondition::Made(mark), Some(stored)) = (base, stored)
                        && found.trail.back() == Some(&mark)
                        && !self.client.mark_again(mark, stored.at, until).await?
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
        self.answered();
    }

    /// Puts a state that was founded anew in the place of what can't be believed.
    async fn force_new_store(&self, state: ClusterState) -> Result<(), String> {
        let until = Instant::now() + SUBMIT_LIMIT;
        let text = |e: EtcdUnavailable| e.to_string();
        let known = self.known();
        let header = self.header();
        let value = Arc::new(StateRecord::default().then(header, state));
        loop {
            let TxnOutcome::Other(stored) = self.client.read(None, until).await.map_err(text)? else {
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
                // Its mark may be missing, or of something else.
                let base = stored.as_ref().map_or(Precondition::Nothing, |h| Precondition::At(h.at));
                let put = (CommandId::from(header), value.write(self.codec));
                let swapped = self.client.swap(base, (put.0, &put.1), until).await.map_err(text)?;
                if let TxnOutcome::Other(_) = swapped {
                    continue; // Another was first, or the answer to an earlier try was lost.
                }
            }
            self.adopt(&value, stored.map_or(0, |h| h.at));
            self.answered();
            return Ok(());
        }
    }

    /// Another agent knows of `revision`; if the watch does not bring it soon, we ask.
    async fn note_revision(&self, revision: u64) {
        let Ok(_looking) = self.looking.try_lock() else { return };
        sleep(LATE).await;
        if self.known().state.revision < revision
            && let Err(why) = self.read(Instant::now() + READ_LIMIT).await
        {
            tracing::debug!(?why, "could not yet read a revision reported by another agent");
        }
    }

    /// Follows the key for as long as it can.
    ///
    /// # Errors
    /// `CompatibilityError` only: everything else is tried again.
    async fn follow(&self) -> Result<(), CompatibilityError> {
        let mut pause = RETRY_INTERVAL.0;
        // What the disk had when it was opened.
        let persisted = PersistedRevision::by(&self.membership.borrow(), &self.known());
        loop {
            let opened = async {
                if !self.compared.load(Ordering::Relaxed) {
                    self.compare(persisted).await?;
                }
                self.open_watch().await
            };
            match opened.await {
                Ok((turn, stream)) => {
                    pause = RETRY_INTERVAL.0;
                    tokio::select! {
                        ended = self.listen(stream) => ended?,
                        // That endpoint did not answer somebody else.
                        () = self.client.moved_on(turn) => {}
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

    /// Whether the disk has all that it ever had: else it has forgotten promises as well.
    async fn compare(&self, persisted: PersistedRevision) -> Result<(), SyncError> {
        let text = self.client.remembered(self.me.as_str(), Instant::now() + READ_LIMIT).await?;
        let before = text.and_then(|t| serde_json::from_slice::<PersistedRevision>(&t).ok());
        if before.is_some_and(|before| persisted.lacks(before)) {
            return Err(CompatibilityError::Restored.into());
        }
        self.compared.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Has etcd remember how far the disk has come; whether it does.
    pub(super) async fn publish_persisted(&self, persisted: PersistedRevision) -> bool {
        let text = serde_json::to_vec(&persisted).expect("numbers can be written into memory");
        self.compared.load(Ordering::Relaxed)
            && self.client.remember(self.me.as_str(), &text, Instant::now() + READ_LIMIT).await.is_ok()
    }

    /// First the watch, then the read: nothing falls between them.
    async fn open_watch(&self) -> Result<(usize, Watch), SyncError> {
        let until = Instant::now() + READ_LIMIT;
        let opened = self.client.watch(until).await?;
        self.read(until).await?;
        Ok(opened)
    }

    /// Until the watch is over (a lost connection, compaction, no leader), or brings what only a read can judge.
    async fn listen(&self, mut watch: Watch) -> Result<(), CompatibilityError> {
        loop {
            let written = match timeout(QUIET, watch.next()).await {
                Ok(Ok(WatchEvent::Written(written))) => written,
                Ok(Ok(WatchEvent::Begun)) => continue,
                Ok(Ok(WatchEvent::Over(_)) | Err(_)) => return Ok(()),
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
                        self.write_again().await;
                        return Ok(()); // The read that follows tells by the mark whether it matters.
                    }
                };
                if order(&found.0) <= order(&before) {
                    continue; // Our own, or read meanwhile.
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

/// Until nobody has a handle on the store any more, or this build may not take part.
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
            ended = sync.follow() => ended.err(),
        }
    };
    copying.abort();
    if let Some(why) = unfit {
        sync.stopped(&SyncError::Unfit(why));
    }
}

/// Each ends by its own limit.
async fn answer(sync: Arc<EtcdSync>, request: StoreRequest) {
    match request {
        StoreRequest::Submit(command, answer) => drop(answer.send(sync.submit(*command).await)),
        StoreRequest::Read(answer) => match sync.read(Instant::now() + READ_LIMIT).await {
            Ok(found) => drop(answer.send(Arc::new(found.state.clone()))),
            Err(why) => tracing::debug!(?why, "could not read the state store"),
        },
        StoreRequest::Found(state, answer) => drop(answer.send(sync.force_new_store(*state).await)),
        StoreRequest::Hear(revision) => sync.note_revision(revision).await,
    }
}
