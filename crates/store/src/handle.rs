//! The handle through which every backend is used.

use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterState, CodedError, Command, CommandRefusal};
use tokio::sync::{mpsc, oneshot, watch};

use crate::record::CompatibilityError;

/// Timeout for a submission, after which its outcome is unknown.
pub const SUBMIT_LIMIT: Duration = Duration::from_millis(1800);
/// Timeout for a linearizable read.
pub const READ_LIMIT: Duration = Duration::from_millis(1000);
/// Interval at which an unanswered submission or read is retried. A repeated command gets the result of its
/// first application.
pub const REPEAT: Duration = Duration::from_millis(150);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// `ClusterState::apply` refused the command, and nothing changed.
    #[error("{code}: {0}", code = .0.code())]
    Refused(CommandRefusal),
    /// The command may or may not have been applied. Read the state to find out.
    #[error(
        "TAN0201: the state store did not respond in time; the change may or may not have been \
         applied. Check with 'tanist status'"
    )]
    Unknown,
    #[error("TAN0202: the state store on this member is not running")]
    Down,
    /// The state in etcd cannot be trusted. The message includes the fix.
    #[error("{0}")]
    Distrusted(CodedError),
}

/// The value of `StoreStatus::leader` while an external store (etcd) is available.
pub const EXTERNAL_LEADER: u64 = u64::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    pub id: u64,
    /// The Raft leader's id, or `EXTERNAL_LEADER`; 0 if no leader is known.
    pub leader: u64,
    /// The Raft term, which is independent of the primary's term.
    pub term: u64,
    /// The Raft ids of the voters; empty with etcd.
    pub voters: Vec<u64>,
    /// The last entry applied here, or etcd's revision that is known here.
    pub applied: u64,
    /// How long the last write to disk took, in microseconds.
    pub write_us: u64,
    /// The error that currently prevents writes.
    pub trouble: Option<String>,
    /// The versions that etcd's endpoints report; empty for the embedded store.
    pub etcd_versions: Vec<String>,
    /// The reason why the store on this member has stopped, if it has.
    pub unfit: Option<CompatibilityError>,
}

pub(crate) enum StoreRequest {
    Submit(Box<Command>, Duration, oneshot::Sender<Result<Arc<ClusterState>, SubmitError>>),
    Read(oneshot::Sender<Arc<ClusterState>>),
    /// Only the etcd backend handles this request and `NoteRevision`.
    ForceNewStore(Box<ClusterState>, oneshot::Sender<Result<(), String>>),
    NoteRevision(u64),
}

/// An id for this process, made from its pid and the current time.
pub(crate) fn process_number() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let nanos = u64::try_from(since.as_nanos() & u128::from(u64::MAX)).unwrap_or_default();
    (u64::from(std::process::id()) << 40) ^ nanos
}

/// A node's handle on the store.
#[derive(Clone)]
pub struct Store {
    pub(crate) requests: mpsc::UnboundedSender<StoreRequest>,
    pub(crate) state: watch::Receiver<Arc<ClusterState>>,
    pub(crate) health: watch::Receiver<StoreStatus>,
    pub(crate) external: bool,
}

impl Store {
    /// Submits a command, and returns a state that includes it. Later commands may be included too.
    pub async fn submit(&self, command: Command) -> Result<Arc<ClusterState>, SubmitError> {
        self.submit_within(command, SUBMIT_LIMIT).await
    }

    pub(crate) async fn submit_within(
        &self,
        command: Command,
        limit: Duration,
    ) -> Result<Arc<ClusterState>, SubmitError> {
        let (tx, rx) = oneshot::channel();
        self.requests
            .send(StoreRequest::Submit(Box::new(command), limit, tx))
            .map_err(|_| SubmitError::Down)?;
        match tokio::time::timeout(limit, rx).await {
            Ok(Ok(answer)) => answer,
            // A dropped channel means that the backend timed out or stopped after it had received the
            // command.
            Ok(Err(_)) | Err(_) => Err(SubmitError::Unknown),
        }
    }

    /// A linearizable read: the result was current at some time during the call. Fails with `Unknown` after
    /// [`READ_LIMIT`].
    pub async fn read(&self) -> Result<Arc<ClusterState>, SubmitError> {
        let (tx, rx) = oneshot::channel();
        self.requests.send(StoreRequest::Read(tx)).map_err(|_| SubmitError::Down)?;
        match tokio::time::timeout(READ_LIMIT, rx).await {
            Ok(Ok(state)) => Ok(state),
            Ok(Err(_)) | Err(_) => Err(SubmitError::Unknown),
        }
    }

    /// Overwrites a lost or diverged state in etcd with `state`, which begins a new store generation.
    pub async fn force_new_store(&self, state: ClusterState) -> Result<(), String> {
        let (tx, rx) = oneshot::channel();
        let down = || SubmitError::Down.to_string();
        self.requests.send(StoreRequest::ForceNewStore(Box::new(state), tx)).map_err(|_| down())?;
        rx.await.map_err(|_| down())?
    }

    /// Whether the state is kept outside of the agents.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.external
    }

    /// Reports that another agent has seen `revision`. The etcd backend fetches it if its watch is late; Raft
    /// needs no such hint.
    pub fn note_revision(&self, revision: u64) {
        if self.external && self.state.borrow().revision < revision {
            let _ = self.requests.send(StoreRequest::NoteRevision(revision));
        }
    }

    /// The newest state that this node knows.
    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        self.state.borrow().clone()
    }

    /// Returns a receiver that holds the newest state known to this node and is notified of each change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    #[must_use]
    pub fn watch_health(&self) -> watch::Receiver<StoreStatus> {
        self.health.clone()
    }

    #[must_use]
    pub fn health(&self) -> StoreStatus {
        self.health.borrow().clone()
    }
}
