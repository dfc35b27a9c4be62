//! Where deeds meet backups and the WAL archive.
//!
//! Never lets a deed fail over the archive: a cluster must not depend on one.

use std::time::Duration;

use api::replica::{self, Replica};
use cluster::{Term, Timeline};
use failover::Event;
use postgres::perform::{CopyOrder, Means, Method};

use crate::executor::Tools;

/// A host's `[replica]`, as its hands take it.
pub(crate) fn means(config: &Replica) -> Means {
    let method = |method: &replica::Method| match method {
        replica::Method::Basebackup => Method::Basebackup,
        replica::Method::Incremental => Method::Incremental(config.incremental_base.clone()),
        replica::Method::Pgbackrest => Method::Pgbackrest(config.pgbackrest.clone()),
        replica::Method::Command => Method::Command(config.command.clone()),
    };
    Means {
        methods: config.methods.iter().map(method).collect(),
        limit: Duration::from_secs(config.limit_s),
        tablespaces: config.tablespaces.clone(),
        pgbackrest: config.pgbackrest.clone(),
        restore_command: config.restore_command.clone(),
    }
}

impl Tools {
    /// For a server that is to follow the one at `address`.
    pub(crate) fn copy_order<'a>(&'a self, address: &'a str) -> CopyOrder<'a> {
        let state = self.source.state();
        let timeline = state.election().map_or(Timeline(0), |e| e.tli);
        let (sysid, rate_mb) = (state.sysid, state.settings.clone_rate_mb);
        let is_needed = state.member_id(&self.source.me()).is_some_and(|me| state.is_needed(&me));
        CopyOrder { address, timeline, sysid, rate_mb, is_needed, replica: &self.replica }
    }

    /// Where the archive does not help, the standby is stranded and copied anew, as without one.
    pub(crate) async fn catch_up(&self, term: Term, address: &str) {
        let order = self.copy_order(address);
        // Read after the timeline, which is then known to be that of the term that we have promised.
        if self.source.state().ctl.term != term {
            return;
        }
        let tell = |progress| self.tell(Event::Progress(Some(progress)));
        if let Err(why) = self.hands.catch_up(term, order, tell).await {
            tracing::warn!(%why, "the standby could not catch up from the WAL archive");
        }
    }

    /// Beside the deeds of a new leader, which must not wait for an archive.
    pub(crate) fn close_archive_gaps(&self) {
        let state = self.source.state();
        let Some(timeline) = state.election().map(|e| e.tli) else { return };
        let (hands, replica, mut agreed) = (self.hands.clone(), self.replica.clone(), self.store.watch());
        self.runtime.spawn(async move {
            tokio::select! {
                _ = agreed.wait_for(|now| now.ctl.term > state.ctl.term) => {}
                closed = hands.close_archive_gaps(timeline, &replica) => if let Err(why) = closed {
                    tracing::warn!(%why, "whether the WAL archive has all from before the promotion is not known");
                },
            }
        });
    }
}
