//! Leaves an RDS instance whose name has moved to another.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

use super::Reactor;

/// How often the list of endpoints is read.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the endpoints of this thread's server connections.
pub(super) fn follow(reactor: Rc<Reactor>) {
    spawn_local(async move {
        let mut watchers: BTreeMap<String, JoinSet<()>> = BTreeMap::new();
        loop {
            let routes = reactor.merged().unwrap_or_default();
            let is_in_use =
                |address: &str| reactor.pooler.servers().iter().any(|server| &*server.address == address);
            watchers.retain(|address, _| {
                routes.members.iter().any(|m| m.postgres == *address) || is_in_use(address)
            });
            for member in routes.members.iter().filter(|member| !member.postgres.is_empty()) {
                watchers.entry(member.postgres.clone()).or_insert_with(|| {
                    let mut task = JoinSet::new();
                    task.spawn_local(close_when_moved(reactor.clone(), member.postgres.clone()));
                    task
                });
            }
            sleep(LIST_INTERVAL).await;
        }
    });
}

async fn close_when_moved(reactor: Rc<Reactor>, address: String) {
    loop {
        rds::endpoint::wait_until_moved(address.clone()).await;
        tracing::info!(%address, "the endpoint has moved; reconnecting");
        // A connection that is being opened may still have got the former address.
        let until = Instant::now() + LIST_INTERVAL;
        for _ in 0..2 {
            reactor.pooler.close_when_free(|server| *server.address == address && server.opened < until);
            sleep(LIST_INTERVAL).await;
        }
    }
}
