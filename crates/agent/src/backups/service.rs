//! What the backup tasks share: their thread, the configured pgBackRest, and the cluster state.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use backup::{ListedDirectories, Pgbackrest, Scope};
use cluster::backup::{BackupChange, Job, Marker};
use cluster::command::Command;
use cluster::report::{LeaderReport, Progress, ServerState};
use cluster::state::Phase;
use cluster::{ClusterState, CommandRefusal, Lineage, Lsn, NodeId, Report};
use failover::backup::{Catalog, Coverage, InPlaceError, PlanError, Scheduler};
use os::sync::Mutex;
use peers::Peers;
use postgres::blocking::off_loop;
use postgres::{ArchivePosition, LocalServer};
use store::{Store, SubmitError};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use super::server;
use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::random::random_number;
use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::rpc::{PeerCall, StorageCall, call_agent_within};

const SUBMIT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

const POSITION_LIMIT: Duration = Duration::from_secs(2);
/// An archiver that needs longer for the current WAL would also prolong the pause of a cutover.
const ARCHIVE_LIMIT: Duration = Duration::from_secs(30);
/// The code of the warning about unarchived WAL that only one member has.
pub(super) const KEPT_WAL: &str = "TAN1080";

pub(crate) type BackupResult<T> = Result<T, BackupError>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Driver(#[from] backup::Error),
    #[error(transparent)]
    Postgres(#[from] postgres::Error),
    #[error("{}: {}", .0.code(), .0)]
    Plan(Box<PlanError>),
    #[error("{}: {}", CommandRefusal::BackupsOff.code(), CommandRefusal::BackupsOff)]
    Off,
    #[error("TAN1042: could not examine the backup repository: {0}")]
    NoAnswer(String),
    #[error(
        "TAN1047: the archive is still being listed, and {0} of its directories were read. Repeat the request"
    )]
    StillListing(usize),
    #[error("TAN1044: the attempt could not be completed: {0}")]
    Incomplete(&'static str),
    #[error("TAN1026: {0}")]
    Damaged(String),
    #[error(
        "TAN1028: the key in backup.key_file differs from that on {0}. Copy the same file to every data member"
    )]
    OtherKey(NodeId),
    #[error("TAN1031: cannot continue the existing backups: {0}")]
    NotContinued(String),
    #[error("TAN1032: a backup or an expiry is in progress. Try again when it has ended")]
    Busy,
    #[error(transparent)]
    InPlace(#[from] InPlaceError),
    #[error(
        "TAN1150: backup {0} precedes a major upgrade. Restore it into a new cluster with 'tanist restore --repository'"
    )]
    EarlierVersion(String),
    #[error("TAN1153: {0} {1}. Resolve the archiving problem that 'tanist status' shows, and try again")]
    NotArchiving(NodeId, &'static str),
    #[error("TAN1154: the restore could not be undone, because {0}. Run 'tanist backup now' first")]
    NoUndo(String),
    #[error("TAN1155: the paused restore was not resumed within {0} hours. Start it again")]
    NotConfirmed(u64),
}

pub(super) fn has_warning(report: &Report, code: &str) -> bool {
    report.server.iter().flat_map(|server| &server.warnings).any(|warning| warning.code() == Some(code))
}

pub(super) fn timed_out(limit: Duration) -> BackupError {
    BackupError::NoAnswer(format!("timed out after {limit:?}"))
}

impl From<PlanError> for BackupError {
    fn from(why: PlanError) -> Self {
        Self::Plan(Box::new(why))
    }
}

pub struct BackupService {
    pub(crate) me: NodeId,
    pub(crate) local: Arc<LocalServer>,
    pub(super) peers: Peers,
    pub(crate) shared: Arc<SharedSnapshot>,
    pub(crate) store: Store,
    /// Set when a listing disagrees with the cluster state about a gap in the archived WAL.
    pub(super) chain_in_doubt: AtomicBool,
    /// Lets only one repository listing run at a time, because some hosts accept listing requests without a
    /// token.
    pub(super) listing: tokio::sync::Mutex<()>,
    /// What a listing had read when its request timed out, and when that was.
    pub(super) unfinished_listing: Mutex<Option<(ListedDirectories, Instant)>>,
    /// Rate limit state: the time at which clients without a token regain their full quota of listings.
    pub listings_regained: Mutex<Instant>,
    /// Held while the directory for a proposed repository is in use.
    pub(super) checking: tokio::sync::Mutex<()>,
    /// Held while `backup.info` is being changed: by a backup, an expiry or a hold.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Notified when the primary discards unarchived WAL.
    pub(super) discarded: tokio::sync::Notify,
    configuring: Arc<tokio::sync::Mutex<()>>,
    preparing: tokio::sync::Mutex<()>,
    uploading: tokio::sync::Mutex<()>,
}

/// The runtime for backups, started at first use. It has its own thread, so that a hung file system cannot
/// block the controller's actions.
pub(crate) fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let built = Builder::new_multi_thread().thread_name("backup").worker_threads(1).enable_all().build();
        built.expect("backups cannot run without their thread")
    })
}

/// The timeline history of the current primary, if it has reported one.
pub(crate) fn primary_lineage(snapshot: &Snapshot) -> Option<Lineage> {
    let (report, _) = snapshot.reports.get(&snapshot.state.leadership.leader.as_ref()?.node)?;
    let (server, timeline) = (report.server.as_ref()?, snapshot.state.election()?.tli);
    (server.state == ServerState::Primary && server.lineage.timeline == timeline)
        .then(|| server.lineage.clone())
}

impl BackupService {
    pub fn new(
        me: NodeId,
        local: Arc<LocalServer>,
        peers: Peers,
        shared: Arc<SharedSnapshot>,
        store: Store,
    ) -> Self {
        Self {
            me,
            local,
            peers,
            shared,
            store,
            chain_in_doubt: AtomicBool::new(false),
            listing: tokio::sync::Mutex::default(),
            unfinished_listing: Mutex::default(),
            listings_regained: Mutex::new(Instant::now()),
            checking: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            discarded: tokio::sync::Notify::new(),
            configuring: Arc::default(),
            preparing: tokio::sync::Mutex::default(),
            uploading: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn progress(&self, job: Job) -> &Mutex<Option<Progress>> {
        match job {
            Job::Backup => &self.shared.inbox.jobs.backup,
            Job::Verify => &self.shared.inbox.jobs.restore_test,
        }
    }

    pub(super) fn scheduler<'a>(&'a self, snapshot: &'a Snapshot) -> Scheduler<'a> {
        Scheduler {
            state: &snapshot.state,
            reports: &snapshot.reports,
            me: &self.me,
            now_ms: clock::unix_ms(),
        }
    }

    /// This member's report, if it is the primary and has taken over the archiving from its predecessor.
    pub(super) fn as_primary<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a LeaderReport> {
        let (state, leading) = (&snapshot.state, snapshot.reports.get(&self.me)?.0.leading.as_ref()?);
        let leads =
            state.is_led_by(&self.me) && state.leadership.phase == Phase::Open && state.follows.is_none();
        (leads && state.contested.is_none() && leading.term == state.leadership.term && leading.checkpointed)
            .then_some(leading)
    }

    /// Brings the configuration in line with the newest settings and credentials, or removes it if backups are off.
    pub(crate) async fn configured(&self) -> BackupResult<Pgbackrest> {
        let turn = self.configuring.clone().lock_owned().await;
        let (local, state) = (self.local.clone(), self.store.state());
        off_loop(move || {
            let _turn = turn;
            Ok(configure(&local, &state))
        })
        .await?
    }

    /// Like `configured`, but also ensures that the stanza exists. Only the primary may call this.
    pub(super) async fn prepared(&self) -> BackupResult<Pgbackrest> {
        let _turn = self.preparing.lock().await;
        let pgbackrest = self.configured().await?;
        let state = self.store.state();
        // An upgraded stanza refuses the last WAL of the old version. A segment that is refused anyway must not
        // keep the new version from archiving.
        if state.last_upgrade().is_some()
            && state.backups.broken_chain.is_some()
            && self.upload_kept().await.is_err()
        {
            pgbackrest.backups().await?;
            let _ = self.upload_kept().await;
        }
        let has_backups = state.backups.backup.last_success.is_some();
        pgbackrest.prepare(&self.local.site().dir.pgdata(), has_backups).await?;
        self.local.archiver.retry_now();
        Ok(pgbackrest)
    }

    /// On the primary, commits a transaction and waits until it is archived.
    pub(super) async fn write_marker(&self) -> BackupResult<Marker> {
        // An unreachable repository fails here, long before the wait for the archiver would end.
        self.prepared().await?;
        let (name, port) = (format!("tanist-test-{:016x}", random_number()), self.local.pg.config().port);
        Ok(backup::write_marker(&self.local.site().dir, port, &name).await?)
    }

    /// On the primary, proves that all WAL up to now is archived.
    pub(crate) async fn archive_now(&self) -> BackupResult<Marker> {
        let archiving = async {
            self.wait_until(|now| self.as_primary(now).is_some()).await;
            let snapshot = self.shared.snapshot();
            if self.as_primary(&snapshot).is_some_and(|leading| leading.archiving.is_none()) {
                return Err(BackupError::NotArchiving(self.me.clone(), "does not archive WAL"));
            }
            let (marker, snapshot) = (self.write_marker().await?, self.shared.aged());
            let has_kept = |node: &&NodeId| {
                snapshot.forecast_input().alive(node).is_some_and(|report| has_warning(report, KEPT_WAL))
            };
            let keeper = snapshot.reports.keys().find(has_kept).cloned();
            keeper.map_or(Ok(marker), |node| Err(BackupError::NotArchiving(node, "has unarchived WAL")))
        };
        let late = |_| BackupError::NotArchiving(self.me.clone(), "did not archive its current WAL in time");
        timeout(ARCHIVE_LIMIT, archiving).await.map_err(late)?
    }

    /// The unarchived segments that this member kept when it stepped down.
    pub(super) fn kept_segments(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.local.archiver.backlog_dir()).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name().len() == 24).map(|entry| entry.path()).collect()
    }

    /// Uploads the kept segments and deletes them. If backups are off, they are only deleted, as on the primary.
    pub(super) async fn upload_kept(&self) -> BackupResult<()> {
        let _turn = self.uploading.lock().await;
        let (files, state) = (self.kept_segments(), self.store.state());
        let former = || state.epochs.iter().map(|epoch| epoch.previous.sysid).filter(|id| *id != state.sysid);
        let remove = |file: &Path, pushed: backup::Result<()>| -> backup::Result<()> {
            match pushed {
                Err(why) if former().any(|sysid| why.refuses_wal_of(sysid)) => {
                    // It holds the last commits of the old version. `kept_segments` ignores the longer name.
                    let kept = file.with_extension("refused");
                    tracing::warn!(?kept, "the repository no longer accepts WAL from before the upgrade");
                    return Ok(std::fs::rename(file, kept).map_err(os::Error::file("rename", file))?);
                }
                other => other?,
            }
            Ok(os::durable::remove(file).map(drop)?)
        };
        match self.configured().await {
            Err(BackupError::Off) => Ok(files.iter().try_for_each(|file| remove(file, Ok(())))?),
            pgbackrest => Ok(pgbackrest?.push_all(&files, &remove).await?),
        }
    }

    /// Reads which backups and WAL the repository has for the primary's timeline history.
    pub(super) async fn coverage(&self, pgbackrest: &Pgbackrest, scope: Scope) -> BackupResult<Coverage> {
        let lineage = primary_lineage(&self.shared.snapshot());
        let lineage = lineage.ok_or(BackupError::Incomplete("the primary is not running"))?;
        Ok(self.catalog(pgbackrest, &lineage, scope).await?.coverage(&lineage))
    }

    /// Reads the repository's catalog, ignoring WAL that the primary of `lineage` has not yet reported as
    /// archived.
    pub(crate) async fn catalog(
        &self,
        pgbackrest: &Pgbackrest,
        lineage: &Lineage,
        scope: Scope,
    ) -> BackupResult<Catalog> {
        let Some(archived) = self.archived(lineage).await else {
            return Ok(pgbackrest.catalog(Scope::Settled).await?);
        };
        let mut catalog = pgbackrest.catalog(scope).await?;
        catalog.ignore_pending(lineage, archived);
        // A network file system can show new files late on other hosts.
        catalog.archived = self.store.state().is_led_by(&self.me).then_some(archived).max(catalog.archived);
        Ok(catalog)
    }

    async fn archived(&self, lineage: &Lineage) -> Option<Lsn> {
        let state = self.store.state();
        let primary = &state.leadership.leader.as_ref()?.node;
        let position: ArchivePosition = if *primary == self.me {
            self.local.archiver.archived().await?
        } else {
            let (address, call) =
                (&state.members.get(primary)?.addresses.peers, PeerCall::Storage(StorageCall::Archived));
            call_agent_within(&self.peers, address, &call, POSITION_LIMIT).await.ok()?
        };
        (position.timeline == lineage.timeline).then_some(position.lsn)
    }

    /// Submits `change` until the store accepts or refuses it, and returns whether it was accepted. Giving up during
    /// an outage of the store would only repeat the work that led to the change.
    pub(super) async fn record(&self, change: BackupChange) -> bool {
        let command = Command { at_ms: clock::unix_ms(), by: self.me.clone(), change: change.into() };
        loop {
            let answer = timeout(SUBMIT_LIMIT, self.store.submit(command.clone())).await;
            if let Ok(Ok(state)) = &answer {
                let revision = state.revision;
                self.wait_until(move |snapshot| snapshot.state.revision >= revision).await;
                return true;
            }
            // Sleep after a refusal too, because it means that the snapshot is out of date.
            sleep(SUBMIT_RETRY_INTERVAL).await;
            if let Ok(Err(SubmitError::Refused(why))) = answer {
                tracing::debug!(%why, "the state store refused a change of the backup state");
                return false;
            }
        }
    }

    /// Waits until backups are enabled, and then for the next round of periodic tasks.
    pub(super) async fn next_round(&self) {
        self.wait_until_stored(|state| state.settings.backup.is_enabled()).await;
        self.shared.periodic.rest(Duration::ZERO).await;
    }

    /// Returns when the term or the repository differs from that of `state`.
    pub(super) async fn wait_until_superseded(&self, state: &ClusterState) {
        let known = (state.leadership.term, state.backups.since_ms);
        self.wait_until_stored(move |now| (now.leadership.term, now.backups.since_ms) != known).await;
    }

    pub(crate) async fn wait_until_stored(&self, holds: impl Fn(&ClusterState) -> bool) {
        let mut states = self.store.watch();
        while !holds(&self.store.state()) {
            if states.changed().await.is_err() {
                // The store has stopped, so the agent is about to exit.
                std::future::pending::<()>().await;
            }
        }
    }

    pub(super) async fn wait_until(&self, holds: impl Fn(&Snapshot) -> bool) {
        let mut snapshots = self.shared.snapshots();
        while !holds(&self.shared.snapshot()) {
            // The sender lives as long as `self`.
            let _ = snapshots.changed().await;
        }
    }
}

fn configure(local: &LocalServer, state: &ClusterState) -> BackupResult<Pgbackrest> {
    let (pgbackrest, settings) =
        (server::pgbackrest(local, state, &state.settings.backup), &state.settings.backup);
    if !settings.is_enabled() {
        os::durable::remove(&pgbackrest.config_file()).map_err(backup::Error::from)?;
        return Err(BackupError::Off);
    }
    pgbackrest.configure(settings, &local.site().dir.pgdata())?;
    Ok(pgbackrest)
}
