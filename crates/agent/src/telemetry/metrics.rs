//! `/metrics`: this agent's view of the cluster, and the statistics of its host.
//!
//! The page is built from the current state for each request, so outdated series disappear, such as a former
//! primary's standbys. A test generates docs/reference/metrics.md from the help texts.

mod backups;
mod cluster_state;
mod host;
mod leader_changes;

use api::NodeStats;
use api::certificates::FileExpiry;
use api::exposition::{MetricsFormat, MetricsPage};
use api::proxies::ProxyStatus;
use cluster::command::Kind;

use crate::base::clock;
use crate::base::snapshot::Snapshot;

pub struct MetricsInput<'a> {
    pub cluster: &'a str,
    pub snapshot: &'a Snapshot,
    pub stats: &'a NodeStats,
    pub proxies: &'a [ProxyStatus],
    pub expiries: &'a [FileExpiry],
}

impl MetricsInput<'_> {
    /// False on a witness.
    fn has_server(&self) -> bool {
        let mut members = self.snapshot.state.members.iter();
        members.find(|(n, _)| n.as_str() == self.stats.node).is_none_or(|(_, m)| m.kind == Kind::Data)
    }
}

#[must_use]
pub fn page(input: &MetricsInput<'_>, form: MetricsFormat) -> String {
    let labels = [("cluster", input.cluster), ("node", input.stats.node.as_str())];
    let mut page = MetricsPage::new("tanist_", form, &labels);
    let status = input.snapshot.status_with(input.proxies);
    cluster_state::write(&mut page, input, &status);
    backups::write(&mut page, &status.backups.unwrap_or_default(), clock::unix_ms());
    leader_changes::write(&mut page, &input.snapshot.state, clock::unix_ms());
    host::write(&mut page, input.stats, input.has_server());
    page.end()
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

/// Writes a gauge with one sample for each possible state: 1 for the current state, `now`, and 0 for the
/// others.
fn states(page: &mut MetricsPage, name: &str, help: &str, all: &[&str], now: &str) {
    page.family(name, "gauge", help);
    all.iter().for_each(|state| page.value(name, &[(name, state)], u8::from(*state == now)));
}

#[cfg(test)]
pub(super) mod tests;
