//! Checks that this standby could connect to each of the others, as it must when one of them is promoted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster::NodeId;
use cluster::command::Kind;
use cluster::report::ServerState;
use failover::forecast::ALIVE_MS;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::base::snapshot::Snapshot;

/// Each attempt costs the other server a process, and a log line with `log_connections`.
const INTERVAL: Duration = Duration::from_secs(20);
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// A single failure may be a restart.
const FAILURES_MIN: u32 = 2;

#[derive(Default)]
pub(super) struct PortCheck {
    checked_at: Option<Instant>,
    /// The consecutive failures to connect to each standby.
    failures: BTreeMap<NodeId, u32>,
}

impl PortCheck {
    /// Returns the running standbys whose port this member cannot connect to.
    pub(super) async fn run(&mut self, me: &NodeId, snapshot: &Snapshot) -> BTreeSet<NodeId> {
        let is_due = self.checked_at.is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due || !self.failures.is_empty() {
            self.checked_at = Some(Instant::now());
            let attempts = candidates(me, snapshot).into_iter().map(|(node, address)| async move {
                (node, matches!(timeout(CONNECT_LIMIT, peers::dns::connect(address)).await, Ok(Ok(_))))
            });
            let before = std::mem::take(&mut self.failures);
            for (node, has_connected) in join_all(attempts).await {
                if !has_connected {
                    self.failures.insert(node.clone(), before.get(node).unwrap_or(&0).saturating_add(1));
                }
            }
        }
        let lasting = self.failures.iter().filter(|(_, count)| **count >= FAILURES_MIN);
        lasting.map(|(node, _)| node.clone()).collect()
    }
}

/// The other standbys that could be promoted, with their addresses. Empty unless this member is a standby itself.
fn candidates<'a>(me: &NodeId, snapshot: &'a Snapshot) -> Vec<(&'a NodeId, &'a str)> {
    let is_standby = |node: &NodeId| {
        let Some((report, age)) = snapshot.reports.get(node) else { return false };
        *age < ALIVE_MS && report.server.as_ref().is_some_and(|server| server.state == ServerState::Standby)
    };
    let mut all = Vec::new();
    for (node, member) in &snapshot.state.members {
        if node != me && member.kind == Kind::Data && member.leads() && is_standby(node) && is_standby(me) {
            all.push((node, member.addresses.postgres.as_str()));
        }
    }
    all
}
