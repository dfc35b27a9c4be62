//! One client's session, from login to disconnect.
//!
//! ```text
//!   client bytes ─▶ client.rs: forward, rewrite or wrap ─▶ server
//!                       │ pending_replies: one entry for each expected reply
//!                       ▼
//!   client ◀─ server.rs: forward, drop or hold ◀─ server bytes
//!
//!   server lost ─▶ loss.rs: continue, retry, report an error, or ask for the commit's outcome
//!   transaction lost with it ─▶ aborted.rs answers until the client ends it
//! ```
//!
//! The state lives in the types under `state/`, which do not know [`Session`]. The other modules
//! each handle one kind of event by coordinating those types.
//!
//! While a server is linked, the caller lends its `Backend` to each call. It must send the output of a call before
//! it makes the next.

mod aborted;
mod boundaries;
mod client;
mod complete;
mod durability;
mod early_checks;
mod effects;
mod error;
mod extended;
mod loss;
mod loss_reply;
mod message;
mod prepare;
mod ready;
mod refusals;
mod reset;
mod rows;
mod sequences;
mod server;
mod settings_sync;
mod sql_prepared;
mod state;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::{Diagnostic, TransactionStatus};

use crate::backend::Backend;
use crate::expect::{ExpectedReply, ReplyQueue, Requester, TransactionEnd};
use crate::pin::{Pin, Pins};
use crate::plan::SendPlans;
use crate::settings::Settings;

use reset::ResetState;
use state::{
    AbortedTransaction, CommitState, Effects, FunctionTracker, HeldAnswers, Inspection, Pipeline, Replay,
    ReportedParameters, RequestProgress, RetryBuffer, Scanner, Statements, StreamPosition, TrackedSettings,
};

pub use loss::{CommitOutcome, ConnectionLoss, LossAction};
pub use message::{ClientStep, ReadProgress, ServerStep};
pub use refusals::PinPolicy;
pub use sequences::{FollowUp, Interest, SequenceUse};
pub use server::WHOLE_BYTES;
pub use state::{BARRIER, RETRY_BYTES_MAX, XID_FUNCTION, is_spent};

/// How long a client keeps its server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PoolingMode {
    /// Until the client disconnects.
    Session,
    /// A client keeps its server connection until the end of the transaction.
    #[default]
    Transaction,
    /// Until the end of the statement. Transaction blocks are refused.
    Statement,
}

/// The pool's settings that affect a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionOptions {
    pub mode: PoolingMode,
    /// A lost server is replaced without disconnecting the client.
    pub survives_failover: bool,
    /// Fetch the transaction ID before COMMIT, so that an in-doubt commit can be resolved.
    pub settle_commits: bool,
    /// Wrap an autocommit write in an explicit transaction, so that its commit can be resolved too.
    pub settle_autocommit: bool,
}

/// A session's activity counters. They wrap around, so only differences are meaningful.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// Completed transactions, including autocommit statements.
    pub transactions: u32,
    /// Queries, and batches up to Sync.
    pub requests: u32,
    /// Requests that have been answered.
    pub answers: u32,
    /// Statements that the client prepared under a name.
    pub parses: u32,
    /// Statements that the proxy prepared on servers for this client.
    pub server_parses: u32,
    /// Bind messages.
    pub binds: u32,
}

/// The protocol state of one client, made up of components for its pipeline, prepared statements, settings
/// and so on.
#[derive(Debug, Default)]
pub struct Session {
    options: SessionOptions,
    /// The status in the server's last ReadyForQuery.
    transaction: TransactionStatus,
    pending_replies: ReplyQueue,
    from_client: StreamPosition,
    /// The proxy's own messages that wait until the server has the rest of the client's current message.
    postponed: Vec<u8>,
    from_server: StreamPosition,
    heartbeats: bool,
    scanner: Scanner,
    pipeline: Pipeline,
    progress: RequestProgress,
    retry: RetryBuffer,
    statements: Statements,
    settings: TrackedSettings,
    reported: ReportedParameters,
    effects: Effects,
    inspection: Inspection,
    functions: FunctionTracker,
    /// The session state queries that were pipelined after the current request and are not in
    /// `pending_replies` yet.
    early_checks: Vec<Vec<u8>>,
    commit: CommitState,
    held: HeldAnswers,
    aborted: Option<AbortedTransaction>,
    pins: Pins,
    pin_policy: PinPolicy,
    /// A statement of the outstanding requests will pin the client when it completes.
    expects_pin: bool,
    boundaries: boundaries::Boundaries,
    /// Only one request is outstanding, and the client was not pinned to its server when it began.
    began_unpinned: bool,
    reset: ResetState,
    /// The `UntrackedState::mark` that this client left on the server connection where it last ran functions
    /// or triggers.
    last_run: u64,
    sequences: SequenceUse,
    /// An administrative statement that was sent to the server, kept until `take_administration` is called.
    administration: Option<crate::sql::AdminStatement>,
    /// The lost server is known not to have started any request after the oldest outstanding one.
    later_requests_unstarted: bool,
    /// The error with which the next request is answered instead of being sent.
    refusal: Vec<u8>,
    storage_fault: Option<alloc::boxed::Box<str>>,
    counts: SessionCounters,
}

impl Session {
    /// Creates a session after login. `settings` holds the startup settings, and `reported` holds the
    /// ParameterStatus values sent to the client.
    #[must_use]
    pub fn new(
        options: SessionOptions,
        settings: Arc<Settings>,
        reported: Arc<BTreeMap<String, String>>,
    ) -> Self {
        Self {
            options,
            settings: TrackedSettings::new(settings),
            reported: ReportedParameters::new(reported),
            ..Self::default()
        }
    }

    /// Sends an internal simple query, which destroys the server's unnamed statement.
    fn send_internal_query(
        &mut self,
        requester: Requester,
        query: &[u8],
        backend: &mut Backend,
        out: &mut SendPlans,
    ) {
        backend.unnamed = 0;
        if !self.take_early_check(query) {
            out.to_server.make(|to| wire::front::query(to, query));
        }
        self.pending_replies.push_back(ExpectedReply::Query(requester));
    }

    fn replay(&self) -> Replay<'_> {
        Replay { retry: &self.retry, statements: &self.statements }
    }

    #[must_use]
    pub fn mode(&self) -> PoolingMode {
        self.options.mode
    }

    /// Whether the server can return to its pool: no reply is outstanding and it holds no state of this
    /// client.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.options.mode != PoolingMode::Session
            && self.is_between()
            && self.pins.is_empty()
            && !self.settings.is_stale()
    }

    /// Whether the session is between requests, with no transaction open.
    #[must_use]
    pub fn is_between(&self) -> bool {
        let whole = !self.from_client.is_mid_message()
            && !self.from_server.is_mid_message()
            && self.reset != ResetState::Sent;
        self.is_idle() && whole
    }

    /// Whether the server has received only a part of the client's current message.
    #[must_use]
    pub fn is_mid_request(&self) -> bool {
        self.from_client.is_partly_forwarded()
    }

    /// Whether the client has received only a part of the server's current message.
    #[must_use]
    pub fn is_mid_reply(&self) -> bool {
        self.from_server.is_partly_forwarded()
    }

    /// Whether the server can complete an outstanding request without more input from the client.
    #[must_use]
    pub fn completes_without_input(&self) -> bool {
        // The rest of a Parse or Bind is needed only by its own batch. Any other message may be what the
        // awaited ReadyForQuery depends on.
        let is_in_later_batch = matches!(
            self.pending_replies.back(),
            Some(ExpectedReply::Parse { .. } | ExpectedReply::Bind { .. })
        );
        (!self.is_mid_request() || is_in_later_batch)
            && !self.pipeline.is_copying()
            && self.pending_replies.iter().any(ExpectedReply::ends_with_ready)
    }

    /// Whether a reply is outstanding or a batch is open.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        !self.pending_replies.is_empty() || self.pipeline.is_open()
    }

    /// Whether an internal query about the session's state is running. Do not read from the client meanwhile,
    /// so that the server returns to its pool before the client's next request or disconnect is seen.
    #[must_use]
    pub fn is_inspecting(&self) -> bool {
        if !self.postponed.is_empty() {
            return false;
        }
        matches!(
            self.pending_replies.front(),
            Some(ExpectedReply::Query(
                Requester::ReadSettings
                    | Requester::Probe
                    | Requester::Pins
                    | Requester::Restore
                    | Requester::Functions
                    | Requester::Discarded
            ))
        )
    }

    /// Whether the server is answering a query that `requester` sent.
    fn is_answering(&self, requester: Requester) -> bool {
        matches!(self.pending_replies.front(), Some(ExpectedReply::Query(first)) if *first == requester)
    }

    /// Whether no transaction is open and no answer is outstanding.
    fn is_idle(&self) -> bool {
        self.transaction == TransactionStatus::Idle && !self.is_busy()
    }

    /// State of the transaction as the client should see it.
    #[must_use]
    pub fn transaction(&self) -> TransactionStatus {
        if self.aborted.is_some() { TransactionStatus::Failed } else { self.transaction }
    }

    #[must_use]
    pub fn pins(&self) -> Pins {
        self.pins
    }

    /// Whether the session is pinned, but could be moved to the next primary now.
    #[must_use]
    pub fn is_movable(&self) -> bool {
        !self.pins.is_empty()
            && self.is_between()
            && !self.settings.is_stale()
            && self.pins.iter().all(Pin::is_movable)
    }

    /// Whether the client's only pin is an advisory lock that it is still waiting for: the autocommit
    /// statement that requests the lock has returned nothing yet.
    #[must_use]
    #[inline]
    pub fn awaits_first_lock(&self) -> bool {
        self.pins.has(Pin::AdvisoryLock)
            && self.began_unpinned
            && self.pins.iter().count() == 1
            && self.transaction == TransactionStatus::Idle
            && !(self.pipeline.is_answered() || self.commit.is_proxy_driven() || self.commit.is_in_doubt())
    }

    #[must_use]
    pub fn counts(&self) -> SessionCounters {
        self.counts
    }

    /// The client's settings, as far as the proxy tracks them.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        self.settings.current()
    }

    #[must_use]
    pub fn prepared(&self) -> usize {
        self.statements.len()
    }

    /// Makes the client's next request fail with `error` instead of being sent to a server.
    pub fn refuse(&mut self, error: Diagnostic<'_>) {
        self.refusal.clear();
        error.put(&mut self.refusal);
    }

    /// Whether a cancel request may be forwarded to the server now.
    #[must_use]
    pub fn may_cancel(&self) -> bool {
        let first = self.pending_replies.iter().find(|e| e.is_from_client());
        match first {
            // Canceling a commit's wait for its standbys would report a success that a failover can still
            // lose.
            Some(
                ExpectedReply::Query(Requester::Client(TransactionEnd::Commit))
                | ExpectedReply::Execute { ends: TransactionEnd::Commit, .. },
            ) => false,
            Some(_) => !self.is_committing_wrapped(),
            None => false,
        }
    }

    /// Whether the proxy wrapped a statement in a transaction, and only that transaction's COMMIT is
    /// outstanding.
    fn is_committing_wrapped(&self) -> bool {
        self.commit.is_wrapped()
            && matches!(
                self.pending_replies.front(),
                Some(ExpectedReply::Query(Requester::Xid | Requester::Commit))
            )
    }
}
