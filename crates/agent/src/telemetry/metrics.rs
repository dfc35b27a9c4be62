//! `/metrics`: what this agent knows of the cluster, and what it measured of its own host.
//!
//! The page is made anew from what is, each time somebody asks. Nothing is counted for it and
//! nothing is remembered, so a series that is no longer true is no longer there: a leader's
//! standbys vanish from its page with its leadership. A test generates docs/reference/metrics.md from
//! the help texts.

mod backups;
mod cluster_state;
mod host;
mod leader_changes;

use api::NodeStats;
use api::exposition::{MetricsFormat, MetricsPage};
use api::proxies::ProxyStatus;
use cluster::command::Kind;

use crate::base::clock;
use crate::base::snapshot::Snapshot;

/// What the page is made of.
pub struct MetricsInput<'a> {
    pub cluster: &'a str,
    /// What is agreed, and what everybody last said.
    pub snapshot: &'a Snapshot,
    /// What was measured here.
    pub stats: &'a NodeStats,
    /// How clients of the proxies fare that follow this agent.
    pub proxies: &'a [ProxyStatus],
}

impl MetricsInput<'_> {
    /// A witness has none that could be up.
    fn has_server(&self) -> bool {
        let mut members = self.snapshot.state.members.iter();
        members.find(|(n, _)| n.as_str() == self.stats.node).is_none_or(|(_, m)| m.kind == Kind::Data)
    }
}

#[must_use]
pub fn page(input: &MetricsInput<'_>, form: MetricsFormat) -> String {
    let labels = [("cluster", input.cluster), ("node", input.stats.node.as_str())];
    let mut page = MetricsPage::new("tanist_", form, &labels);
    let status = input.snapshot.status();
    cluster_state::write(&mut page, input, &status);
    backups::write(&mut page, &status.backups.unwrap_or_default(), clock::unix_ms());
    leader_changes::write(&mut page, &input.snapshot.state);
    host::write(&mut page, input.stats, input.has_server());
    page.end()
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

/// One of `all` is so, and the others are not.
fn states(page: &mut MetricsPage, name: &str, help: &str, all: &[&str], now: &str) {
    page.family(name, "gauge", help);
    all.iter().for_each(|state| page.value(name, &[(name, state)], u8::from(*state == now)));
}

#[cfg(test)]
pub(super) mod tests;
