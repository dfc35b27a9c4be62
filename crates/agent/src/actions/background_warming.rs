//! On the primary, keeps the standbys' caches ready for a failover.
//!
//! Every standby that may be promoted is warmed, because an election prefers whichever has the most WAL. Nothing
//! waits for this task.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::policy::WARMING_LEVEL;
use cluster::state::Phase;
use cluster::{NodeId, Term};
use futures_util::future::join_all;
use itertools::Itertools as _;
use peers::Peers;
use postgres::LocalServer;
use postgres::warming::{HotPages, Prefetch, buffer_allocations};

use crate::base::snapshot::SharedSnapshot;
use crate::rpc::{PeerCall, StorageCall, call_agent_within};

/// The pause after a promotion, and between two passes. A pass is repeated even if the list is the same, because a
/// standby may have lost the pages.
const PAUSE: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The list is renewed once this many buffers have received other pages. An idle primary thus writes no WAL for it.
const ALLOCATIONS_MIN: u64 = 2048;
/// The primary spends at most one part in this many of its time on making lists.
const LISTING_DIVISOR: u32 = 100;
const LISTING_LIMIT: Duration = Duration::from_secs(60);
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// What is to be done at present.
struct Task {
    term: Term,
    rate_mb: NonZeroU32,
    /// The names and peer addresses of the standbys.
    standbys: Vec<(NodeId, String)>,
}

struct Warmer {
    local: Arc<LocalServer>,
    peers: Peers,
    shared: Arc<SharedSnapshot>,
    me: NodeId,
}

/// The latest list, and when it may be renewed.
#[derive(Default)]
struct Listing {
    pages: Option<HotPages>,
    allocations: u64,
    not_before: Option<Instant>,
}

pub(crate) async fn run(local: Arc<LocalServer>, peers: Peers, shared: Arc<SharedSnapshot>, me: NodeId) {
    let warmer = Warmer { local, peers, shared, me };
    let (mut listing, mut logged) = (Listing::default(), None);
    let (mut term, mut due) = (None, Instant::now());
    loop {
        warmer.shared.periodic.rest(CHECK_INTERVAL).await;
        let Some(task) = warmer.task() else {
            listing = Listing::default();
            continue;
        };
        if term.replace(task.term) != Some(task.term) {
            (listing, logged, due) = (Listing::default(), None, Instant::now() + PAUSE);
        }
        if Instant::now() < due || task.standbys.is_empty() {
            continue;
        }
        let outcome = warmer.pass(task, &mut listing).await.map_err(|why| why.to_string());
        match &outcome {
            _ if logged.as_ref() == Some(&outcome) => {}
            Ok(names) if names.is_empty() => {}
            Ok(names) => tracing::info!("{names} read the primary's cached pages, and will be kept warm"),
            Err(why) => tracing::warn!(%why, "could not warm the standbys' caches"),
        }
        (logged, due) = (Some(outcome), Instant::now() + PAUSE);
    }
}

impl Warmer {
    /// Returns `None` unless this member is the primary, and neither about to stop nor to hand over.
    fn task(&self) -> Option<Task> {
        let snapshot = self.shared.aged();
        let (state, term) = (&snapshot.state, snapshot.state.leadership.term);
        let is_steady = state.is_led_by(&self.me)
            && state.leadership.phase == Phase::Open
            && state.leadership.target.is_none()
            && state.cutover.is_none()
            && !self.shared.stopping.load(Ordering::Relaxed);
        let rate_mb = NonZeroU32::new(state.settings.background_warming_mb)
            .filter(|_| is_steady && state.level >= WARMING_LEVEL)?;
        let reports = snapshot.forecast_input();
        let streams = |node| reports.alive(node).and_then(|r| r.server.as_ref()?.streaming) == Some(term);
        let standbys =
            state.members.iter().filter(|(node, m)| m.is_data_voter() && m.leads() && streams(node));
        let standbys =
            standbys.map(|(node, member)| (node.clone(), member.addresses.peers.clone())).collect();
        Some(Task { term, rate_mb, standbys })
    }

    /// Sends the list to the standbys, and returns the names of those that have read all of it. A standby that fails,
    /// or has no more room, is left out until the next pass.
    async fn pass(
        &self,
        Task { term, mut standbys, .. }: Task,
        listing: &mut Listing,
    ) -> postgres::Result<String> {
        self.renew(listing).await?;
        let Some(pages) = &mut listing.pages else { return Ok(String::new()) };
        pages.rewind().await?;
        while let Some(now) = self.task().filter(|now| now.term == term && !standbys.is_empty()) {
            standbys.retain(|standby| now.standbys.contains(standby));
            let Some(request) = Prefetch::next(pages, now.rate_mb).await? else {
                return Ok(standbys.iter().map(|(node, _)| node).join(", "));
            };
            let call = PeerCall::Storage(StorageCall::PrefetchPages(request));
            let sent = standbys.into_iter().map(|standby| self.send(standby, &call));
            standbys = join_all(sent).await.into_iter().flatten().collect();
        }
        Ok(String::new())
    }

    /// Returns the standby if it can take more pages.
    async fn send(&self, standby: (NodeId, String), call: &PeerCall) -> Option<(NodeId, String)> {
        let (node, address) = &standby;
        match call_agent_within(&self.peers, address, call, CALL_LIMIT).await {
            Ok(true) => return Some(standby),
            Ok(false) => tracing::debug!("{node} has no spare memory for more of the primary's cached pages"),
            Err(why) => tracing::debug!(%why, "could not warm the cache of {node}"),
        }
        None
    }

    async fn renew(&self, listing: &mut Listing) -> postgres::Result<()> {
        let (allocations, began) = (buffer_allocations(&self.local.pg).await?, Instant::now());
        let is_early = listing.not_before.is_some_and(|at| began < at);
        if is_early || allocations.abs_diff(listing.allocations) < ALLOCATIONS_MIN {
            return Ok(());
        }
        let pages = HotPages::list(&self.local.pg, LISTING_LIMIT).await;
        listing.not_before = Some(began + began.elapsed() * LISTING_DIVISOR);
        (listing.pages, listing.allocations) = (Some(pages?), allocations);
        Ok(())
    }
}
