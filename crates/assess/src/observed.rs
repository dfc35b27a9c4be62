//! Everything that one agent has observed, from which it computes the status.

use std::collections::{BTreeMap, BTreeSet};

use cluster::health::Stalls;
use cluster::mutant::{Mutant, on};
use cluster::report::{LeaderReport, Report, VolumeContents, VolumeFault};
use cluster::state::Phase;
use cluster::{ClusterState, MemberId, NodeId, SyncRule};
use documents::proxies::ProxyStatus;
use documents::status::{EtcdStatus, REPORT_AGE_MS_MAX};

use crate::restarts::Restarts;

/// A link between two running agents counts as broken after this long without a heartbeat.
const LINK_SILENCE_MS: u64 = 5_000;

#[derive(Clone, Copy)]
pub struct Observed<'a> {
    pub state: &'a ClusterState,
    /// The last report of each member, with its age in milliseconds. This agent's own has age 0.
    pub reports: &'a BTreeMap<NodeId, (Report, u64)>,
    pub stalls: &'a Stalls,
    pub restarts: Option<&'a Restarts>,
    /// What this agent is waiting for.
    pub waiting: Option<&'a str>,
    /// `None` with the embedded store.
    pub etcd: Option<&'a EtcdStatus>,
    /// The IDs of Raft's voters; empty with etcd.
    pub raft_voters: &'a [u64],
    /// The standalone proxies that are connected to this agent, and how many may be.
    pub proxies: &'a [ProxyStatus],
    pub proxies_max: usize,
    /// The proxies that any agent has found to fail their clients.
    pub troubled_proxies: &'a [ProxyStatus],
    pub routers: &'a [documents::routers::RouterStatus],
    /// Why the agents of these members could not start.
    pub start_errors: &'a BTreeMap<NodeId, String>,
    /// Unix milliseconds.
    pub now_ms: u64,
}

impl<'a> Observed<'a> {
    /// The observations of an agent that knows only the cluster state and the reports.
    #[must_use]
    pub fn of(
        state: &'a ClusterState,
        reports: &'a BTreeMap<NodeId, (Report, u64)>,
        stalls: &'a Stalls,
    ) -> Self {
        static NO_ERRORS: BTreeMap<NodeId, String> = BTreeMap::new();
        Self {
            state,
            reports,
            stalls,
            restarts: None,
            waiting: None,
            etcd: None,
            raft_voters: &[],
            proxies: &[],
            proxies_max: usize::MAX,
            troubled_proxies: &[],
            routers: &[],
            start_errors: &NO_ERRORS,
            now_ms: 0,
        }
    }

    pub(crate) fn fresh(&self, node: &NodeId) -> Option<&'a Report> {
        self.reports.get(node).filter(|(_, age)| *age < REPORT_AGE_MS_MAX).map(|(report, _)| report)
    }

    pub(crate) fn all_fresh(self) -> impl Iterator<Item = &'a Report> {
        self.reports.keys().filter_map(move |node| self.fresh(node))
    }

    /// The elected member, which may not be promoted yet.
    pub(crate) fn leader(&self) -> Option<&'a MemberId> {
        self.state.leadership.leader.as_ref().filter(|_| self.state.leadership.phase != Phase::Revoking)
    }

    pub(crate) fn primary(&self) -> Option<&'a Report> {
        self.fresh(&self.leader()?.node)
    }

    /// The primary's report, once it has become writable. Commits may have stalled since.
    pub(crate) fn open(&self) -> Option<&'a LeaderReport> {
        let leading = self.primary()?.leading.as_ref()?;
        if leading.writable && self.state.leadership.phase == Phase::Open { Some(leading) } else { None }
    }

    /// The synchronous replication rule that requires the fewest acknowledgments. While the synchronous standbys
    /// are changing, a commit may satisfy either rule, so only the weaker is guaranteed. During an election, the
    /// previous term's rules apply.
    pub(crate) fn weakest_rule(&self) -> Option<&'a SyncRule> {
        let own = self.state.current_term_rules().map(|r| &r.rule).min_by_key(|r| r.acks());
        own.or_else(|| self.state.rules.iter().map(|r| &r.rule).min_by_key(|r| r.acks()))
    }

    /// The pairs of reachable members of which the first receives no heartbeats from the second.
    pub(crate) fn broken_links(&self) -> Vec<(&'a NodeId, &'a NodeId)> {
        let is_member = |r: &&Report| self.state.member(&r.member).is_some_and(|m| m.has_membership());
        let running = || self.all_fresh().filter(is_member).filter(|r| r.up_ms >= LINK_SILENCE_MS);
        let mut broken = Vec::new();
        for receiver in running() {
            for sender in running().filter(|sender| sender.member != receiver.member) {
                if misses_heartbeats(receiver, &sender.member.node) && !on(Mutant::LinksAssumed) {
                    broken.push((&receiver.member.node, &sender.member.node));
                }
            }
        }
        broken
    }

    /// The pairs of standbys of which the first cannot connect to the PostgreSQL port of the second.
    pub(crate) fn closed_ports(&self) -> Vec<(&'a NodeId, &'a NodeId)> {
        let mut closed = Vec::new();
        for report in self.all_fresh() {
            let others = report.checkup.iter().flat_map(|checkup| &checkup.closed_ports);
            let running = others.filter(|other| self.fresh(other).is_some());
            closed.extend(running.map(|other| (&report.member.node, other)));
        }
        closed
    }

    /// The standbys that cannot hear a voter which others hear. It may be the agent that computes this status.
    fn standbys_cut_from_a_running_member(&self) -> Vec<&'a NodeId> {
        let is_heard = |node: &NodeId| {
            self.all_fresh().any(|report| report.hears.get(node).is_some_and(|ms| *ms < REPORT_AGE_MS_MAX))
        };
        let is_cut_off = |report: &&Report| {
            let mut voters = self.state.members.iter().filter(|(_, member)| member.votes());
            voters.any(|(node, _)| {
                self.fresh(node).is_none() && misses_heartbeats(report, node) && is_heard(node)
            })
        };
        let standbys = self.all_fresh().filter(|report| report.server.is_some() && report.leading.is_none());
        let keeps_wal =
            |report: &&Report| self.state.member(&report.member).is_some_and(|m| m.kind.keeps_wal());
        standbys.filter(keeps_wal).filter(is_cut_off).map(|report| &report.member.node).collect()
    }

    /// The members that an election could not count on: those that are unreachable or cannot write to the state store
    /// or their own volume, and one end of each broken link.
    pub(crate) fn unavailable(&self) -> BTreeSet<&'a NodeId> {
        let stops_votes = |fault: &VolumeFault| {
            fault.is_failure()
                && matches!(fault.contents, VolumeContents::Database | VolumeContents::Auxiliary)
        };
        let is_unable =
            |report: &Report| report.store_error.is_some() || report.volumes.iter().any(stops_votes);
        let is_lost = |node: &&NodeId| self.fresh(node).is_none_or(is_unable);
        let mut unavailable: BTreeSet<&NodeId> = self.state.members.keys().filter(is_lost).collect();
        unavailable.extend(self.standbys_cut_from_a_running_member());
        let mut links = self.broken_links();
        links.extend(self.closed_ports());
        loop {
            links.retain(|(a, b)| !unavailable.contains(a) && !unavailable.contains(b));
            let ends = links.iter().flat_map(|(a, b)| [*a, *b]);
            let votes = |node: &NodeId| self.state.members.get(node).is_some_and(|member| member.votes());
            let rank = |node: &&NodeId| {
                let count = links.iter().filter(|(a, b)| a == node || b == node).count();
                // The other end may come to lead the store, so assume the loss of the member with WAL.
                let keeps_wal = self.state.members.get(*node).is_some_and(|member| member.kind.keeps_wal());
                (!self.state.is_led_by(node), !votes(node), count, keeps_wal)
            };
            let Some(worst) = ends.max_by_key(rank) else { return unavailable };
            unavailable.insert(worst);
        }
    }
}

fn misses_heartbeats(receiver: &Report, sender: &NodeId) -> bool {
    *receiver.hears.get(sender).unwrap_or(&receiver.up_ms) >= LINK_SILENCE_MS
}
