//! Records the past events that the invariants need.

use std::collections::BTreeSet;

use cluster::command::{Change, MemberState, Trigger};
use cluster::{Lsn, NodeId, Term};

use crate::base::network::HostIndex;
use crate::state::history::ObservedEvent;
use crate::world::World;

impl World {
    /// Records an event after the invariants have checked it.
    pub(crate) fn remember(&mut self, event: &ObservedEvent) {
        match event {
            ObservedEvent::Acked { at, write } => self.remember_ack(*at, *write),
            ObservedEvent::Promoted { at, term } => {
                let lineage = &self.hosts[*at].server.wal.lineage;
                let last = lineage.ancestors.last();
                let birth = (last.map(|b| b.timeline), last.map_or(Lsn::ZERO, |b| b.end), *term, *at);
                self.observed.timeline_origins.insert(lineage.timeline, birth);
            }
            ObservedEvent::CommandApplied { old, command } => match &command.change {
                Change::Opened { term, .. } => {
                    let now = self.now;
                    self.observed.opened.push((*term, now));
                    self.mark_writes_async_if_needed();
                    self.forget_lost(*term);
                }
                Change::RuleEnd { .. } => self.mark_writes_async_if_needed(),
                Change::Cutover(_) => {
                    self.observed.cutover_commands.push(command.clone());
                    if old.epochs.len() < self.truth.epochs.len() {
                        self.remember_epoch();
                    } else if old.epochs.len() > self.truth.epochs.len() {
                        self.observed.epoch_base = self.observed.earlier_epoch_base.take();
                    }
                }
                Change::Reinit { node } => self.give_up_manual_commit(node),
                Change::BeginTerm { term, trigger: Trigger::Operator { to, accept_loss } } => {
                    let dead = || accept_loss.iter().filter(|node| to.as_ref() != Some(node));
                    self.observed.dead.extend(dead().map(|n| (n.clone(), *term)));
                    dead().for_each(|node| self.give_up_manual_commit(node));
                    self.forget_unreachable(dead());
                    self.abandon_unreadable_if_accepted();
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn give_up_manual_commit(&mut self, node: &NodeId) {
        if let Some(at) = self.host_indexes.get(node) {
            self.hosts[*at].ghost.manual_commit = None;
        }
    }

    /// Allows the loss of the unreadable WAL, if an operator has accepted a loss in the current election.
    pub(crate) fn abandon_unreadable_if_accepted(&mut self) {
        let leadership = &self.truth.leadership;
        if leadership.written_off.is_empty() && !leadership.gives_up_damaged_wal {
            return;
        }
        for wal in self.hosts.iter().map(|host| &host.server.wal) {
            let unreadable = wal.written.iter().flat_map(|written| &written.records[wal.records.len()..]);
            self.observed.abandoned.extend(unreadable.map(|record| record.id));
        }
    }

    /// Records the base of a new epoch, and allows the loss of the writes after a restore's target.
    fn remember_epoch(&mut self) {
        let Some(epoch) = self.truth.epoch() else { return };
        let base = super::i16_epoch::base_of(self, epoch).cloned();
        self.observed.earlier_epoch_base = std::mem::replace(&mut self.observed.epoch_base, base);
        let Some(target) = self.repository.target_of(&epoch.plan.purpose) else { return };
        for (number, write) in (0..).zip(&mut self.writes).filter(|(_, write)| write.on.is_some()) {
            write.forfeited = !target.holds(number);
        }
    }

    fn remember_ack(&mut self, at: HostIndex, write: u32) {
        let term = self.hosts[at].ghost.leads;
        let name = &self.hosts[at].name;
        let leased = |r: &cluster::ActiveRule| r.term == term && r.mode == cluster::Durability::Async;
        let w = &mut self.writes[write as usize];
        w.term = term;
        w.leased = self.truth.rules.iter().any(leased)
            || self.truth.settings.durability == cluster::Durability::Async;
        // A primary that was declared dead might still be running. Losing its commits is acceptable.
        w.forfeited |= self.observed.is_dead(name, term);
        self.observed.acked.push(write);
        if !self.observed.is_dead(name, term) {
            self.observed.newest_acker = self.observed.newest_acker.max(term);
        }
    }

    /// After a change to async, earlier commits can be lost too, because a lagging standby may be promoted.
    fn mark_writes_async_if_needed(&mut self) {
        let newest = self.truth.newest_rule().filter(|r| r.mode == cluster::Durability::Async);
        if newest.is_none() {
            return;
        }
        for write in &self.observed.acked {
            self.writes[*write as usize].leased = true;
        }
    }

    /// Allows the loss of writes that exist only on members declared dead, now or earlier.
    fn forget_unreachable<'a>(&mut self, dead: impl Iterator<Item = &'a NodeId>) {
        let members = self.truth.members.iter();
        let before = members.filter(|(_, m)| m.state == MemberState::WrittenOff);
        let before = before.filter_map(|(n, _)| self.host_indexes.get(n).copied());
        let dead: BTreeSet<HostIndex> =
            dead.filter_map(|n| self.host_indexes.get(n).copied()).chain(before).collect();
        for write in self.observed.acked.clone() {
            let (count, id) = self.writes[write as usize].place;
            let has = |at: HostIndex| self.hosts[at].server.wal.stores(count, id);
            let left = (0..self.hosts.len()).any(|at| !dead.contains(&at) && has(at));
            self.writes[write as usize].forfeited |= !left;
        }
    }

    /// Counts each write that an async failover has lost, and excludes it from later checks.
    fn forget_lost(&mut self, term: Term) {
        let Some(leader) = self.truth.election().filter(|e| e.term == term).map(|e| e.leader.node.clone())
        else {
            return;
        };
        let Some(at) = self.host_indexes.get(&leader).copied() else { return };
        for write in self.observed.acked.clone() {
            let w = &self.writes[write as usize];
            let kept =
                self.hosts[at].server.wal.records.get(w.place.0 - 1).is_some_and(|r| r.id == w.place.1);
            if w.leased && !w.forfeited && !kept {
                self.writes[write as usize].forfeited = true;
                self.counts.lost_in_async += 1;
            }
        }
    }
}
