//! Actions of a new or current primary: promotion, waiting for standbys to flush a WAL record, and changing
//! the synchronous standbys.

use cluster::election_state::PendingPromotion;
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{MemberId, SyncRule, Term};
use failover::ActionOutcome;

use super::{
    BARRIER_LIMIT, CHANGE_LIMIT, LAGGING_LIMIT, OpenOrder, POLL_INTERVAL, RELOAD_LIMIT, StepResult, done,
    failed,
};
use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::{Defect, Process, SyncStandbyNames};
use crate::base::wal::Wal;
use crate::state::action::RunningAction;
use crate::state::history::ObservedEvent;
use crate::world::World;

impl World {
    pub(super) fn promote(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        waited: Micros,
        order: OpenOrder,
        rule: &SyncRule,
    ) -> StepResult {
        let standby = self.hosts[at].server.state == ServerState::Standby;
        if running.step < 7 && !standby {
            return failed("it is not in recovery", false);
        }
        if running.step < 5 {
            return self.prepare_promotion(at, running, waited, order, rule);
        }
        self.go_primary(at, running, order)
    }

    /// Replays all WAL and applies the new `synchronous_standby_names`.
    fn prepare_promotion(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        waited: Micros,
        order: OpenOrder,
        rule: &SyncRule,
    ) -> StepResult {
        let OpenOrder { term, timeline, rule_number } = order;
        match running.step {
            0 => {
                let again = self.hosts[at].promises.promoting.is_some_and(|p| p.term >= term);
                if again {
                    return failed("it was asked to promote in this term before", false);
                }
                let server = &self.hosts[at].server;
                let base = self.seen_by(at).election().map(|election| election.base.lsn);
                if Some(server.wal.end()) < base {
                    return failed("its WAL ends early", true);
                }
                if matches!(server.defect, Some(Defect::Logins | Defect::Promotion)) {
                    return failed("it cannot serve", false);
                }
                StepResult::Step(self.fsync(at))
            }
            1 => {
                let v = &mut self.hosts[at].promises;
                v.promise = v.promise.max(term);
                v.last_rule_seen = Some((term, rule_number, rule.clone()));
                if self.has_mutation(Env::XidBeforeReplay) {
                    running.found.next_xid = self.hosts[at].xid_replayed();
                }
                StepResult::Step(0)
            }
            2 => {
                let s = &mut self.hosts[at].server;
                s.replay_paused = false;
                self.replay(at);
                let s = &self.hosts[at].server;
                let stopped = s.replayed < s.wal.records.len() && s.stopped.contains(&Process::Startup);
                if stopped || s.replays(self.now) {
                    return StepResult::Again(ms(20));
                }
                self.hosts[at].server.replayed = self.hosts[at].server.wal.records.len();
                if running.found.next_xid == 0 {
                    running.found.next_xid = self.hosts[at].server.wal.next_xid();
                }
                StepResult::Step(self.random_duration(ms(2), ms(15)))
            }
            3 => {
                self.hosts[at].server.reserved = Some((timeline, term));
                self.hosts[at].server.names = SyncStandbyNames::Set(rule.clone());
                self.sighup(at);
                StepResult::Step(ms(1))
            }
            _ => self.await_reload(at, waited),
        }
    }

    /// Records the pending promotion, confirms the election in the store, arms the guard and promotes.
    fn go_primary(&mut self, at: HostIndex, running: &mut RunningAction, order: OpenOrder) -> StepResult {
        let OpenOrder { term, timeline, .. } = order;
        match running.step {
            5 => {
                // Persist the pending promotion before confirming the election in the store.
                let next_xid = running.found.next_xid;
                let v = &mut self.hosts[at].promises;
                v.promoting = Some(PendingPromotion { term, next_xid });
                running.found.read_at = self.now;
                let fsync = self.fsync(at);
                let way = self.random_duration(ms(2), ms(8));
                StepResult::Step(fsync + way)
            }
            6 => {
                let mine = self.truth.is_led_by(&self.hosts[at].name);
                let valid = self.truth.leadership.term == term
                    && self.truth.leadership.phase == Phase::Elected
                    && mine;
                let reached = self.reaches_store(at);
                if !(valid && reached) {
                    self.hosts[at].server.names = SyncStandbyNames::Placeholder;
                    self.hosts[at].server.reserved = None;
                    return failed(
                        if reached { "another term has begun" } else { "the store can't be read" },
                        false,
                    );
                }
                if self.hosts[at].guard.stopped {
                    return StepResult::Again(ms(50));
                }
                // Arm the guard before promoting. The deadline counts from the start of the store read.
                if !self.has_mutation(Env::GuardUnarmed) {
                    let reach = failover::fencing::initial_guard_timeout(&self.truth);
                    let host = &mut self.hosts[at];
                    let until = host.clock.local(running.found.read_at) + reach;
                    (host.guard.deadline, host.agent.until) = (Some(until), Some(until));
                }
                self.hosts[at].server.state = ServerState::Promoting;
                StepResult::Step(self.random_duration(ms(15), ms(60)) + self.fsync(at))
            }
            _ => {
                if self.hosts[at].server.state != ServerState::Promoting {
                    return failed("it ended", false);
                }
                self.open_primary(at, term, timeline);
                done()
            }
        }
    }

    fn open_primary(&mut self, at: HostIndex, term: Term, timeline: cluster::Timeline) {
        let taken = if self.has_mutation(Env::TimelineNotReserved) {
            cluster::Timeline(self.hosts[at].server.wal.lineage.timeline.0 + 1)
        } else {
            timeline
        };
        self.end_receiver(at);
        self.next_record += 1;
        let id = self.next_record;
        if self.hosts[at].server.wal.written.is_some() {
            self.hosts[at].ghost.acked = None;
        }
        self.hosts[at].server.promote(taken, id);
        self.hosts[at].server.signal_file = !self.has_mutation(Env::NoStandbySignal);
        self.note(Some(at), || format!("is primary of term {term} on timeline {taken}"));
        self.check_invariants(&ObservedEvent::Promoted { at, term });
        self.hosts[at].ghost.promoted.push(term);
        self.hosts[at].ghost.leads = term;
        self.pump_all(at);
    }

    /// Waits for a reload. A first connection shows the new value; a second one proves that the postmaster
    /// has finished signaling its children.
    fn await_reload(&mut self, at: HostIndex, waited: Micros) -> StepResult {
        let s = &self.hosts[at].server;
        let shows = s.names_live == s.names && s.works(Process::Postmaster);
        if waited > RELOAD_LIMIT {
            return failed("its setting is overridden", false);
        }
        let second = !s.signalling || self.has_mutation(Env::ReloadUnconfirmed);
        if shows && second { StepResult::Step(ms(1)) } else { StepResult::Again(POLL_INTERVAL) }
    }

    /// Writes a WAL record and waits until enough standbys have flushed it to satisfy `rule`.
    pub(super) fn barrier(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        waited: Micros,
        rule: &SyncRule,
    ) -> StepResult {
        if !self.hosts[at].server.is_primary() {
            return failed("it is no primary", false);
        }
        match running.step {
            0 => {
                running.found.count = self.emit(at);
                StepResult::Step(POLL_INTERVAL)
            }
            _ if self.has_flushed(at, rule, running.found.count) || self.has_mutation(Env::NoDataBarrier) => {
                StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(running.found.count))))
            }
            _ if waited > BARRIER_LIMIT => failed("its standbys did not acknowledge in time", false),
            _ => StepResult::Again(POLL_INTERVAL),
        }
    }

    fn has_flushed(&self, at: HostIndex, rule: &SyncRule, count: usize) -> bool {
        let server = &self.hosts[at].server;
        let flushed =
            server.senders.iter().filter(|(_, id)| self.streams.get(id).is_some_and(|s| s.flush >= count));
        server.wal.flushed >= count && rule.is_acked_by(flushed.map(|(m, _)| m))
    }

    /// Changes the synchronous standbys, then verifies that every walsender uses the new setting and that the
    /// new standbys have the WAL.
    pub(super) fn change_rule(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        waited: Micros,
        from: &SyncRule,
        to: &SyncRule,
    ) -> StepResult {
        if !self.hosts[at].server.is_primary() {
            return failed("it is no primary", false);
        }
        match running.step {
            0 => {
                self.hosts[at].server.names = SyncStandbyNames::Set(to.clone());
                self.sighup(at);
                StepResult::Step(ms(1))
            }
            1 => self.await_reload(at, waited),
            2 if from.is_leader_only()
                && !to.is_leader_only()
                && !self.has_mutation(Env::NoCheckpointerProof) =>
            {
                // Backends wait for standbys only after the checkpointer has set `sync_standbys_defined`.
                let s = &self.hosts[at].server;
                let proven = s.defined && !s.stopped.contains(&Process::Checkpointer);
                if proven {
                    StepResult::Step(self.random_duration(ms(15), ms(40)))
                } else {
                    StepResult::Again(ms(20))
                }
            }
            2 => StepResult::Step(0),
            3 => {
                running.found.count = self.emit(at);
                StepResult::Step(POLL_INTERVAL)
            }
            4 => self.await_config(at, running, waited, from, to),
            5 => {
                // Write another WAL record. Unlike the earlier one, it comes after every commit that the old
                // synchronous standbys acknowledged.
                running.found.count = self.emit(at);
                StepResult::Step(POLL_INTERVAL)
            }
            _ if self.has_flushed(at, to, running.found.count) => {
                StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(running.found.count))))
            }
            _ if waited > CHANGE_LIMIT => failed("the new commit rule could not be put in force", false),
            _ => StepResult::Again(POLL_INTERVAL),
        }
    }

    /// Waits until every connected old or new synchronous standby has flushed a record written after the
    /// reload. This "configuration barrier" shows that their walsenders use the new setting.
    fn await_config(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        waited: Micros,
        from: &SyncRule,
        to: &SyncRule,
    ) -> StepResult {
        let count = running.found.count;
        let named = |m: &MemberId| from.names(m) || to.names(m);
        let server = &self.hosts[at].server;
        let behind = server
            .senders
            .iter()
            .filter(|(m, _)| named(m))
            .find(|(_, id)| self.streams.get(id).is_some_and(|s| s.flush < count))
            .map(|(_, id)| *id);
        match behind {
            _ if self.has_mutation(Env::NoConfigBarrier) => {
                return StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(count))));
            }
            None if self.has_mutation(Env::EarlyDataBarrier) && self.has_flushed(at, to, count) => {
                return StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(count))));
            }
            None if !self.has_mutation(Env::EarlyDataBarrier) => return StepResult::Step(0),
            // A stopped walsender does not handle SIGTERM until it resumes.
            Some(id) if waited > LAGGING_LIMIT && server.works(Process::Walsender) => self.end_sender(id),
            None | Some(_) => {}
        }
        if waited > CHANGE_LIMIT {
            return failed("the new commit rule could not be put in force", false);
        }
        StepResult::Again(POLL_INTERVAL)
    }
}
