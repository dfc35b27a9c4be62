//! The actions of a standby cluster's member, which replicates from the source cluster.
//!
//! The source is probed again before the data directory is changed, because the last observation may be
//! stale.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::command::{Change, Command, StandbyChange};
use cluster::election_state::RebuildMethod;
use cluster::report::Progress;
use cluster::standby_cluster::{FollowAction, SourceServer};
use cluster::{Term, Timeline};
use failover::forecast::ClusterSnapshot;
use failover::standby_cluster::other_site;
use postgres::{CloneParams, Error, Result, SourceCredentials};
use tokio::time::{sleep, timeout};

use super::context::{ActionContext, precedes_replacement};
use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::standby_cluster::{password, probe_at};

const ANNOUNCEMENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ActionContext {
    pub(crate) async fn track(&self, term: Term, address: &str, action: FollowAction) -> Result<()> {
        let state = self.view.state();
        let follows = state.standby().filter(|_| state.leadership.term == term);
        let source = &follows.ok_or_else(|| Error::Canceled("the term has ended".into()))?.source;
        let password = password(&self.local, source).map_err(Error::Canceled)?;
        let access = self.local.sources.access("source", source, &password)?;
        self.local.sources.set_access(Some(access.clone()));
        self.promise_to_follow(term)?;
        match action {
            FollowAction::Stream => self.stream(term, &access, address).await,
            FollowAction::Restart => {
                self.local.lifecycle.stop_and_cut_off().await?;
                self.local.follower.follow(term, address).await
            }
            FollowAction::Rewind => self.rewind_to(&access, address).await,
            FollowAction::Clone => {
                let source = self.observe_source(&access, address).await.ok();
                if let Some(source) = &source {
                    self.save_diverged_wal(&source.lineage).await;
                }
                let source_params = self.source_params(address, source);
                let copy = self.local.rebuilder.copy_from(source_params, |p| self.report_progress(p));
                self.while_rebuilding(RebuildMethod::Clone, copy, precedes_replacement).await
            }
        }
    }

    /// Before the promotion in `term`, fails and demotes the cluster if its standby cluster has taken over.
    pub(crate) async fn yield_to_promoted_cluster(&self, term: Term) -> Result<()> {
        let (me, writable_ms) = (self.view.me(), self.shared.inbox.writable_ms.load(Ordering::Relaxed));
        let own_ms = clock::unix_ms().saturating_sub(writable_ms);
        let snapshot = self.shared.aged();
        let input = ClusterSnapshot { state: &self.view.state(), reports: &snapshot.reports };
        let Some(outage_ms) = other_site::outage_to_check(input, &me, own_ms) else { return Ok(()) };
        // Other members wait longer for a candidate that reports progress.
        let detail = "checking whether a standby cluster was promoted".to_string();
        self.report_progress(Progress { what: "pre-promote".to_string(), percent: None, detail });
        let began = Instant::now();
        while began.elapsed() < other_site::ANNOUNCEMENT_WAIT {
            let own = self.local.prober.probe().await.server.links.and_then(|links| links.announcement);
            let announcement = own.or_else(|| other_site::announcement(self.shared.aged().forecast_input()));
            if let Some(announcement) = announcement.filter(|one| other_site::must_yield(one, outage_ms)) {
                let change = Change::Standby(StandbyChange::Yield { term, to: announcement.cluster });
                let command = Command { at_ms: clock::unix_ms(), by: me, change };
                // If this fails, the promotion is retried and finds the announcement again.
                let _ = timeout(SUBMIT_LIMIT, self.store.submit(command)).await;
                return Err(Error::Canceled("a standby cluster has been promoted".into()));
            }
            sleep(ANNOUNCEMENT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn observe_source(&self, access: &SourceCredentials, address: &str) -> Result<SourceServer> {
        probe_at(&self.local, access, self.view.state().sysid, address).await.map_err(Error::Canceled)
    }

    fn source_params<'a>(&'a self, address: &'a str, server: Option<SourceServer>) -> CloneParams<'a> {
        CloneParams {
            timeline: server.map_or(Timeline(0), |s| s.lineage.timeline),
            ..self.clone_params(address, &self.replica)
        }
    }

    async fn stream(&self, term: Term, access: &SourceCredentials, address: &str) -> Result<()> {
        let again = self.replica_methods().has_archive() && self.local.follower.follows_in(term);
        self.local.follower.follow(term, address).await?;
        if again {
            let source_params = self.source_params(address, self.observe_source(access, address).await.ok());
            self.catch_up_from_archive(term, source_params).await;
        }
        Ok(())
    }

    async fn rewind_to(&self, access: &SourceCredentials, address: &str) -> Result<()> {
        let (own, before) =
            (self.local.scanner.wal_end().await?, self.observe_source(access, address).await?);
        if !(before.primary
            && before.checkpointed
            && self.view.state().must_rewind_to(&before, &own.lineage, own.end))
        {
            return Err(Error::Canceled("the state of the source cluster has changed".into()));
        }
        self.save_diverged_wal(&before.lineage).await;
        let rewind = async {
            let sysid = self
                .local
                .rebuilder
                .rewind(address, None, &before.lineage, |p| self.report_progress(p))
                .await?;
            // A proxy keeps a session alive across a failover, so the files could have come from two servers.
            if self.observe_source(access, address).await?.lineage != before.lineage {
                return Err(Error::BadCopy(
                    "the primary of the source cluster changed during the rewind".into(),
                ));
            }
            Ok(sysid)
        };
        let unconnected = |e: &Error| matches!(e, Error::ProgramFailed { .. }) && !e.is_data_fault();
        self.while_rebuilding(RebuildMethod::Rewind, rewind, unconnected).await
    }
}
