//! Tells the agents how this proxy's clients fare, for whoever looks at the cluster.
//!
//! Once a second, and more often while clients are held: a failover is over within one.
//! Nothing is counted for it, as the console's tables are made from the same.

use std::rc::Rc;
use std::time::Duration;

use api::proxies::ProxyStatus;
use tokio::time::{MissedTickBehavior, interval};

use crate::admin::tally;
use crate::config::target::Target;
use crate::reactor::Reactor;
use crate::reload::member;
use crate::topology::routing::RouteRequest;

/// Between two looks at whether clients are held.
const LOOK: Duration = Duration::from_millis(200);
/// Every so many looks it is told in any case.
const LOOKS_A_SECOND: u32 = 5;

/// Tells it until the proxy ends, if there is a cluster to tell. The proxy also begins to follow the
/// cluster's access rules here, and a member's proxy the cluster's settings.
pub async fn report_status(reactor: Rc<Reactor>) {
    let Some(subscriber) = &reactor.subscriber else { return };
    tokio::task::spawn_local(member::follow(reactor.clone()));
    tokio::task::spawn_local(subscriber.hba().clone().follow());
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut held = false;
    for look in 0u32.. {
        looks.tick().await;
        let holds = holds(&reactor, Target::Primary, reactor.config.pool.lag_ms_max);
        // Once more when it is over.
        if holds || held || look % LOOKS_A_SECOND == 0 {
            subscriber.set_presence(&presence(&reactor).await);
        }
        held = holds;
    }
}

async fn presence(reactor: &Rc<Reactor>) -> ProxyStatus {
    let config = &reactor.config;
    let addresses = config.listen.iter().chain(&config.listen_read);
    let mut all = ProxyStatus { listens: addresses.take(1).cloned().collect(), ..ProxyStatus::default() };
    all.listens_read = config.listen_read.first().cloned();
    all.enforces_hba = !config.auth.ignore_cluster_hba;
    all.trouble = reactor.pooler.primary_outage();
    (all.follows_settings, all.settings_pending) = (member::is_member(), member::pending());
    let number = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    for (key, counts) in tally::by_key(&reactor.threads).await {
        all.clients += number(counts.clients);
        all.active += number(counts.active + counts.active_cancel);
        all.servers += number(counts.servers());
        all.wait_ms = all.wait_ms.max(counts.longest_wait_ms);
        let held = holds(reactor, key.target, config.pool.lag_ms_max);
        *(if held { &mut all.held } else { &mut all.waiting }) += number(counts.waiting);
    }
    all
}

fn holds(reactor: &Reactor, target: Target, lag_ms_max: u64) -> bool {
    reactor.pooler.routing.borrow().holds(RouteRequest::new(target, lag_ms_max))
}
