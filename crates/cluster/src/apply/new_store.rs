//! The state with which a store is founded anew, after the loss of its majority.
//!
//! One survivor begins a group of its own from what it knows. The old group may have agreed
//! on more, or may come back and go on agreeing, so nothing that it could ever give out may
//! be given out again: terms, timelines, seats and rules go on far beyond its last ones, for
//! each possible founder in a range of its own.
//!
//! Say n1 and n2 of three are gone in term 7, and n3 founds the store anew: it begins with
//! term 3008. Had the two only been cut off and elected n2 for term 8, then 8 is not 3008,
//! and a proxy that hears both goes by the higher one.

use alloc::collections::BTreeSet;

use crate::history::reason::Reason;
use crate::member::{Kind, Member, MemberState};
use crate::policy::Durability;
use crate::protocol::election::Phase;
use crate::protocol::lineage::TIMELINE_STRIDE;
use crate::refused::CommandRefusal;
use crate::state::ClusterState;
use crate::types::{MemberId, NodeId, StoreId};

/// Terms, rules and seats that are left out for each member before the founder, by name.
const NUMBER_GAP: u64 = 1000;
/// The same of timelines, for so many elections: few, as a promotion lays a small file for each.
pub(crate) const TIMELINE_GAP: u32 = 16 * TIMELINE_STRIDE;

impl ClusterState {
    /// The state with which `by` founds the store `id`: a term is due to begin, `dead` are
    /// written off with what only they had (C-18), and everybody else keeps its life and its
    /// promises, and has a seat of a new number.
    ///
    /// Of the old group nothing is asked, so whoever calls this must have made sure that it
    /// can't agree on anything, and that no other survivor knows more.
    ///
    /// # Errors
    /// `NoCluster`, `NoSuchNode`, `CandidateUnfit` where `by` is among the dead, `NoCandidate`
    /// where nobody would be left who may lead.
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
        if !self.members.iter().any(|(n, m)| m.is_data_voter() && !dead.contains(n)) {
            let why = "no remaining data member would be eligible for promotion";
            return Err(CommandRefusal::NoCandidate(why.into()));
        }
        let mut next = self.clone();
        next.revision = self.revision.saturating_add(1);
        next.store = StoreId { generation: self.store.generation.saturating_add(1), id };
        next.advance_counters(by);
        next.contested = None;
        next.remove_dead_members(dead);
        next.turn_round(dead);
        next.free_survivors(by);
        next.renumber_survivors();
        next.begin_recruiting(by, at_ms);
        let (generation, dead) = (next.store.generation, dead.clone());
        next.record(at_ms, by, Reason::Refounded { generation, dead });
        Ok(next)
    }

    /// Beyond all numbers that the old group, or another founder, may give out.
    fn advance_counters(&mut self, by: &NodeId) {
        let before = self.members.keys().take_while(|n| *n != by).count();
        // A rival may be in any of the ranges that were left out for the founding before.
        let place = before + 1 + if self.contested.is_some() { self.members.len() } else { 0 };
        let apart = NUMBER_GAP.saturating_mul(u64::try_from(place).unwrap_or(u64::MAX));
        let timelines = TIMELINE_GAP.saturating_mul(u32::try_from(place).unwrap_or(u32::MAX));
        self.ctl.term.0 = self.ctl.term.0.saturating_add(apart).saturating_add(1);
        self.sub_next = self.sub_next.saturating_add(apart);
        self.raft_id_next = self.raft_id_next.saturating_add(apart);
        self.tli_next = self.tli_next.saturating_add(timelines);
        if !self.backups.stanza.is_empty() {
            self.backups.last_run = self.backups.last_run.saturating_add(apart);
        }
    }

    /// Every life of theirs that a rule still speaks of, and the present one. Without a seat
    /// they count for no majority, and may ask for one as somebody new.
    fn remove_dead_members(&mut self, dead: &BTreeSet<NodeId>) {
        let lives: BTreeSet<MemberId> = self.needed().filter(|m| dead.contains(&m.node)).cloned().collect();
        let present: BTreeSet<MemberId> = dead.iter().filter_map(|n| self.member_id(n)).collect();
        self.ctl.written_off.extend(lives.into_iter().chain(present));
        for node in dead {
            if let Some(m) = self.members.get_mut(node) {
                m.state = if m.leaving { MemberState::Removed } else { MemberState::WrittenOff };
                (m.raft_id, m.leaving, m.reinit, m.restart) = (0, false, false, None);
            }
        }
    }

    /// Where only a second site is left it is the first from now on, and whoever comes back
    /// is a second site to it.
    fn turn_round(&mut self, dead: &BTreeSet<NodeId>) {
        let of_the_first = |m: &Member| m.votes() && m.is_data_voter();
        if self.members.values().any(of_the_first) {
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

    /// Tags can't be changed without a store, so those that would keep the new one from ever opening a
    /// term are lifted with it. A delay goes last: it may keep what somebody has just destroyed.
    fn free_survivors(&mut self, by: &NodeId) {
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
        // One that is being made anew may be waited for as well (O-4).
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

    /// As if an operator had asked for a term: pause does not bind its election.
    fn begin_recruiting(&mut self, by: &NodeId, at_ms: u64) {
        self.ctl.phase = Phase::Revoking;
        self.ctl.coordinator = Some(by.clone());
        (self.ctl.preferred, self.ctl.target, self.ctl.asked) = (None, None, true);
        self.ctl.since_ms = at_ms;
    }
}
