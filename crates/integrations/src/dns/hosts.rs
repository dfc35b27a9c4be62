//! Addresses of members that the cluster knows by a name of the host's.
//!
//! Asked of the system, as any program does, and asked again now and then. What was known
//! holds until something else is said: a resolver that is away takes no server from anybody.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::timeout;

use super::ResolvedHosts;
use crate::Topology;

/// A host that got another address is found there after so long.
const AGAIN: Duration = Duration::from_secs(30);
/// Of a name that is not known yet.
const SOON: Duration = Duration::from_secs(2);
/// Longest that the system may take over one name.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// A book that is kept up to date until the topology ends.
pub(super) fn keep(topology: watch::Receiver<Topology>) -> watch::Sender<ResolvedHosts> {
    let book = watch::Sender::new(ResolvedHosts::new());
    tokio::spawn(write(book.clone(), topology));
    book
}

async fn write(book: watch::Sender<ResolvedHosts>, mut topology: watch::Receiver<Topology>) {
    loop {
        let wanted = names(&topology.borrow_and_update());
        for name in &wanted {
            let found = timeout(ANSWER_LIMIT, lookup_host((name.as_str(), 0))).await;
            let Ok(Ok(found)) = found else { continue };
            let found: BTreeSet<IpAddr> = found.map(|at| at.ip()).collect();
            let found: Vec<IpAddr> = found.into_iter().collect();
            book.send_if_modified(|all| all.insert(name.clone(), found.clone()) != Some(found));
        }
        let known = wanted.iter().all(|name| book.borrow().contains_key(name));
        let rest = if known { AGAIN } else { SOON };
        // Members come and go much more seldom than leaders.
        let others = topology.wait_for(|topology| names(topology) != wanted);
        if let Ok(Err(_)) = timeout(rest, others).await {
            return;
        }
    }
}

fn names(topology: &Topology) -> BTreeSet<String> {
    let hosts = topology.servers.iter().map(|s| &s.postgres.host);
    hosts.filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect()
}
