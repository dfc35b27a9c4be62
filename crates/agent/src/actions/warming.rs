//! Prepares the cache of a switchover's target before any client is held: it loads the primary's cached pages, and
//! writes its own dirty ones.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::NodeId;
use cluster::report::Progress;
use futures_util::future::join;
use postgres::restartpoint;
use postgres::warming::{BATCH_GROUPS_MAX, HotPages};
use tokio::time::sleep;

use super::context::ActionContext;
use crate::rpc::{PeerCall, SLOW_CALL_LIMIT, StorageCall, call_agent_within};

/// How soon warming ends once it has become useless or would delay something.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl ActionContext {
    /// Never fails, because a cold target is no reason to refuse a switchover.
    pub(super) async fn warm_target(&self) {
        let (state, began) = (self.view.state(), Instant::now());
        let limit = Duration::from_secs(state.settings.switchover_warming_s.into());
        let Some(target) = self.target_to_warm().filter(|_| !limit.is_zero()) else { return };
        let address = state.members.get(&target).map_or("", |member| member.addresses.peers.as_str());
        let interrupted = async {
            while began.elapsed() < limit && self.target_to_warm().as_ref() == Some(&target) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let mut loaded_mb = 0;
        let load = async {
            if let Err(why) = self.send_hot_pages(&target, address, limit, &mut loaded_mb).await {
                tracing::warn!(%why, "could not warm the cache of {target}; the switchover continues");
            }
            let detail = format!("writing dirty buffers on {target}");
            self.report_progress(Progress { what: "warming".into(), percent: None, detail });
        };
        let write = async {
            if let Err(why) = self.request_restartpoint(address).await {
                tracing::info!(%why, "{target} has not completed a restartpoint; the switchover continues");
            }
        };
        tokio::select! {
            _ = join(load, write) => {}
            () = interrupted => tracing::info!("stopped warming the cache of {target} early"),
        }
        tracing::info!("loaded {loaded_mb} MB on {target} in {:.1?}", began.elapsed());
    }

    /// The reachable target of the current switchover, unless this host is being stopped.
    fn target_to_warm(&self) -> Option<NodeId> {
        let target = self.view.state().leadership.target.as_ref()?.to.clone()?;
        let is_useful =
            target != self.view.me() && self.shared.aged().forecast_input().alive(&target).is_some();
        (is_useful && !self.shared.inbox.stopping.load(Ordering::Relaxed)).then_some(target)
    }

    async fn request_restartpoint(&self, address: &str) -> Result<(), String> {
        let checkpoint =
            restartpoint::recent_checkpoint(&self.local.pg).await.map_err(|why| why.to_string())?;
        let call = PeerCall::Storage(StorageCall::Restartpoint(checkpoint));
        call_agent_within(&self.peers, address, &call, SLOW_CALL_LIMIT).await
    }

    async fn send_hot_pages(
        &self,
        target: &NodeId,
        address: &str,
        limit: Duration,
        loaded_mb: &mut u64,
    ) -> Result<(), String> {
        let report =
            |percent, detail| self.report_progress(Progress { what: "warming".into(), percent, detail });
        report(None, "listing the cached pages".into());
        // A slow listing must leave time to estimate the pages and to load them.
        let mut pages = HotPages::list(&self.local.pg, limit / 2).await.map_err(|why| why.to_string())?;
        let mut groups = 1;
        loop {
            let batch = pages.next_batch(groups).await.map_err(|why| why.to_string())?;
            if batch.is_empty() {
                return Ok(());
            }
            let call = PeerCall::Storage(StorageCall::LoadPages(batch));
            let capacity: u64 = call_agent_within(&self.peers, address, &call, SLOW_CALL_LIMIT).await?;
            let (loaded, total) = (pages.returned_bytes(), pages.total_bytes().min(capacity));
            // More pages than the target can hold would replace the most used ones. A group has at most 1 MB.
            groups = BATCH_GROUPS_MAX.min((capacity.saturating_sub(loaded) >> 20) as usize);
            *loaded_mb = loaded >> 20;
            let percent = u8::try_from(loaded * 100 / total.max(1)).ok();
            report(percent, format!("{loaded_mb} of {} MB loaded on {target}", total >> 20));
        }
    }
}
