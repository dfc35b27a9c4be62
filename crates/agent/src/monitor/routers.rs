//! Collects where the routers point, and has the cluster remember each new one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::routers::{RouterStatus, VIRTUAL_IP};
use assess::RouterWatch;
use cluster::NodeId;
use cluster::command::{Change, Command};
use cluster::policy::{ROUTER_HOSTS_MAX, ROUTER_LEVEL};
use failover::forecast::ALIVE_MS;
use peers::Principal;
use store::Store;
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::periodic::ROUND;
use crate::base::snapshot::{PROXY_STATUS_AGE_MAX, SharedSnapshot, Snapshot};

pub(crate) async fn watch(me: NodeId, own_ips: Vec<IpAddr>, store: Store, shared: Arc<SharedSnapshot>) {
    let mut watch = RouterWatch::default();
    loop {
        shared.periodic.rest(ROUND).await;
        if !own_ips.is_empty() {
            let look = || own_ips.iter().map(|ip| (ip.to_string(), guard::vip::is_here(*ip))).collect();
            *shared.inbox.virtual_ips.lock() = block_in_place(look);
        }
        let snapshot = shared.snapshot();
        let state = &snapshot.state;
        let mut all = steered(&shared);
        let is_new = |router: &&RouterStatus| match state.routers.get(&router.name) {
            Some(kinds) => !kinds.contains(&router.kind),
            None => state.routers.len() < ROUTER_HOSTS_MAX,
        };
        let new = all.iter().find(is_new).cloned();
        let silent = state.routers.keys().filter(|name| all.iter().all(|router| router.name != **name));
        *shared.inbox.silent_routers.lock() = silent.cloned().collect();
        // Earlier releases do not report their virtual IPs.
        if state.level >= ROUTER_LEVEL {
            all.extend(virtual_ips(&snapshot));
        }
        let others = snapshot.reports.iter().filter(|(node, (_, age))| **node != me && *age < ALIVE_MS);
        let is_heard_elsewhere =
            |name: &String| others.clone().any(|(_, (report, _))| !report.silent_routers.contains(name));
        *shared.inbox.routers.lock() = watch.observe(state, all, is_heard_elsewhere, clock::now()).into();
        if let Some(RouterStatus { name, kind, .. }) = new
            && state.level >= ROUTER_LEVEL
        {
            let command =
                Command { at_ms: clock::unix_ms(), by: me.clone(), change: Change::AddRouter { name, kind } };
            // A failed attempt is repeated in the next round.
            let _ = timeout(SUBMIT_LIMIT, store.submit(command)).await;
        }
    }
}

/// The routers of each `tanist steer` that has recently reported to this agent.
fn steered(shared: &SharedSnapshot) -> Vec<RouterStatus> {
    let mut all = Vec::new();
    let Some(subscribers) = shared.subscribers.get() else { return all };
    for subscriber in subscribers.present().borrow().values() {
        let (Principal::Proxy(name) | Principal::Node(name)) = &subscriber.who;
        if let Some((body, at)) = &subscriber.presence
            && at.elapsed() < PROXY_STATUS_AGE_MAX
        {
            all.extend(RouterStatus::list_from_bytes(name.as_str(), body));
        }
    }
    all
}

/// The primary's virtual IPs, or those of the other members if it has none.
fn virtual_ips(snapshot: &Snapshot) -> Vec<RouterStatus> {
    let mut holders: BTreeMap<&str, Option<String>> = BTreeMap::new();
    let reports = snapshot.reports.iter().filter(|(_, (_, age))| *age < ALIVE_MS);
    let mut of_primary = None;
    for (node, (report, _)) in reports {
        let own = &report.virtual_ips;
        if snapshot.state.is_led_by(node) && !own.is_empty() {
            of_primary = Some(own);
        }
        for (address, is_held) in own {
            let holder = holders.entry(address).or_default();
            if *is_held {
                *holder = Some(node.to_string());
            }
        }
    }
    holders.retain(|address, _| of_primary.is_none_or(|own| own.contains_key(*address)));
    let describe = |(address, points_at): (&str, _)| RouterStatus {
        kind: VIRTUAL_IP.into(),
        name: address.into(),
        points_at,
        ..RouterStatus::default()
    };
    holders.into_iter().map(describe).collect()
}
