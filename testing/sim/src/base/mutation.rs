//! Mutations: deliberate bugs that must violate an invariant or prevent recovery.
//!
//! Mutations of the decision code are switches in `cluster::mutant`, which the product is built without.
//! Mutations of the I/O layer are implemented in the simulator's models.

use cluster::Timeline;
use cluster::mutant::Mutant;

use super::wal::Wal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A bug in the real decision code.
    Core(Mutant),
    /// A bug in the modeled I/O layer.
    Env(Env),
}

macro_rules! env {
    ($($name:ident $text:literal $why:literal,)*) => {
        /// A mutation of the modeled I/O layer.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Env {
            $(#[doc = $why] $name,)*
        }

        /// Every mutation of the I/O layer, with its name and description.
        pub const IO_MUTATIONS: &[(Env, &str, &str)] = &[$((Env::$name, $text, $why),)*];
    };
}

env! {
    ReportBeforeCut "report-before-cut" "A member reads its WAL position before it stops acknowledging.",
    FetchUnannounced "fetch-unannounced" "A candidate installs fetched WAL without announcing it in the store.",
    PromiseNotDurable "promise-not-durable" "A promise is kept only in memory.",
    PromiseForgotten "promise-forgotten" "The promise is not reloaded after a restart.",
    CredentialStays "credential-stays" "The old term's credential is kept, so a restarted walreceiver can reconnect.",
    PositionByHistory "position-by-history" "A position takes its term from the newest history file.",
    HalfStreamedStays "half-streamed-stays" "A partly streamed segment of a new timeline is not removed before a start.",
    FencedBeforeKilled "fenced-before-killed" "The resignation is reported while the server still runs.",
    NoDataBarrier "no-data-barrier" "A term opens without waiting for its barrier.",
    NoConfigBarrier "no-config-barrier" "A rule change does not wait for the walsenders of both rules.",
    EarlyDataBarrier "early-data-barrier" "One record serves as both barriers of a rule change.",
    ReloadUnconfirmed "first-connection" "A reload counts as complete when the first connection shows it.",
    NoCheckpointerProof "no-checkpointer-proof" "The primary-only rule ends before the checkpointer has reloaded.",
    EmptyNames "empty-names" "A standby starts with an empty synchronous_standby_names.",
    TimelineNotReserved "timeline-not-reserved" "A promotion takes the next local timeline instead of the reserved one.",
    NoStandbySignal "no-standby-signal" "standby.signal is not re-created after a promotion.",
    XidBeforeReplay "xid-before-replay" "next_xid is read before all WAL is replayed.",
    LeaseFromReply "lease-from-reply" "An async lease counts from the store's reply instead of the request.",
    GuardUnarmed "guard-unarmed" "A server is promoted before its guard has a deadline.",
    GuardSleeps "guard-sleeps" "The guard never kills a server whose deadline has passed.",
    LatenessIgnored "lateness-ignored" "An agent counts its own delay as silence of the primary.",
    LinkUnchecked "link-unchecked" "A standby is upgraded without proof that it has replayed the last checkpoint.",
    StagedAgain "staged-again" "A repeated task discards a completely staged directory.",
    HoldForgotten "hold-forgotten" "A proxy starts new transactions during a switchover.",
    OldServerKept "old-server-kept" "A proxy keeps clients on the old primary after learning of the new one.",
    TermOutlived "term-outlived" "A proxy continues a transaction after learning that its term has ended.",
    TermFromStaleRoutes "term-believed" "A transaction's term comes from the proxy's routes, which may be stale.",
    StandbyTaken "standby-taken" "A proxy sends writes to a former primary that has restarted as a standby.",
    RetryUnresolved "again-unproven" "An in-doubt statement is retried without resolving it.",
    NoticeLost "notice-lost" "A commit whose wait for standbys was canceled counts as successful.",
    TimeoutTreatedAsClose "silence-is-an-end" "A timed-out connection is assumed to have delivered all responses.",
    XidNotCompared "xid-compared" "An in-doubt transaction ID is not compared with the next term's first ID.",
    StatusUnproven "status-unproven" "A transaction's status is trusted without a preceding barrier.",
    OutcomeGuessed "fate-guessed" "A lost connection is reported as a failed write.",
}

#[must_use]
pub fn named(name: &str) -> Option<Mutation> {
    let core = Mutant::ALL.iter().find(|m| m.name() == name).map(|m| Mutation::Core(*m));
    core.or_else(|| IO_MUTATIONS.iter().find(|(_, n, _)| *n == name).map(|(e, ..)| Mutation::Env(*e)))
}

/// The name and description of every mutation.
pub fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    Mutant::ALL.iter().map(|m| (m.name(), m.what())).chain(IO_MUTATIONS.iter().map(|(_, n, w)| (*n, *w)))
}

impl Mutation {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mutation::Core(m) => m.name(),
            Mutation::Env(e) => IO_MUTATIONS.iter().find(|(x, ..)| *x == e).map_or("", |(_, n, _)| n),
        }
    }

    /// Sets the process-wide switches so that only `mutation` is enabled.
    pub fn arm(mutation: Option<Mutation>) {
        cluster::mutant::set(match mutation {
            Some(Mutation::Core(m)) => Some(m),
            Some(Mutation::Env(_)) | None => None,
        });
        POSITION_BY_HISTORY.store(
            mutation == Some(Mutation::Env(Env::PositionByHistory)),
            std::sync::atomic::Ordering::Relaxed,
        );
    }
}

static POSITION_BY_HISTORY: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// The timeline history that is reported with a WAL position.
#[must_use]
pub fn position_lineage(wal: &Wal) -> cluster::Lineage {
    if POSITION_BY_HISTORY.load(std::sync::atomic::Ordering::Relaxed) {
        wal.lineage.clone()
    } else {
        wal.log_lineage()
    }
}

/// The timeline that determines the term of a reported WAL position.
#[must_use]
pub fn position_owner(wal: &Wal) -> Timeline {
    if POSITION_BY_HISTORY.load(std::sync::atomic::Ordering::Relaxed) {
        wal.lineage.timeline
    } else {
        wal.owner()
    }
}
