//! The cluster state and the latest reports, as the input of forecasts.

use alloc::collections::BTreeMap;

use cluster::report::{Report, ServerReport};
use cluster::{ClusterState, MemberId, NodeId};

/// A member with a report younger than this cannot be declared dead.
pub const ALIVE_MS: u64 = 2_000;
/// A member with a report younger than this is expected to take part in an operation.
pub const REACHABLE_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub struct ClusterSnapshot<'a> {
    pub state: &'a ClusterState,
    /// Each member's latest report, and its age in milliseconds.
    pub reports: &'a BTreeMap<NodeId, (Report, u64)>,
}

impl<'a> ClusterSnapshot<'a> {
    /// The last report of `node`, if it is younger than [`ALIVE_MS`].
    #[must_use]
    pub fn alive(&self, node: &NodeId) -> Option<&'a Report> {
        self.reports.get(node).filter(|(_, age)| *age < ALIVE_MS).map(|(report, _)| report)
    }

    /// Whether the primary's report lacks a standby that is synchronous or says that it streams from the primary. The
    /// cluster state and the reports travel separately, so that report can be the oldest of the three.
    #[must_use]
    pub fn primary_lacks_a_standby(&self) -> bool {
        let Some(primary) = &self.state.leadership.leader else { return false };
        let Some(leading) = self.alive(&primary.node).and_then(|report| report.leading.as_ref()) else {
            return false;
        };
        self.state.member_ids().any(|(member, _)| {
            let Some(server) = self.alive(&member.node).and_then(|report| report.server.as_ref()) else {
                return false;
            };
            let streams = server.streaming.is_some() && server.upstream.as_ref() == Some(&primary.node);
            let is_expected = member != *primary && (streams || self.state.is_in_rules(&member));
            is_expected && self.is_reachable(&member) && !leading.hears(&member, u64::MAX)
        })
    }

    /// The age of the last report from `node`, in milliseconds.
    pub(crate) fn age(&self, node: &NodeId) -> Option<u64> {
        self.reports.get(node).map(|(_, age)| *age)
    }

    /// The last report about the server of `member`.
    pub(crate) fn server_of(&self, member: &MemberId) -> Option<&'a ServerReport> {
        self.reports.get(&member.node)?.0.server.as_ref()
    }

    pub(crate) fn is_reachable(&self, member: &MemberId) -> bool {
        let reported = self.reports.get(&member.node).filter(|(r, _)| r.member == *member);
        reported.is_some_and(|(_, age)| *age < REACHABLE_MS)
    }
}
