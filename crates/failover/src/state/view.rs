//! All that a decision may look at.

use alloc::collections::BTreeMap;
use core::time::Duration;

use cluster::command::Member;
use cluster::mutant::{Mutant, on};
use cluster::report::{LeaderReport, Report, ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Action, ClusterState, Lineage, MemberId, NodeId, SyncRule, Term, Time, Timing};

use crate::state::facts::LocalState;
use crate::state::timers::Timers;

/// The newest report of a peer, and when it came in.
#[derive(Clone, Debug)]
pub struct PeerReport {
    /// When it came in, by our clock.
    pub at: Time,
    /// What it said.
    pub report: Report,
}

/// A moment in the life of a cluster, as one agent sees it.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// Now, by our own clock.
    pub now: Time,
    /// Now, Unix milliseconds; only for schedules and history.
    pub wall_ms: u64,
    /// What is agreed, as far as we know.
    pub state: &'a ClusterState,
    /// What we know of ourselves.
    pub me: &'a LocalState,
    /// What the others last said.
    pub peers: &'a BTreeMap<NodeId, PeerReport>,
    /// How long things have lasted.
    pub timers: &'a Timers,
    /// The deed under way.
    pub running: Option<&'a Action>,
}

impl<'a> View<'a> {
    /// Our current incarnation, as agreed.
    pub(crate) fn my_id(&self) -> Option<MemberId> {
        self.state.member_id(&self.me.node).filter(|id| id.incarnation > 0)
    }

    /// Our member record.
    pub(crate) fn my_member(&self) -> Option<&'a Member> {
        self.state.members.get(&self.me.node)
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.state.ctl.term
    }

    /// How far it is.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.state.ctl.phase
    }

    /// Patience and deadlines.
    #[must_use]
    pub fn timing(&self) -> &'a Timing {
        &self.state.settings.timing
    }

    /// S: how long a leader may be silent.
    #[must_use]
    pub fn suspicion(&self) -> Duration {
        Duration::from_millis(self.timing().suspicion_ms)
    }

    /// P: how long, while its PostgreSQL lives.
    #[must_use]
    pub fn failure_timeout(&self) -> Duration {
        Duration::from_millis(self.timing().patience_ms)
    }

    /// How far P exceeds its default. It is added to the fixed limits that must outlast a stall which
    /// the cluster is configured to tolerate.
    pub(crate) fn added_failure_timeout(&self) -> Duration {
        Duration::from_millis(self.timing().patience_ms.saturating_sub(Timing::default().patience_ms))
    }

    /// How long silence proves nothing because the network loses packets; zero while it does not.
    /// Twice P outlasts five retransmissions of one packet.
    pub(crate) fn lossy_link_timeout(&self) -> Duration {
        if self.timers.link.is_lossy(self.now) { self.failure_timeout() * 2 } else { Duration::ZERO }
    }

    /// Terms in a row, up to the present one, that have not opened.
    pub(crate) fn unopened_terms(&self) -> u32 {
        let all = self.state.elections.iter().rev();
        u32::try_from(all.take_while(|e| e.opened.is_none()).count()).unwrap_or(u32::MAX)
    }

    /// The factor for the limits of an elected leader: it doubles with each earlier term in a row
    /// that did not open, up to 8.
    pub(crate) fn backoff(&self) -> u32 {
        1 << self.unopened_terms().saturating_sub(1).min(3)
    }

    /// How long a term may stay unopened (C-14).
    #[must_use]
    pub fn term_limit(&self) -> Duration {
        Duration::from_millis(self.timing().term_limit_ms)
    }

    /// How long a standby of the rule may be silent.
    #[must_use]
    pub fn shrink(&self) -> Duration {
        Duration::from_millis(self.timing().shrink_ms)
    }

    /// Whether we were elected in the current term.
    pub(crate) fn i_lead(&self) -> bool {
        let leader = self.state.ctl.leader.as_ref();
        self.phase() != Phase::Revoking && leader.is_some() && leader == self.my_id().as_ref()
    }

    /// The leader elected in the current term, unless it is us.
    pub(crate) fn other_leader(&self) -> Option<&'a MemberId> {
        let leader = self.state.ctl.leader.as_ref().filter(|_| self.phase() != Phase::Revoking);
        leader.filter(|l| l.node != self.me.node)
    }

    /// Our server; callers come after the rule that waits for the first probe.
    #[must_use]
    pub fn server(&self) -> Option<&'a ServerReport> {
        self.me.server.as_ref()
    }

    /// What our server is doing; `Down` before the first probe.
    pub(crate) fn server_state(&self) -> ServerState {
        self.server().map_or(ServerState::Down, |s| s.state)
    }

    /// The report of exactly this life of a node, if it is not older than `max_age_ms`.
    #[must_use]
    pub fn fresh(&self, member: &MemberId, max_age_ms: u64) -> Option<&'a Report> {
        let heard = self.peers.get(&member.node)?;
        let young = self.now.since(heard.at).as_millis() <= u128::from(max_age_ms);
        (young && heard.report.member == *member).then_some(&heard.report)
    }

    /// Whether the leader last elected, ourselves or another, has resigned this term.
    pub(crate) fn leader_resigned(&self) -> bool {
        let Some(leader) = self.state.ctl.leader.as_ref() else { return false };
        let said = self.peers.get(&leader.node).map(|h| &h.report).filter(|r| r.member == *leader);
        let own = (leader.node == self.me.node).then_some(&self.me.vows);
        own.or(said.map(|r| &r.vows)).is_some_and(|v| v.resigned >= self.term())
    }

    /// The leader's report, if it is recent and about this term.
    fn leader_report(&self) -> Option<&'a Report> {
        let leader = self.other_leader()?;
        self.fresh(leader, self.timing().patience_ms)
    }

    /// What the leader says of its leading.
    pub(crate) fn leader_leading(&self) -> Option<&'a LeaderReport> {
        self.leader_report()?.leading.as_ref()
    }

    /// Whether the leader says that its server is a primary.
    pub(crate) fn leader_is_up(&self) -> bool {
        let server = self.leader_report().and_then(|r| r.server.as_ref());
        server.is_some_and(|s| s.state == ServerState::Primary)
    }

    /// Milliseconds since `node` was heard; `None` if never.
    #[must_use]
    pub fn silent_ms(&self, node: &NodeId) -> Option<u64> {
        let heard = self.peers.get(node)?;
        Some(u64::try_from(self.now.since(heard.at).as_millis()).unwrap_or(u64::MAX))
    }

    /// The timeline history of the elected primary: as reported once it is on the reserved timeline,
    /// otherwise as predicted from its election.
    pub(crate) fn leader_lineage(&self) -> Option<Lineage> {
        let election = self.state.election()?;
        let said = &self.leader_report()?.server.as_ref()?.lineage;
        if said.timeline == election.tli {
            return Some(said.clone());
        }
        if said.timeline != election.parent_tli {
            return None;
        }
        let mut lineage = said.clone();
        let end = election.earliest_switch();
        lineage.ancestors.push(cluster::lineage::Branch { timeline: election.parent_tli, end });
        lineage.timeline = election.tli;
        Some(lineage)
    }

    /// Members that could ever be elected, our own node included.
    pub(crate) fn data_voters(&self) -> impl Iterator<Item = (MemberId, &'a Member)> {
        self.state.member_ids().filter(|(_, m)| m.is_data_voter())
    }

    /// Members whom a commit may wait for, our own node included.
    pub(crate) fn wal_voters(&self) -> impl Iterator<Item = (MemberId, &'a Member)> {
        self.state.member_ids().filter(|(_, m)| m.is_wal_voter())
    }

    /// Our turn when several agents could do the same: milliseconds to hold
    /// back, 0 for the first. Duels are harmless but slow.
    pub(crate) fn turn_ms(&self, step_ms: u64) -> u64 {
        let key = |n: &NodeId| {
            let m = self.state.members.get(n);
            let unfit = m.is_none_or(|m| !m.is_data_voter() || !m.leads());
            (unfit, core::cmp::Reverse(m.map_or(0, |m| m.tags.priority)), n.clone())
        };
        let mine = key(&self.me.node);
        let leader = self.state.ctl.leader.as_ref().map(|l| &l.node);
        let others = self.state.members.iter().filter(|(n, m)| m.has_membership() && Some(*n) != leader);
        let before = others.filter(|(n, _)| key(n) < mine).count();
        step_ms.saturating_mul(before as u64)
    }

    /// Whether we have forgotten what is agreed: an agent that was restarted, and can't
    /// reach the others, does not know of the last entries. The rule that it knows of may
    /// be nobody's any more, and must not be put in force again.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_overtaken() || self.is_behind_in_term()
    }

    /// Whether our server takes writes in a term that we have not heard of yet: what an agent learns
    /// first after a restart is an old snapshot, and what was agreed since then follows.
    pub(crate) fn is_overtaken(&self) -> bool {
        let promoted = self.me.vows.promoting.map_or(Term(0), |p| p.term);
        let writes = matches!(self.server_state(), ServerState::Primary | ServerState::Promoting);
        writes && promoted > self.term().max(self.me.vows.resigned)
    }

    fn is_behind_in_term(&self) -> bool {
        let known = self.state.newest_rule().map_or(0, |r| r.sub);
        let done = self.me.vows.last_rule_seen.as_ref().filter(|(term, ..)| *term == self.term());
        !on(Mutant::OldNews) && done.is_some_and(|(_, sub, _)| *sub > known)
    }

    /// Whether standbys enough for this rule reply to our server.
    pub(crate) fn can_be_satisfied(&self, rule: &SyncRule) -> bool {
        rule.is_acked_by(rule.standbys().iter().filter(|m| self.replies(m)))
    }

    /// Whether the leader's server has heard it within the limit.
    pub(crate) fn replies(&self, member: &MemberId) -> bool {
        self.me.leading.as_ref().is_some_and(|l| l.hears(member, self.timing().shrink_ms))
    }
}
