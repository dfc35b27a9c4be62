//! Opening and leading: promotion, barriers, rule changes (C5, C6, M2).

use cluster::election_state::PendingPromotion;
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{MemberId, SyncRule, Term};
use failover::ActionOutcome;

use super::{
    BARRIER_LIMIT, CHANGE_LIMIT, LAGGING_LIMIT, LOOK, OpenOrder, RELOAD_LIMIT, StepResult, done, failed,
};
use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::{Process, SyncStandbyNames};
use crate::base::wal::Wal;
use crate::state::action::RunningAction;
use crate::state::history::ObservedEvent;
use crate::world::World;

impl World {
    /// C5.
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

    /// Replay everything, and put the rule in force.
    fn prepare_promotion(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        waited: Micros,
        order: OpenOrder,
        rule: &SyncRule,
    ) -> StepResult {
        let OpenOrder { term, timeline, sub } = order;
        match running.step {
            0 => {
                let again = self.hosts[at].vows.promoting.is_some_and(|p| p.term >= term);
                if again {
                    return failed("it was asked to promote in this term before", false);
                }
                StepResult::Step(self.fsync(at))
            }
            1 => {
                let v = &mut self.hosts[at].vows;
                v.promise = v.promise.max(term);
                v.last_rule_seen = Some((term, sub, rule.clone()));
                if self.is(Env::XidBeforeReplay) {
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
                StepResult::Step(self.span(ms(2), ms(15)))
            }
            3 => {
                self.hosts[at].server.reserved = Some((timeline, term));
                self.hosts[at].server.names = SyncStandbyNames::Set(rule.clone());
                self.sighup(at);
                StepResult::Step(ms(1))
            }
            _ => self.shown(at, waited),
        }
    }

    /// The vow, the store once more, the guard's deadline, and then it is asked to promote.
    fn go_primary(&mut self, at: HostIndex, running: &mut RunningAction, order: OpenOrder) -> StepResult {
        let OpenOrder { term, timeline, .. } = order;
        match running.step {
            5 => {
                // "promoting" is on disk, then the store is read once more.
                let next_xid = running.found.next_xid;
                let v = &mut self.hosts[at].vows;
                v.promoting = Some(PendingPromotion { term, next_xid });
                running.found.read_at = self.now;
                let fsync = self.fsync(at);
                let way = self.span(ms(2), ms(8));
                StepResult::Step(fsync + way)
            }
            6 => {
                let mine = self.truth.is_led_by(&self.hosts[at].name);
                let valid = self.truth.ctl.term == term && self.truth.ctl.phase == Phase::Elected && mine;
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
                // C-25: armed first, from the moment at which the read began.
                if !self.is(Env::GuardUnarmed) {
                    let reach = failover::fencing::first_reach(&self.truth);
                    let host = &mut self.hosts[at];
                    let until = host.clock.local(running.found.read_at) + reach;
                    (host.guard.deadline, host.agent.until) = (Some(until), Some(until));
                }
                self.hosts[at].server.state = ServerState::Promoting;
                StepResult::Step(self.span(ms(15), ms(60)) + self.fsync(at))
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
        let taken = if self.is(Env::TimelineNotReserved) {
            cluster::Timeline(self.hosts[at].server.wal.lineage.timeline.0 + 1)
        } else {
            timeline
        };
        self.end_receiver(at);
        self.next_record += 1;
        let id = self.next_record;
        self.hosts[at].server.promote(taken, id);
        self.hosts[at].server.signal_file = !self.is(Env::NoStandbySignal);
        self.note(Some(at), || format!("is primary of term {term} on timeline {taken}"));
        self.check_invariants(&ObservedEvent::Promoted { at, term });
        self.hosts[at].ghost.promoted.push(term);
        self.hosts[at].ghost.leads = term;
        self.pump_all(at);
    }

    /// C-7: a first connection shows the new value; a second, fresh one was forked
    /// after every child had been signalled.
    fn shown(&mut self, at: HostIndex, waited: Micros) -> StepResult {
        let s = &self.hosts[at].server;
        let shows = s.names_live == s.names && s.works(Process::Postmaster);
        if waited > RELOAD_LIMIT {
            return failed("its setting is overridden", false);
        }
        let second = !s.signalling || self.is(Env::FirstConnectionWillDo);
        if shows && second { StepResult::Step(ms(1)) } else { StepResult::Again(LOOK) }
    }

    /// C6: k members of the rule have flushed a record of ours.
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
                StepResult::Step(LOOK)
            }
            _ if self.has_flushed(at, rule, running.found.count) || self.is(Env::NoDataBarrier) => {
                StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(running.found.count))))
            }
            _ if waited > BARRIER_LIMIT => failed("its standbys did not acknowledge in time", false),
            _ => StepResult::Again(LOOK),
        }
    }

    fn has_flushed(&self, at: HostIndex, rule: &SyncRule, count: usize) -> bool {
        let server = &self.hosts[at].server;
        let flushed =
            server.senders.iter().filter(|(_, id)| self.streams.get(id).is_some_and(|s| s.flush >= count));
        server.wal.flushed >= count && rule.is_acked_by(flushed.map(|(m, _)| m))
    }

    /// M2: the new rule in force at every walsender, and proven.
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
            1 => self.shown(at, waited),
            2 if from.is_leader_only() && !to.is_leader_only() && !self.is(Env::NoCheckpointerProof) => {
                // C-9: the flag that backends look at is the checkpointer's.
                let s = &self.hosts[at].server;
                let proven = s.defined && !s.stopped.contains(&Process::Checkpointer);
                if proven { StepResult::Step(self.span(ms(15), ms(40))) } else { StepResult::Again(ms(20)) }
            }
            2 => StepResult::Step(0),
            3 => {
                running.found.count = self.emit(at);
                StepResult::Step(LOOK)
            }
            4 => self.await_config(at, running, waited, from, to),
            5 => {
                // Only now is everything older, and what follows, released by the new rule.
                running.found.count = self.emit(at);
                StepResult::Step(LOOK)
            }
            _ if self.has_flushed(at, to, running.found.count) => {
                StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(running.found.count))))
            }
            _ if waited > CHANGE_LIMIT => failed("the new commit rule could not be put in force", false),
            _ => StepResult::Again(LOOK),
        }
    }

    /// The config barrier: every walsender of both rules has flushed a record that was
    /// written after all were signalled.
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
            _ if self.is(Env::NoConfigBarrier) => {
                return StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(count))));
            }
            None if self.is(Env::EarlyDataBarrier) && self.has_flushed(at, to, count) => {
                return StepResult::Done(Ok(ActionOutcome::Proven(Wal::lsn(count))));
            }
            None if !self.is(Env::EarlyDataBarrier) => return StepResult::Step(0),
            // A stopped one hears SIGTERM when it runs again.
            Some(id) if waited > LAGGING_LIMIT && server.works(Process::Walsender) => self.end_sender(id),
            None | Some(_) => {}
        }
        if waited > CHANGE_LIMIT {
            return failed("the new commit rule could not be put in force", false);
        }
        StepResult::Again(LOOK)
    }
}
