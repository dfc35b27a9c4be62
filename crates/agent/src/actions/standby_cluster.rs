//! The actions of a standby cluster's member, which replicates from the source cluster.
//!
//! The source is probed again before the data directory is changed, because the last observation may be
//! stale.

use cluster::election_state::RebuildMethod;
use cluster::standby_cluster::{FollowAction, SourceServer};
use cluster::{Term, Timeline};
use postgres::{CloneParams, Error, Result, SourceCredentials};

use super::context::{ActionContext, precedes_replacement};
use crate::standby_cluster::{password, probe_at};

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
        if !(before.primary && before.checkpointed && before.has_left(&own.lineage, own.end)) {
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
