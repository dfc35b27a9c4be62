//! The steps of actions that involve backups and the WAL archive.
//!
//! An archive failure never fails an action, because availability must not depend on the archive.

use std::sync::Arc;
use std::time::Duration;

use cluster::report::ServerState;
use cluster::{Lsn, NodeId, Term, Timeline};
use failover::forecast::may_discard;
use host_config::replica::{self, ReplicaSection};
use postgres::{ArchivePosition, CloneMethod, CloneParams, LocalServer, ReplicaMethods};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::context::ActionContext;
use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::rpc::{PeerCall, StorageCall, call_agent};

/// How long a new primary waits for another member's archived position.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn replica_methods(config: &ReplicaSection) -> ReplicaMethods {
    let method = |method: &replica::ReplicaMethod| match method {
        replica::ReplicaMethod::Basebackup => CloneMethod::Basebackup,
        replica::ReplicaMethod::Incremental => CloneMethod::Incremental(config.incremental_base.clone()),
        replica::ReplicaMethod::Pgbackrest => CloneMethod::Pgbackrest(config.pgbackrest.clone()),
        replica::ReplicaMethod::Command => CloneMethod::Command(config.command.clone()),
    };
    ReplicaMethods {
        methods: config.methods.iter().map(method).collect(),
        limit: config.limit_s.map(Duration::from_secs),
        tablespaces: config.tablespaces.clone(),
        pgbackrest: config.pgbackrest.clone(),
        prefetches: false,
        restore_command: config.restore_command.clone(),
    }
}

/// Keeps this member's archived position current for as long as the agent runs.
pub(crate) async fn track_archived_position(
    local: Arc<LocalServer>,
    shared: Arc<SharedSnapshot>,
    me: NodeId,
) {
    loop {
        shared.periodic.rest(Duration::ZERO).await;
        local.archiver.refresh_archive_gaps();
        if let Err(why) = update_position(&local, &shared.snapshot(), &me).await {
            tracing::debug!(%why, "could not update the archived WAL position");
        }
    }
}

pub(super) async fn update_position(
    local: &LocalServer,
    snapshot: &Snapshot,
    me: &NodeId,
) -> postgres::Result<()> {
    let leader = snapshot.state.leadership.leader.as_ref().map(|leader| &leader.node);
    let Some((report, _)) = leader.and_then(|node| snapshot.reports.get(node)) else { return Ok(()) };
    let Some((server, leading)) = report.server.as_ref().zip(report.leading.as_ref()) else { return Ok(()) };
    let timeline = server.lineage.timeline;
    // A new primary reports no archived position until it takes over archiving, which happens before its
    // first checkpoint.
    if server.state != ServerState::Primary || !(leading.checkpointed || leading.archived.is_some()) {
        Ok(())
    } else if leader == Some(me) {
        local.archiver.track_archiving(timeline, server.end).await
    } else {
        local
            .archiver
            .follow_archiving(
                leading.archived.map(|lsn| ArchivePosition { timeline, lsn }),
                leading.archiving.as_deref(),
            )
            .await
    }
}

impl ActionContext {
    /// The parameters for cloning from the server at `address`.
    pub(crate) fn clone_params<'a>(&self, address: &'a str, replica: &'a ReplicaMethods) -> CloneParams<'a> {
        let state = self.view.state();
        let timeline = state.election().map_or(Timeline(0), |e| e.tli);
        let (sysid, rate_mb) = (state.sysid, state.settings.clone_rate_mb);
        let is_needed = state.member_id(&self.view.me()).is_some_and(|me| state.is_needed(&me));
        let (snapshot, me) = (self.shared.aged(), self.view.me());
        let own = snapshot.reports.get(&me).and_then(|(report, _)| report.server.as_ref());
        let may_discard =
            may_discard(snapshot.forecast_input(), &me) || own.is_some_and(|own| state.is_superseded(own));
        CloneParams {
            address,
            timeline,
            sysid,
            rate_mb,
            is_needed,
            may_discard,
            allows_invalid_pages: false,
            replica,
        }
    }

    /// Fetches missing WAL from the archive. If that fails, the standby is re-cloned later.
    pub(crate) async fn catch_up(&self, term: Term, address: &str) {
        let replica = self.replica_methods();
        let params = self.clone_params(address, &replica);
        // Check the term after `clone_params` has read the timeline, to ensure that the timeline belongs to
        // `term`.
        if self.view.state().leadership.term != term {
            return;
        }
        self.catch_up_from_archive(term, params).await;
    }

    /// Whether the server at `address` is known to lack WAL that this standby needs and cannot get elsewhere.
    pub(super) async fn is_wal_missing_on(&self, address: &str) -> bool {
        // It is normal for a delayed standby not to stream for days.
        let is_delayed = self.view.state().members.get(&self.view.me()).is_some_and(|m| m.tags.delay_s > 0);
        if is_delayed || self.replica_methods().has_archive() {
            return false;
        }
        let Ok(Some(segment)) = self.local.rebuilder.segment_missing_on(address).await else { return false };
        tracing::warn!(
            segment,
            "{address} lacks WAL that this standby needs, and this host reads no archive"
        );
        true
    }

    pub(crate) async fn catch_up_from_archive(&self, term: Term, params: CloneParams<'_>) {
        if let Err(why) = self.local.rebuilder.catch_up(term, params, |p| self.report_progress(p)).await {
            tracing::warn!(%why, "the standby could not catch up from the WAL archive");
        }
    }

    /// Queues the WAL segments that former primaries left unarchived. This must precede the first checkpoint,
    /// which could remove them. Steps that read the archive run in the background.
    pub(crate) async fn close_archive_gaps(&self) -> postgres::Result<()> {
        let state = self.view.state();
        let Some(timeline) = state.election().map(|e| e.tli) else { return Ok(()) };
        let mut unarchived = None;
        if self.local.archiver.archives_as_primary().await? {
            match self.inherit_archiving(timeline).await {
                Ok(known) => unarchived = known,
                Err(why) => self.local.archiver.note_unknown_gap(timeline, &why),
            }
        } else {
            self.local.archiver.follow_archiving(None, None).await?;
        }
        // WAL from before the first backup is of no use in the backup repository.
        let has_backup = state.backups.backup.last_success.is_some();
        let replica = if has_backup { self.replica_methods() } else { self.replica.clone() };
        // The search for gaps runs backward, so prefetching later segments would not help.
        let replica = ReplicaMethods { prefetches: false, ..replica };
        let (local, mut agreed) = (self.local.clone(), self.store.watch());
        self.runtime.spawn(async move {
            tokio::select! {
                _ = agreed.wait_for(|now| now.leadership.term > state.leadership.term) => {}
                closed = local.archiver.close_archive_gaps(timeline, unarchived, &replica) => if let Err(why) = closed {
                    tracing::warn!(%why, "could not verify that all WAL from before the promotion is archived");
                },
            }
        });
        Ok(())
    }

    /// Takes over WAL archiving from the former primary. Every reachable member is asked for its archived
    /// position, because the former primary's last report may be out of date.
    async fn inherit_archiving(&self, timeline: Timeline) -> postgres::Result<Option<Lsn>> {
        let (snapshot, me, mut asked) = (self.shared.aged(), self.view.me(), JoinSet::new());
        for (node, member) in &snapshot.state.members {
            if *node != me
                && snapshot.forecast_input().alive(node).is_some_and(|report| report.server.is_some())
            {
                let (peers, address) = (self.peers.clone(), member.addresses.peers.clone());
                asked.spawn(async move {
                    let call = PeerCall::Storage(StorageCall::Archived);
                    let answer = call_agent::<Option<ArchivePosition>>(&peers, &address, &call);
                    timeout(QUERY_TIMEOUT, answer).await.ok()?.ok()?
                });
            }
        }
        let mut reported: Vec<ArchivePosition> = asked.join_all().await.into_iter().flatten().collect();
        reported.extend(self.local.archiver.archived().await);
        self.local.archiver.inherit_archiving(timeline, &reported).await
    }
}
