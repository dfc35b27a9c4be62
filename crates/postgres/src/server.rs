//! The interface through which the agent acts on its PostgreSQL server.

use std::sync::Arc;
use std::time::Duration;

use cluster::report::Progress;
use cluster::standby_cluster::{Source, SourceServer};
use cluster::{Lineage, Lsn, MemberId, SyncRule, Term, Timeline};
use wal::WalPosition;
use wal::fetch::StagedWal;

use crate::archive::{Archived, Archiver, PausedArchiver};
use crate::config::ServerConfig;
use crate::config::replica::ReplicaMethods;
use crate::error::{Error, Result};
use crate::instance::{Failures, Instance, LastSeen, Site, WalScanner};
use crate::lifecycle::{self, Follower, Lifecycle, PromoteOrder, Promoter};
use crate::observe::probe::{Probe, ProbedParts, Prober};
use crate::observe::stats::{self, StatsReader};
use crate::rebuild::{CopyOrder, Rebuilder};
use crate::replication::failover_slots::FailoverSlots;
use crate::replication::pacing::Pacer;
use crate::replication::slot_copies::{LogicalSlot, SlotCopies};
use crate::replication::slots::{self, SlotNeed};
use crate::replication::source::{Access, Sources};
use crate::replication::sync_standbys::SyncStandbys;
use crate::secrets::Password;
use crate::settings::Settings;
use crate::settings::pending::PendingRestart;
use crate::settings::roles::{Roles, Superuser};
use crate::settings::validate::Validation;

/// The PostgreSQL server on this host.
///
/// Every action may be repeated, and one that is cancelled leaves a state from which the next can
/// continue. This type only connects the parts that do the work and own the state, and forwards to them.
pub struct LocalServer {
    pg: Arc<Instance>,
    failures: Arc<Failures>,
    scanner: Arc<WalScanner>,
    settings: Arc<Settings>,
    roles: Roles,
    archiver: Arc<Archiver>,
    slot_copies: Arc<SlotCopies>,
    failover_slots: Arc<FailoverSlots>,
    sync: Arc<SyncStandbys>,
    pacer: Arc<Pacer>,
    sources: Arc<Sources>,
    lifecycle: Arc<Lifecycle>,
    follower: Arc<Follower>,
    promoter: Promoter,
    rebuilder: Rebuilder,
    prober: Prober,
}

impl LocalServer {
    /// Takes charge of the server at `site`, without touching it yet.
    #[must_use]
    pub fn new(site: Site, config: ServerConfig) -> LocalServer {
        let pg = Arc::new(Instance::new(site, config));
        let failures = Arc::new(Failures::new(pg.clone()));
        let last_seen = Arc::new(LastSeen::default());
        let scanner = Arc::new(WalScanner::new(pg.clone(), last_seen.clone()));
        let pending = Arc::new(PendingRestart::new(pg.clone()));
        let settings = Arc::new(Settings::new(pg.clone(), pending.clone()));
        let roles = Roles::new(pg.clone());
        let archiver = Arc::new(Archiver::load(pg.clone()));
        let slot_copies = Arc::new(SlotCopies::new(pg.clone(), settings.clone()));
        let failover_slots = Arc::new(FailoverSlots::new(pg.clone()));
        let sync = Arc::new(SyncStandbys::new(pg.clone(), settings.clone()));
        let pacer = Arc::new(Pacer::default());
        let sources = Arc::new(Sources::new(pg.clone()));
        let lifecycle = Arc::new(Lifecycle::new(
            pg.clone(),
            failures.clone(),
            last_seen.clone(),
            scanner.clone(),
            settings.clone(),
            sync.clone(),
            slot_copies.clone(),
        ));
        let follower = Arc::new(Follower::new(
            pg.clone(),
            scanner.clone(),
            sync.clone(),
            sources.clone(),
            lifecycle.clone(),
        ));
        let promoter =
            Promoter::new(pg.clone(), scanner.clone(), settings.clone(), sync.clone(), lifecycle.clone());
        let rebuilder =
            Rebuilder::new(pg.clone(), scanner.clone(), sources.clone(), lifecycle.clone(), follower.clone());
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
        LocalServer {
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
    pub fn site(&self) -> &Site {
        &self.pg.site
    }

    /// Sets this node's member id once it is known.
    pub fn set_member(&self, me: Option<MemberId>) {
        self.pg.set_member(me);
    }

    /// Sets the configuration for the next start or reload.
    pub fn set_config(&self, config: ServerConfig) {
        self.pg.set_config(config);
    }

    /// The configuration that the server is to have.
    #[must_use]
    pub fn config(&self) -> ServerConfig {
        self.pg.config()
    }
}

/// Start, stop and promotion.
impl LocalServer {
    /// Starts the server as a standby without an upstream.
    pub async fn start_cut(&self) -> Result<()> {
        self.lifecycle.start_cut().await
    }

    /// Shuts the server down, and kills it if the shutdown stalls.
    pub async fn stop(&self) -> Result<()> {
        self.lifecycle.stop().await
    }

    /// Shuts the server down after a checkpoint, if `pid` is still its postmaster.
    pub async fn stop_that(&self, pid: u32, tell: impl Fn(Progress)) -> Result<()> {
        self.lifecycle.stop_that(pid, tell).await
    }

    /// Stops the server and removes an incomplete record from the end of its WAL.
    pub async fn stop_and_cut_off(&self) -> Result<()> {
        self.lifecycle.stop_and_cut_off().await
    }

    /// Kills all server processes and makes the next start that of a standby.
    pub async fn kill_tree(&self) -> Result<()> {
        self.lifecycle.kill_tree().await
    }

    /// Shuts the primary down for a switchover. `None` if the shutdown stalled and it was killed.
    pub async fn shut_down_for_handover(&self, stall_limit: Duration) -> Result<Option<WalPosition>> {
        self.lifecycle.shut_down_for_handover(stall_limit).await
    }

    /// Makes the next start of a promoted server that of a standby.
    pub fn start_as_standby_next(&self) -> Result<()> {
        self.lifecycle.start_as_standby_next()
    }

    /// Writes lowered limits into the WAL of a cleanly stopped server. Returns whether it did.
    pub async fn lower_limits(&self) -> Result<bool> {
        lifecycle::lower_limits(&self.pg, &self.scanner, &self.settings, &self.lifecycle).await
    }

    /// Moves WAL fetched from another member into `pg_wal`, up to `to` on `lineage`.
    pub async fn put_in_place(&self, stage: StagedWal, lineage: Lineage, to: Lsn) -> Result<()> {
        self.lifecycle.put_in_place(stage, lineage, to).await
    }

    /// Streams from the leader of `term` at `address`, starting the server if it is down.
    pub async fn follow(&self, term: Term, address: &str) -> Result<()> {
        self.follower.follow(term, address).await
    }

    /// Whether the server was told to follow in `term` and has not been cut off since.
    #[must_use]
    pub fn follows_in(&self, term: Term) -> bool {
        self.follower.follows_in(term)
    }

    /// Cuts the standby off, so that it receives and acknowledges no more WAL (C-5).
    pub async fn cut(&self) -> Result<()> {
        self.follower.cut().await
    }

    /// Updates the password with which the standby logs in to its leader.
    pub async fn renew_credential(&self) -> Result<()> {
        lifecycle::renew_credential(&self.pg).await
    }

    /// Promotes the standby if `validate` accepts its next transaction id; kills it on a wrong timeline.
    pub async fn promote<F, W>(&self, order: PromoteOrder, validate: F) -> Result<()>
    where
        F: FnOnce(u64) -> W,
        W: Future<Output = Result<()>>,
    {
        self.promoter.promote(order, validate).await
    }

    /// Runs a checkpoint.
    pub async fn checkpoint(&self) -> Result<()> {
        self.pg.checkpoint().await
    }

    /// Runs two checkpoints, so that a shutdown is quick.
    pub async fn prepare(&self, tell: impl Fn(Progress)) -> Result<()> {
        self.pg.prepare(tell).await
    }
}

/// Replication.
impl LocalServer {
    /// Writes a WAL record and waits until the standbys of `rule` have flushed it. Returns its end.
    pub async fn barrier(&self, rule: &SyncRule, limit: Duration) -> Result<Lsn> {
        self.sync.barrier(rule, limit).await
    }

    /// Puts `to` in force. Returns a position up to which the standbys of `to` have all WAL.
    pub async fn change_rule(&self, from: &SyncRule, to: &SyncRule) -> Result<Lsn> {
        self.sync.change_rule(from, to).await
    }

    /// Creates, advances and drops the physical slots of the other members.
    pub async fn keep_slots(&self, wanted: &SlotNeed) -> Result<()> {
        slots::keep_slots(&self.pg, &self.archiver, wanted).await
    }

    /// The primary's logical slots, for standbys to copy (PostgreSQL 11 to 16).
    pub async fn logical_slots(&self) -> Result<Vec<LogicalSlot>> {
        self.slot_copies.logical_slots().await
    }

    /// On a standby: advances or drops the copies of `originals`, and notes the missing ones.
    pub async fn keep_slot_copies(&self, originals: &[LogicalSlot]) -> Result<()> {
        self.slot_copies.keep_slot_copies(originals).await
    }

    /// Forgets the slot copies that wait for a restart.
    pub fn forget_uncopied_slots(&self) {
        self.slot_copies.forget_uncopied_slots();
    }

    /// The logical slots on this server that survive a failover.
    pub async fn slot_names(&self) -> Result<Vec<String>> {
        self.slot_copies.slot_names().await
    }

    /// The primary's slots that standbys synchronize (PostgreSQL 17 and later).
    pub async fn failover_slots(&self) -> Result<Vec<String>> {
        self.failover_slots.failover_slots().await
    }

    /// On a standby: drops old slots that block `originals`, and notes the missing copies.
    pub async fn keep_failover_slots(&self, originals: &[String]) -> Result<()> {
        self.failover_slots.keep_failover_slots(originals).await
    }

    /// Forgets which failover slots have no copy.
    pub fn forget_unsynced_slots(&self) {
        self.failover_slots.forget_unsynced_slots();
    }

    /// Sets the rate of new base backups to members in MB/s; 0 means no limit.
    pub fn set_copy_rate(&self, rate_mb: u32) {
        self.pacer.set_copy_rate(rate_mb);
    }

    /// Writes the files for logins at `source`. Concurrent callers must use different names.
    pub fn access(&self, name: &str, source: &Source, password: &Password) -> Result<Access> {
        self.sources.access(name, source, password)
    }

    /// Sets the credentials that are used for the addresses of the source cluster.
    pub fn set_access(&self, access: Option<Access>) {
        self.sources.set_access(access);
    }

    /// Queries the role, history and WAL range of the source's server at `address`.
    pub async fn sight(&self, access: &Access, address: &str) -> Result<SourceServer> {
        self.sources.sight(access, address).await
    }
}

/// Rebuilding the data directory.
impl LocalServer {
    /// Creates a data directory that starts as a standby.
    pub async fn initdb(&self) -> Result<()> {
        self.rebuilder.initdb().await
    }

    /// Rewinds to the history of the leader at `address`. Returns the system identifier.
    pub async fn rewind(&self, address: &str, keep_from: Lsn, tell: impl Fn(Progress)) -> Result<u64> {
        self.rebuilder.rewind(address, keep_from, tell).await
    }

    /// Re-clones the data directory. Returns the system identifier.
    pub async fn copy_from(&self, order: CopyOrder<'_>, tell: impl Fn(Progress)) -> Result<u64> {
        self.rebuilder.copy_from(order, tell).await
    }

    /// Why this host could not store a new copy of the primary at `address`, if there is a reason.
    pub async fn copy_obstacle(
        &self,
        address: &str,
        replica: &ReplicaMethods,
        may_discard: bool,
    ) -> Result<Option<Error>> {
        self.rebuilder.copy_obstacle(address, replica, may_discard).await
    }

    /// Feeds the standby from the WAL archive until its upstream can serve it.
    pub async fn catch_up(&self, term: Term, order: CopyOrder<'_>, tell: impl Fn(Progress)) -> Result<()> {
        self.rebuilder.catch_up(term, order, tell).await
    }
}

/// WAL archiving.
impl LocalServer {
    /// Whether the server archives only while it is the primary.
    pub async fn archives_as_primary(&self) -> Result<bool> {
        self.archiver.archives_as_primary().await
    }

    /// How far the WAL is known to be archived.
    pub async fn archived(&self) -> Option<Archived> {
        self.archiver.archived().await
    }

    /// On a standby: records the primary's archived position.
    pub async fn follow_archiving(&self, archived: Option<Archived>) -> Result<()> {
        self.archiver.follow_archiving(archived).await
    }

    /// On a new primary: queues unarchived segments. Returns where they begin, if that is known.
    pub async fn inherit_archiving(&self, timeline: Timeline, reported: &[Archived]) -> Result<Option<Lsn>> {
        self.archiver.inherit_archiving(timeline, reported).await
    }

    /// On a new primary: queues the files that `inherit_archiving` does not cover.
    pub async fn close_archive_gaps(
        &self,
        timeline: Timeline,
        unarchived: Option<Lsn>,
        replica: &ReplicaMethods,
    ) -> Result<()> {
        self.archiver.close_archive_gaps(timeline, unarchived, replica).await
    }

    /// On the primary: advances the archived position and unblocks the archiver.
    pub async fn track_archiving(&self, timeline: Timeline, end: Lsn) -> Result<()> {
        self.archiver.track_archiving(timeline, end).await
    }

    /// Records a possible gap after `inherit_archiving` has failed.
    pub fn note_unknown_gap(&self, timeline: Timeline, why: &Error) {
        self.archiver.note_unknown_gap(timeline, why);
    }

    /// Rereads the recorded gaps.
    pub fn refresh_archive_gaps(&self) {
        self.archiver.refresh_archive_gaps();
    }

    /// Pauses the archiver until the result is dropped.
    #[must_use]
    pub fn pause_archiver(&self) -> PausedArchiver {
        self.archiver.pause_archiver()
    }
}

/// Settings and roles.
impl LocalServer {
    /// Writes the configuration files and reloads if they changed, or in any case with `again`.
    pub async fn keep_configured(&self, again: bool) -> Result<()> {
        self.settings.keep_configured(again).await
    }

    /// Reverts overrides of the settings that Tanist owns. Returns whether there was anything to do.
    pub async fn take_back_overrides(&self) -> Result<bool> {
        self.settings.take_back_overrides().await
    }

    /// Has PostgreSQL validate a configuration without putting it in force.
    pub async fn judge(&self, asked: ServerConfig) -> Result<Validation> {
        self.settings.validate(asked).await
    }

    /// Whether access rules that were written for validation may still be on disk.
    #[must_use]
    pub fn owes_access(&self) -> bool {
        self.settings.owes_access()
    }

    /// Whether the server shows no notice to a linked cluster, and would show none after a start.
    pub async fn has_withdrawn(&self) -> Result<bool> {
        self.settings.has_withdrawn().await
    }

    /// Creates or updates Tanist's roles on a promoted server.
    pub async fn ensure_roles(&self) -> Result<()> {
        self.roles.ensure_roles().await
    }

    /// Gives the roles their current passwords. Returns `false` on a standby.
    pub async fn settle_roles(&self) -> Result<bool> {
        self.roles.settle_roles().await
    }

    /// On the primary: restores Tanist's roles and database if they were changed.
    pub async fn repair_objects(&self) -> Result<()> {
        self.roles.repair_objects().await
    }

    /// Creates a link's role, or with `renew` changes its password. `false` if nothing was changed.
    pub async fn make_link_role(&self, role: &str, verifier: &str, renew: bool) -> Result<bool> {
        self.roles.make_link_role(role, verifier, renew).await
    }

    /// Whether the superuser's password is Tanist's, and which clients use that role.
    pub async fn superuser(&self) -> Result<Superuser> {
        self.roles.superuser().await
    }

    /// Terminates sessions that may have used replaced passwords. Returns their number.
    pub async fn end_strangers(&self, members: &[MemberId], superusers: bool) -> Result<usize> {
        self.roles.end_strangers(members, superusers).await
    }
}

/// Observation.
impl LocalServer {
    /// Reports the state of the server, also when it is down or cannot be queried.
    pub async fn probe(&self) -> Probe {
        self.prober.probe().await
    }

    /// Probes the server and delivers the result before the next probe begins.
    pub async fn probe_in_order<T>(&self, deliver: impl FnOnce(Probe) -> T) -> T {
        self.prober.probe_in_order(deliver).await
    }

    /// Finds the end of the WAL and makes it durable. The server must not be receiving WAL.
    pub async fn wal_end(&self) -> Result<WalPosition> {
        self.scanner.wal_end().await
    }

    /// The server's timeline history according to its files.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.pg.lineage()
    }

    /// Terminates the sessions that block replay. Returns their number.
    pub async fn end_recovery_conflicts(&self) -> Result<usize> {
        self.prober.end_recovery_conflicts().await
    }

    /// Opens a connection for reading statistics.
    pub async fn gauge(&self) -> Result<StatsReader> {
        stats::gauge(&self.pg).await
    }

    /// The size of all databases.
    pub async fn database_bytes(&self) -> Result<u64> {
        stats::database_bytes(&self.pg).await
    }

    /// Records how an action ended, so that probes report a file error.
    pub fn note_action(&self, failed: Option<&Error>) {
        self.failures.note_action(failed);
    }

    /// Records how a rewind or clone ended, so that probes report a failure.
    pub fn note_rebuild(&self, failed: Option<&Error>) {
        self.failures.note_rebuild(failed);
    }
}
