//! Builds the initial state for `tanist force-new-store`, after the store has lost its majority.
//!
//! One survivor, the founder, starts a new Raft group from its own copy of the state. The old group may have
//! committed more, or may come back, so its numbers must never be reused. Terms, timelines, Raft IDs and rule
//! numbers therefore skip ahead, into a separate range for each possible founder.
//!
//! For example, if n1 and n2 are lost in term 7, n3 starts the new store in term 3008. If they were only cut
//! off and elected n2 for term 8, a proxy that reaches both sides follows the higher term.

use alloc::collections::BTreeSet;

use crate::history::reason::Reason;
use crate::member::{Kind, Member, MemberState};
use crate::policy::Durability;
use crate::protocol::election::Phase;
use crate::protocol::lineage::TIMELINE_STRIDE;
use crate::refused::CommandRefusal;
use crate::state::ClusterState;
use crate::types::{MemberId, NodeId, StoreId};

/// How many terms, `SyncRule` numbers and Raft IDs are reserved for each member that could create the new
/// store.
const NUMBER_GAP: u64 = 1000;
/// How many timeline IDs are reserved for each member that could create the new store. The range is small,
/// because a promotion writes a placeholder history file for every skipped ID.
pub(crate) const TIMELINE_GAP: u32 = 16 * TIMELINE_STRIDE;

impl ClusterState {
    /// The initial state of the replacement store `id`, created by member `by`. A new term begins, and
    /// commits that only the `dead` members had are given up. Survivors keep their member IDs and get new
    /// Raft IDs.
    ///
    /// The caller must ensure that the old Raft group cannot commit and that no survivor has a newer state.
    pub fn with_new_store(
        &self,
        by: &NodeId,
        dead: &BTreeSet<NodeId>,
        at_ms: u64,
        id: u64,
    ) -> Result<Self, CommandRefusal> {
        if !self.exists() {
            return Err(CommandRefusal::NoCluster);
        }
        let is_member = |n: &&NodeId| self.members.get(*n).is_some_and(Member::has_membership);
        if let Some(unknown) = dead.iter().chain([by]).find(|n| !is_member(n)) {
            return Err(CommandRefusal::NoSuchNode(unknown.clone()));
        }
        if dead.contains(by) {
            return Err(CommandRefusal::unfit(by, "it cannot declare itself dead"));
        }
        let mut next = self.clone();
        next.release_manually_promoted();
        if !next.members.iter().any(|(n, m)| m.is_data_voter() && !dead.contains(n)) {
            let why = "no remaining data member would be eligible for promotion";
            return Err(CommandRefusal::NoCandidate(why.into()));
        }
        next.revision = self.revision.saturating_add(1);
        next.store = StoreId { generation: self.store.generation.saturating_add(1), id };
        next.advance_counters(by);
        next.contested = None;
        next.roll_back_cutover(at_ms, by, "the state store was replaced");
        next.remove_dead_members(dead);
        next.swap_sites(dead);
        next.clear_blocking_tags(by);
        next.renumber_survivors();
        next.begin_recruiting(by, at_ms);
        let (generation, dead) = (next.store.generation, dead.clone());
        next.record(at_ms, by, Reason::NewStoreForced { generation, dead });
        Ok(next)
    }

    /// Advances the term, timeline and other counters past any value that the old store, or a store forced by
    /// another member, could assign.
    fn advance_counters(&mut self, by: &NodeId) {
        let before = self.members.keys().take_while(|n| *n != by).count();
        // Each member has its own range of counter values. A conflicting store might be using any of these
        // ranges, so skip them all if one exists.
        let place = before + 1 + if self.contested.is_some() { self.members.len() } else { 0 };
        let apart = NUMBER_GAP.saturating_mul(u64::try_from(place).unwrap_or(u64::MAX));
        let timelines = TIMELINE_GAP.saturating_mul(u32::try_from(place).unwrap_or(u32::MAX));
        self.leadership.term.0 = self.leadership.term.0.saturating_add(apart).saturating_add(1);
        self.last_rule_number = self.last_rule_number.saturating_add(apart);
        self.raft_id_next = self.raft_id_next.saturating_add(apart);
        self.tli_next = self.tli_next.saturating_add(timelines);
        if !self.backups.stanza.is_empty() {
            self.backups.last_run = self.backups.last_run.saturating_add(apart);
        }
    }

    /// Marks each dead member's current ID as permanently lost, along with any earlier ID that an active
    /// `SyncRule` lists. The member also loses its Raft ID, so it counts toward no majority and can rejoin
    /// only under a new member ID.
    fn remove_dead_members(&mut self, dead: &BTreeSet<NodeId>) {
        let incarnations: BTreeSet<MemberId> =
            self.needed().filter(|m| dead.contains(&m.node)).cloned().collect();
        let present: BTreeSet<MemberId> = dead.iter().filter_map(|n| self.member_id(n)).collect();
        self.leadership.written_off.extend(incarnations.into_iter().chain(present));
        for node in dead {
            if let Some(m) = self.members.get_mut(node) {
                m.state = if m.leaving { MemberState::Removed } else { MemberState::WrittenOff };
                (m.raft_id, m.leaving, m.reinit, m.restart) = (0, false, false, None);
            }
        }
    }

    /// If only the non-voting second site survives, gives its members a vote and marks the dead members as
    /// non-voting.
    fn swap_sites(&mut self, dead: &BTreeSet<NodeId>) {
        let is_voting_data_member = |m: &Member| m.votes() && m.is_data_voter();
        if self.members.values().any(is_voting_data_member) {
            return;
        }
        for m in self.members.values_mut().filter(|m| m.has_membership()) {
            (m.tags.no_vote, m.tags.upstream) = (false, None);
        }
        for node in dead {
            if let Some(m) = self.members.get_mut(node) {
                m.tags.no_vote = true;
            }
        }
    }

    /// Clears tags that would keep the survivors from opening a term, since an operator cannot change tags
    /// without a store. A replay delay is cleared only as a last resort, because the delayed standby might
    /// still have data that was just deleted by mistake.
    fn clear_blocking_tags(&mut self, by: &NodeId) {
        let may_lead = |m: &mut Member| {
            (m.tags.no_failover, m.tags.no_vote, m.tags.delay_s, m.maintenance) = (false, false, 0, false);
        };
        let has_leader = |s: &Self| s.members.values().any(|m| m.is_data_voter() && m.leads());
        if !has_leader(self) {
            self.members.values_mut().filter(|m| m.is_data_voter() && m.tags.delay_s == 0).for_each(may_lead);
        }
        if !has_leader(self) {
            let delayed = self.members.iter_mut().filter(|(_, m)| m.is_data_voter());
            delayed.min_by_key(|(node, _)| *node != by).into_iter().for_each(|(_, m)| may_lead(m));
        }
        // Also count standbys that are being rebuilt, because they can be among a term's initial synchronous
        // standbys.
        let is_able = |m: &Member| {
            m.kind == Kind::Data && m.state.may_acknowledge() && !m.leaving && m.tags.delay_s == 0
        };
        let several = self.members.values().filter(|m| is_able(m)).count() > 1;
        let acknowledge = self.members.values().filter(|m| m.is_wal_voter()).count();
        if self.settings.durability == Durability::Quorum && several && acknowledge < 2 {
            for m in self.members.values_mut().filter(|m| is_able(m)) {
                (m.tags.no_sync, m.tags.no_vote, m.tags.upstream, m.maintenance) =
                    (false, false, None, false);
            }
        }
    }

    fn renumber_survivors(&mut self) {
        let mut next = self.raft_id_next;
        for m in self.members.values_mut().filter(|m| m.has_membership()) {
            m.raft_id = next;
            next = next.saturating_add(1);
        }
        self.raft_id_next = next;
    }

    /// Begins the term as an operator's request, so that the election proceeds even if failover is paused.
    fn begin_recruiting(&mut self, by: &NodeId, at_ms: u64) {
        self.leadership.phase = Phase::Revoking;
        self.leadership.fetched.clear();
        self.leadership.coordinator = Some(by.clone());
        (self.leadership.preferred, self.leadership.target, self.leadership.asked) = (None, None, true);
        self.leadership.since_ms = at_ms;
    }
}
