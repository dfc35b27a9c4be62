//! On the primary, keeps the standbys' caches ready for a failover.
//!
//! Every standby that may be promoted is warmed, because an election prefers whichever has the most WAL. Nothing
//! waits for this task.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::policy::WARMING_LEVEL;
use cluster::state::Phase;
use cluster::{NodeId, Term};
use futures_util::future::join_all;
use peers::Peers;
use postgres::LocalServer;
use postgres::warming::{HotPages, PrefetchRequest, buffer_allocations};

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
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(3600);
const LISTING_LIMIT: Duration = Duration::from_secs(60);
/// A pass that has lasted this long starts over if another standby appears, which needs the most used pages first.
const NEWCOMER_WAIT: Duration = Duration::from_secs(300);
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// What is to be done at present.
struct Plan {
    term: Term,
    rate_mb: NonZeroU32,
    /// The peer address of each standby.
    standbys: BTreeMap<NodeId, String>,
}

/// How a pass has ended for one standby.
#[derive(Clone, PartialEq, Eq)]
enum Outcome {
    Complete,
    NoRoom,
    Failed(String),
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
    let (mut listing, mut logged) = (Listing::default(), Ok(BTreeMap::new()));
    let (mut term, mut due) = (None, Instant::now());
    loop {
        warmer.shared.periodic.rest(CHECK_INTERVAL).await;
        let Some(plan) = warmer.plan() else {
            if term != Some(warmer.shared.snapshot().state.leadership.term) {
                listing = Listing::default();
            }
            continue;
        };
        if term.replace(plan.term) != Some(plan.term) {
            (listing, logged, due) = (Listing::default(), Ok(BTreeMap::new()), Instant::now() + PAUSE);
        }
        if Instant::now() < due || plan.standbys.is_empty() {
            continue;
        }
        let result = warmer.pass(plan, &mut listing).await.map_err(|why| why.to_string());
        match &result {
            _ if result == logged => {}
            Ok(outcomes) => outcomes.iter().for_each(|(node, outcome)| log(node, outcome)),
            Err(why) => tracing::warn!(%why, "could not warm the standbys' caches"),
        }
        logged = result;
        // An interrupted pass starts again as soon as it may.
        if warmer.plan().is_some() {
            due = Instant::now() + PAUSE;
        }
    }
}

fn log(node: &NodeId, outcome: &Outcome) {
    match outcome {
        Outcome::Complete => tracing::info!("{node} has read the primary's cached pages"),
        Outcome::NoRoom => {
            tracing::info!("{node} has too little spare memory for all of the primary's cached pages")
        }
        Outcome::Failed(why) => tracing::warn!(%why, "could not warm the cache of {node}"),
    }
}

impl Warmer {
    /// Returns `None` unless this member is the primary, and neither about to stop nor to hand over.
    fn plan(&self) -> Option<Plan> {
        let snapshot = self.shared.aged();
        let (state, term) = (&snapshot.state, snapshot.state.leadership.term);
        let is_steady = state.is_led_by(&self.me)
            && state.leadership.phase == Phase::Open
            && state.leadership.target.is_none()
            && state.cutover.is_none()
            && !self.shared.inbox.stopping.load(Ordering::Relaxed);
        let rate_mb = NonZeroU32::new(state.settings.background_warming_rate_mb)
            .filter(|_| is_steady && state.level >= WARMING_LEVEL)?;
        let reports = snapshot.forecast_input();
        let streams = |node| reports.alive(node).and_then(|r| r.server.as_ref()?.streaming) == Some(term);
        let standbys =
            state.members.iter().filter(|(node, m)| m.is_data_voter() && m.leads() && streams(node));
        let standbys =
            standbys.map(|(node, member)| (node.clone(), member.addresses.peers.clone())).collect();
        Some(Plan { term, rate_mb, standbys })
    }

    /// Sends the list to the standbys. One that fails, or has no more room, is left out until the next pass.
    async fn pass(&self, plan: Plan, listing: &mut Listing) -> postgres::Result<BTreeMap<NodeId, Outcome>> {
        let (mut standbys, mut outcomes, began) = (plan.standbys, BTreeMap::new(), Instant::now());
        self.renew(listing).await?;
        let Some(pages) = &mut listing.pages else { return Ok(outcomes) };
        pages.rewind().await?;
        while let Some(now) = self.plan().filter(|now| now.term == plan.term) {
            standbys.retain(|node, _| now.standbys.contains_key(node) && !outcomes.contains_key(node));
            let is_new = |node| !standbys.contains_key(node) && !outcomes.contains_key(node);
            if standbys.is_empty() || began.elapsed() > NEWCOMER_WAIT && now.standbys.keys().any(is_new) {
                break;
            }
            let Some(request) = PrefetchRequest::next(pages, now.rate_mb).await? else {
                outcomes.extend(standbys.into_keys().map(|node| (node, Outcome::Complete)));
                break;
            };
            let call = PeerCall::Storage(StorageCall::PrefetchPages(request));
            let sent = standbys.iter().map(|(node, address)| self.send(node, address, &call));
            outcomes.extend(join_all(sent).await.into_iter().flatten());
        }
        Ok(outcomes)
    }

    /// Returns `None` if the standby can take more pages.
    async fn send(&self, node: &NodeId, address: &str, call: &PeerCall) -> Option<(NodeId, Outcome)> {
        match call_agent_within(&self.peers, address, call, CALL_LIMIT).await {
            Ok(true) => None,
            Ok(false) => Some((node.clone(), Outcome::NoRoom)),
            Err(why) => Some((node.clone(), Outcome::Failed(why))),
        }
    }

    async fn renew(&self, listing: &mut Listing) -> postgres::Result<()> {
        let (allocations, began) = (buffer_allocations(&self.local.pg).await?, Instant::now());
        let is_early = listing.not_before.is_some_and(|at| began < at);
        if is_early || allocations.abs_diff(listing.allocations) < ALLOCATIONS_MIN {
            return Ok(());
        }
        let pages = HotPages::list(&self.local.pg, LISTING_LIMIT).await;
        listing.not_before = Some(began + (began.elapsed() * LISTING_DIVISOR).min(LISTING_PAUSE_MAX));
        (listing.pages, listing.allocations) = (Some(pages?), allocations);
        Ok(())
    }
}
