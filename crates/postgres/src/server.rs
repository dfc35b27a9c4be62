//! Connects the parts through which the agent acts on its PostgreSQL server.

use std::sync::Arc;

use crate::archive::Archiver;
use crate::config::ServerConfig;
use crate::error::Result;
use crate::instance::{FailureTracker, Instance, LastSeen, ServerEnvironment, WalScanner};
use crate::lifecycle::{Follower, Lifecycle, Promoter};
use crate::observe::probe::{ProbedParts, Prober};
use crate::rebuild::Rebuilder;
use crate::replication::failover_slots::FailoverSlots;
use crate::replication::pacing::Pacer;
use crate::replication::slot_copies::SlotCopies;
use crate::replication::slots::{self, SlotNeed};
use crate::replication::source::SourceConnector;
use crate::replication::sync_standbys::SyncStandbys;
use crate::replication::warming::{Loader, Prefetcher};
use crate::settings::ConfigManager;
use crate::settings::pending::PendingRestart;
use crate::settings::roles::Roles;

/// The PostgreSQL server on this host.
///
/// Every action may be repeated, and one that is cancelled leaves a state from which the next can
/// continue. This type only connects the parts that do the work and own the state.
pub struct LocalServer {
    /// The server's files, processes and configuration.
    pub pg: Arc<Instance>,
    /// Why the server or an action last failed.
    pub failures: Arc<FailureTracker>,
    /// Finds the end of the WAL.
    pub scanner: Arc<WalScanner>,
    /// Writes, reloads and validates the configuration.
    pub settings: Arc<ConfigManager>,
    /// Maintains Tanist's roles.
    pub roles: Roles,
    /// Keeps the WAL archive complete across failovers.
    pub archiver: Arc<Archiver>,
    /// Copies logical slots to standbys (PostgreSQL 11 to 16).
    pub slot_copies: Arc<SlotCopies>,
    /// Tracks the slots that standbys synchronize (PostgreSQL 17 and later).
    pub failover_slots: Arc<FailoverSlots>,
    /// Changes the synchronous standbys and verifies that the change has taken effect.
    pub sync: Arc<SyncStandbys>,
    /// Limits the rate of base backups.
    pub pacer: Arc<Pacer>,
    /// Warms the cache of a switchover's target.
    pub page_loader: Loader,
    /// Keeps the cache of a standby warm.
    pub prefetcher: Prefetcher,
    /// Connects to upstream servers: the primary, or the servers of a standby cluster's source.
    pub sources: Arc<SourceConnector>,
    /// Starts and stops the server.
    pub lifecycle: Arc<Lifecycle>,
    /// Connects the standby to a primary, or disconnects it.
    pub follower: Arc<Follower>,
    /// Promotes the standby.
    pub promoter: Promoter,
    /// Creates, rewinds and re-clones the data directory.
    pub rebuilder: Rebuilder,
    /// Reports the state of the server.
    pub prober: Prober,
}

impl LocalServer {
    /// Creates the components that manage the local server. Does not start or change the server.
    #[must_use]
    pub fn new(site: ServerEnvironment, config: ServerConfig) -> Self {
        let pg = Arc::new(Instance::new(site, config));
        let failures = Arc::new(FailureTracker::new(pg.clone()));
        let last_seen = Arc::new(LastSeen::default());
        let scanner = Arc::new(WalScanner::new(pg.clone(), last_seen.clone()));
        let pending = Arc::new(PendingRestart::new(pg.clone()));
        let settings = Arc::new(ConfigManager::new(pg.clone(), pending.clone()));
        let roles = Roles::new(pg.clone());
        let archiver = Arc::new(Archiver::load(pg.clone()));
        let slot_copies = Arc::new(SlotCopies::new(pg.clone(), settings.clone()));
        let failover_slots = Arc::new(FailoverSlots::new(pg.clone(), settings.clone()));
        let sync = Arc::new(SyncStandbys::new(pg.clone(), settings.clone()));
        let pacer = Arc::new(Pacer::default());
        let sources = Arc::new(SourceConnector::new(pg.clone()));
        let lifecycle = Arc::new(Lifecycle::new(
            pg.clone(),
            failures.clone(),
            last_seen.clone(),
            scanner.clone(),
            settings.clone(),
            sync.clone(),
            slot_copies.clone(),
        ));
        let follower = Arc::new(Follower::new(sources.clone(), lifecycle.clone()));
        let promoter = Promoter::new(lifecycle.clone(), failover_slots.clone());
        let rebuilder = Rebuilder::new(sources.clone(), lifecycle.clone(), follower.clone());
        let parts = ProbedParts {
            failures: failures.clone(),
            last_seen,
            scanner: scanner.clone(),
            pending,
            archiver: archiver.clone(),
            slot_copies: slot_copies.clone(),
            failover_slots: failover_slots.clone(),
            sync: sync.clone(),
            pacer: pacer.clone(),
        };
        let prober = Prober::new(pg.clone(), parts);
        Self {
            page_loader: Loader::new(pg.clone()),
            prefetcher: Prefetcher::new(pg.clone()),
            pg,
            failures,
            scanner,
            settings,
            roles,
            archiver,
            slot_copies,
            failover_slots,
            sync,
            pacer,
            sources,
            lifecycle,
            follower,
            promoter,
            rebuilder,
            prober,
        }
    }

    /// The server's directories, programs, user and guard.
    #[must_use]
    pub fn site(&self) -> &ServerEnvironment {
        &self.pg.site
    }

    /// Creates, advances and drops the physical slots of the other members.
    pub async fn keep_slots(&self, wanted: &SlotNeed) -> Result<()> {
        slots::keep_slots(&self.pg, &self.archiver, wanted).await
    }
}
