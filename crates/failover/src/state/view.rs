//! The input of every decision, and common queries on it.

use alloc::collections::BTreeMap;
use core::time::Duration;

use cluster::command::Member;
use cluster::manual_promotion::ManualPromotion;
use cluster::mutant::{Mutant, on};
use cluster::report::{LeaderReport, Report, ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Action, ClusterState, Lineage, MemberId, NodeId, SyncRule, Term, Time, Timing};

use crate::state::facts::LocalState;
use crate::state::timers::Timers;

/// A peer's newest report, and its arrival time on the local clock.
#[derive(Clone, Debug)]
pub struct PeerReport {
    pub at: Time,
    pub report: Report,
}

/// Everything that one agent knows at one moment.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub now: Time,
    /// Unix milliseconds, used only for schedules and the history.
    pub wall_ms: u64,
    pub state: &'a ClusterState,
    pub me: &'a LocalState,
    pub peers: &'a BTreeMap<NodeId, PeerReport>,
    pub timers: &'a Timers,
    /// The action in progress.
    pub running: Option<&'a Action>,
}

impl<'a> View<'a> {
    /// The last report about the server of a member, which may be this one.
    pub(crate) fn server_of(&self, member: &MemberId) -> Option<&'a ServerReport> {
        if member.node == self.me.node {
            return self.server();
        }
        self.peers.get(&member.node)?.report.server.as_ref()
    }

    /// The manual promotion in the local data directory, if any.
    pub(crate) fn manual_promotion(&self) -> Option<ManualPromotion> {
        self.state.own_manual_promotion(self.server()?, self.me.promises.attached)
    }

    pub(crate) fn my_id(&self) -> Option<MemberId> {
        self.state.member_id(&self.me.node).filter(|id| id.incarnation > 0)
    }

    pub(crate) fn my_member(&self) -> Option<&'a Member> {
        self.state.members.get(&self.me.node)
    }

    #[must_use]
    pub fn term(&self) -> Term {
        self.state.leadership.term
    }

    #[must_use]
    pub fn phase(&self) -> Phase {
        self.state.leadership.phase
    }

    #[must_use]
    pub fn timing(&self) -> &'a Timing {
        &self.state.settings.timing
    }

    /// How long the primary may be silent before it is suspected.
    #[must_use]
    pub fn suspicion(&self) -> Duration {
        Duration::from_millis(self.timing().suspicion_ms)
    }

    /// How long the primary's agent may be silent while its PostgreSQL still responds.
    #[must_use]
    pub fn failure_timeout(&self) -> Duration {
        Duration::from_millis(self.timing().patience_ms)
    }

    /// How far `timing.patience_ms` exceeds its default. This is added to fixed timeouts, so that they do not
    /// expire during a stall that the cluster is configured to tolerate.
    pub(crate) fn added_failure_timeout(&self) -> Duration {
        Duration::from_millis(self.timing().patience_ms.saturating_sub(Timing::default().patience_ms))
    }

    /// How long silence is tolerated while the network loses packets, otherwise zero. Twice
    /// `timing.patience_ms` outlasts five retransmissions of one packet.
    pub(crate) fn lossy_link_timeout(&self) -> Duration {
        if self.timers.link.is_lossy(self.now) { self.failure_timeout() * 2 } else { Duration::ZERO }
    }

    /// The number of consecutive elections, up to the latest, whose primary has not become writable.
    pub(crate) fn unopened_terms(&self) -> u32 {
        let all = self.state.elections.iter().rev();
        u32::try_from(all.take_while(|e| e.opened.is_none()).count()).unwrap_or(u32::MAX)
    }

    /// The multiplier for a newly elected primary's timeouts. It doubles, up to 8, for each consecutive
    /// earlier term that never became writable.
    pub(crate) fn backoff(&self) -> u32 {
        1 << self.unopened_terms().saturating_sub(1).min(3)
    }

    /// How long a promotion or a change of the synchronous standbys may go without progress.
    #[must_use]
    pub fn term_limit(&self) -> Duration {
        Duration::from_millis(self.timing().term_limit_ms)
    }

    /// How long a standby may be unresponsive before it is removed from the synchronous standbys.
    #[must_use]
    pub fn shrink(&self) -> Duration {
        Duration::from_millis(self.timing().shrink_ms)
    }

    /// Whether we were elected in the current term.
    pub(crate) fn i_lead(&self) -> bool {
        let leader = self.state.leadership.leader.as_ref();
        self.phase() != Phase::Revoking && leader.is_some() && leader == self.my_id().as_ref()
    }

    /// The primary elected in the current term, unless it is this member.
    pub(crate) fn other_leader(&self) -> Option<&'a MemberId> {
        let leader = self.state.leadership.leader.as_ref().filter(|_| self.phase() != Phase::Revoking);
        leader.filter(|l| l.node != self.me.node)
    }

    /// The last probe of the local server; `None` before the first.
    #[must_use]
    pub fn server(&self) -> Option<&'a ServerReport> {
        self.me.server.as_ref()
    }

    /// What our server is doing; `Down` before the first probe.
    pub(crate) fn server_state(&self) -> ServerState {
        self.server().map_or(ServerState::Down, |s| s.state)
    }

    /// The latest report from `member`; `None` if it is older than `max_age_ms`, or the node sent it under
    /// another member ID.
    #[must_use]
    pub fn fresh(&self, member: &MemberId, max_age_ms: u64) -> Option<&'a Report> {
        let heard = self.peers.get(&member.node)?;
        let young = self.now.since(heard.at).as_millis() <= u128::from(max_age_ms);
        (young && heard.report.member == *member).then_some(&heard.report)
    }

    /// Whether the last elected primary, which may be this member, has stepped down in the current term.
    pub(crate) fn leader_resigned(&self) -> bool {
        let Some(leader) = self.state.leadership.leader.as_ref() else { return false };
        let reported = self.peers.get(&leader.node).map(|h| &h.report).filter(|r| r.member == *leader);
        let own = (leader.node == self.me.node).then_some(&self.me.promises);
        own.or(reported.map(|r| &r.promises)).is_some_and(|v| v.resigned >= self.term())
    }

    /// The recent report of the current primary, if that is another member.
    fn leader_report(&self) -> Option<&'a Report> {
        let leader = self.other_leader()?;
        self.fresh(leader, self.timing().patience_ms)
    }

    /// The replication status that the primary reports.
    pub(crate) fn leader_leading(&self) -> Option<&'a LeaderReport> {
        self.leader_report()?.leading.as_ref()
    }

    /// Whether the elected member reports that its server is a primary.
    pub(crate) fn leader_is_up(&self) -> bool {
        let server = self.leader_report().and_then(|r| r.server.as_ref());
        server.is_some_and(|s| s.state == ServerState::Primary)
    }

    /// Milliseconds since the last report from `node`; `None` if there was none.
    #[must_use]
    pub fn silent_ms(&self, node: &NodeId) -> Option<u64> {
        let heard = self.peers.get(node)?;
        Some(u64::try_from(self.now.since(heard.at).as_millis()).unwrap_or(u64::MAX))
    }

    /// The timeline history of the elected primary: as reported once it is on the reserved timeline,
    /// otherwise as predicted from its election.
    pub(crate) fn leader_lineage(&self) -> Option<Lineage> {
        let election = self.state.election()?;
        let reported = &self.leader_report()?.server.as_ref()?.lineage;
        if reported.timeline == election.tli {
            return Some(reported.clone());
        }
        if reported.timeline != election.parent_tli {
            return None;
        }
        let mut lineage = reported.clone();
        let end = election.earliest_switch();
        lineage.ancestors.push(cluster::lineage::Branch { timeline: election.parent_tli, end });
        lineage.timeline = election.tli;
        Some(lineage)
    }

    /// The data members that have caught up, including this one.
    pub(crate) fn data_voters(&self) -> impl Iterator<Item = (MemberId, &'a Member)> {
        self.state.member_ids().filter(|(_, m)| m.is_data_voter())
    }

    /// The members that can be synchronous standbys, including this one.
    pub(crate) fn wal_voters(&self) -> impl Iterator<Item = (MemberId, &'a Member)> {
        self.state.member_ids().filter(|(_, m)| m.is_wal_voter())
    }

    /// How long this agent waits before making a proposal that several agents could make: `step_ms` for each
    /// agent that ranks ahead of it. Agents take turns because competing proposals are slow, although safe.
    pub(crate) fn turn_ms(&self, step_ms: u64) -> u64 {
        let key = |n: &NodeId| {
            let m = self.state.members.get(n);
            let unfit = m.is_none_or(|m| !m.is_data_voter() || !m.leads());
            (unfit, core::cmp::Reverse(m.map_or(0, |m| m.tags.priority)), n.clone())
        };
        let mine = key(&self.me.node);
        let leader = self.state.leadership.leader.as_ref().map(|l| &l.node);
        let others = self.state.members.iter().filter(|(n, m)| m.has_membership() && Some(*n) != leader);
        let before = others.filter(|(n, _)| key(n) < mine).count();
        step_ms.saturating_mul(before as u64)
    }

    /// Whether this member's copy of the cluster state is older than one it has already acted on, as can
    /// happen after an agent restart. The newest `SyncRule` in that copy may be obsolete, and must not be
    /// applied again.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_overtaken() || self.is_behind_in_term()
    }

    /// Whether the local server was promoted in a term that the cluster state does not show yet. A restarted
    /// agent first sees an old snapshot.
    pub(crate) fn is_overtaken(&self) -> bool {
        let promoted = self.me.promises.promoting.map_or(Term(0), |p| p.term);
        let writes = matches!(self.server_state(), ServerState::Primary | ServerState::Promoting);
        writes && promoted > self.term().max(self.me.promises.resigned)
    }

    fn is_behind_in_term(&self) -> bool {
        let known = self.state.newest_rule().map_or(0, |r| r.rule_number);
        let done = self.me.promises.last_rule_seen.as_ref().filter(|(term, ..)| *term == self.term());
        !on(Mutant::OldNews) && done.is_some_and(|(_, rule_number, _)| *rule_number > known)
    }

    /// Whether enough standbys reply to the local server to satisfy `rule`.
    pub(crate) fn can_be_satisfied(&self, rule: &SyncRule) -> bool {
        rule.is_acked_by(rule.standbys().iter().filter(|m| self.replies(m)))
    }

    /// Whether the standby has replied to the local server within `timing.shrink_ms`.
    pub(crate) fn replies(&self, member: &MemberId) -> bool {
        self.me.leading.as_ref().is_some_and(|l| l.hears(member, self.timing().shrink_ms))
    }
}
