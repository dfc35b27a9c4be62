//! A model of the agent's action executor (`agent::actions::executor`, `postgres`).
//!
//! An action runs in steps, and any other event, including a crash, can occur between two of them. An
//! interrupted action keeps the effects of its completed steps.

mod cutover;
mod joining;
mod opening;

use cluster::election_state::RebuildMethod;
use cluster::report::ServerState;
use cluster::{Action, Position, Term};
use failover::{ActionError, ActionOutcome, ControllerEvent};

use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::Process;
use crate::state::action::{ActionFindings, RunningAction};
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::world::World;
use crate::world::point::InjectionPoint;

/// These timeouts mirror those of the real executor and the `postgres` crate.
const CUT_LIMIT: Micros = ms(5000);
const BARRIER_LIMIT: Micros = ms(5000);
const HAND_OVER_LIMIT: Micros = ms(3000);
const SENT_LIMIT: Micros = ms(500);
/// How long the agent waits for the guard to kill the server before doing so itself.
const GUARD_KILL_TIMEOUT: Micros = ms(1000);
const LAGGING_LIMIT: Micros = ms(2000);
const CHANGE_LIMIT: Micros = ms(15_000);
const RELOAD_LIMIT: Micros = ms(5000);
/// The polling interval of a waiting action.
const POLL_INTERVAL: Micros = ms(5);

/// The term, timeline and `SyncRule` number with which a candidate is promoted.
#[derive(Clone, Copy)]
struct OpenOrder {
    term: Term,
    timeline: cluster::Timeline,
    rule_number: u64,
}

enum StepResult {
    /// Run the next step after this delay.
    Step(Micros),
    /// Repeat this step after this delay.
    Again(Micros),
    Done(Result<ActionOutcome, ActionError>),
}

/// The name of an action in traces, injection points and coverage marks.
fn name_of(action: &Action) -> &'static str {
    match action {
        Action::Cutover { task, .. } => cutover::name_of(task),
        _ => failover::retry::kind_of(action).name(),
    }
}

fn done() -> StepResult {
    StepResult::Done(Ok(ActionOutcome::Done))
}

fn failed(why: &str, may_be_data_fault: bool) -> StepResult {
    StepResult::Done(Err(ActionError { why: why.to_string(), may_be_data_fault }))
}

impl World {
    /// Starts an action, canceling the running one.
    pub(crate) fn begin(&mut self, at: HostIndex, action: Action) {
        self.note(Some(at), || format!("begins {action:?}"));
        self.forget_hand_over(at);
        self.next_action += 1;
        let number = self.next_action;
        let running =
            RunningAction { action, number, step: 0, since: self.now, found: ActionFindings::default() };
        self.hosts[at].agent.running = Some(running);
        let generation = self.hosts[at].agent.generation;
        self.after(300, SimEvent::ActionStep(at, generation, number));
    }

    pub(crate) fn step_action(&mut self, at: HostIndex, generation: u32, number: u32) {
        let host = &self.hosts[at];
        if host.agent.generation != generation || !host.is_awake() {
            return;
        }
        let Some(mut running) = host.agent.running.clone().filter(|d| d.number == number) else { return };
        let kind = name_of(&running.action);
        self.reach(InjectionPoint { what: kind, step: running.step }, at);
        let host = &self.hosts[at];
        // The injected fault may have stopped this agent.
        if !host.is_awake() || host.agent.generation != generation {
            return;
        }
        let next = self.step_of(at, &mut running);
        match next {
            StepResult::Step(delay) => {
                running.step += 1;
                running.since = self.now + delay;
                self.hosts[at].agent.running = Some(running);
                self.after(delay, SimEvent::ActionStep(at, generation, number));
            }
            StepResult::Again(delay) => {
                self.hosts[at].agent.running = Some(running);
                self.after(delay, SimEvent::ActionStep(at, generation, number));
            }
            StepResult::Done(outcome) => self.end_action(at, generation, running.action, outcome),
        }
    }

    /// Gives the controller the election state, a new probe and the outcome, in the real agent's order.
    fn end_action(
        &mut self,
        at: HostIndex,
        generation: u32,
        action: Action,
        outcome: Result<ActionOutcome, ActionError>,
    ) {
        self.note(Some(at), || match &outcome {
            Ok(o) => format!("done {} {o:?}", name_of(&action)),
            Err(e) => format!("failed {} {}", name_of(&action), e.why),
        });
        let ok = if outcome.is_ok() { "done" } else { "failed" };
        self.mark(&format!("action: {} {ok}", name_of(&action)));
        self.hosts[at].agent.running = None;
        if let Ok(ActionOutcome::Recruited(answer)) = &outcome {
            self.check_invariants(&ObservedEvent::Recruited { at, answer: answer.clone() });
            self.hosts[at].ghost.reported = self.hosts[at].ghost.reported.max(answer.term);
        }
        let recruited = matches!(outcome, Ok(ActionOutcome::Recruited(_)));
        self.deliver_election_state(at, generation);
        let seen = self.probe_result(at);
        self.deliver_to_agent(at, generation, seen);
        self.deliver_to_agent(at, generation, ControllerEvent::Done(Box::new(action), outcome));
        if recruited {
            self.reach(InjectionPoint { what: "recruited", step: 0 }, at);
        }
    }

    fn deliver_election_state(&mut self, at: HostIndex, generation: u32) {
        let promises = Box::new(self.hosts[at].promises.clone());
        self.deliver_to_agent(at, generation, ControllerEvent::ElectionStatePersisted(promises));
    }

    fn fsync(&mut self, at: HostIndex) -> Micros {
        self.hosts[at].disk.fsync(self.now, &mut self.rng) - self.now
    }

    fn step_of(&mut self, at: HostIndex, running: &mut RunningAction) -> StepResult {
        let waited = self.now.saturating_sub(running.since);
        match running.action.clone() {
            Action::Initdb => self.initdb(at, running.step),
            Action::StartDisconnected => self.start_cut(at, running.step),
            Action::Fence { term } => self.fence(at, running.step, term, waited),
            Action::Recruit { term } => self.recruit(at, running, term, waited),
            Action::HandOver { term } => self.hand_over(at, running, term, waited),
            Action::Prepare { .. } => self.checkpoint_steps(at, running.step, 2),
            Action::Checkpoint { .. } => self.checkpoint_steps(at, running.step, 1),
            Action::FastForward { term, holder, to, .. } => {
                self.fast_forward(at, running.step, waited, term, &holder, to)
            }
            Action::Promote { term, timeline, rule, rule_number } => {
                self.promote(at, running, waited, OpenOrder { term, timeline, rule_number }, &rule)
            }
            Action::Barrier { rule, .. } => self.barrier(at, running, waited, &rule),
            Action::ChangeRule { term, from, to, rule_number } => {
                if running.step == 0 {
                    self.hosts[at].promises.last_rule_seen = Some((term, rule_number, to.clone()));
                }
                self.change_rule(at, running, waited, &from, &to)
            }
            Action::Follow { term, leader, restart } => self.follow(at, running.step, term, &leader, restart),
            Action::Restart { pid, term, leader } => {
                let server = &self.hosts[at].server;
                if running.step == 0 && server.runs() && server.generation == pid {
                    self.kill_server(at);
                }
                self.follow(at, running.step, term, &leader, false)
            }
            Action::ResumeReplay => {
                self.hosts[at].server.replay_paused = false;
                self.replay(at);
                done()
            }
            Action::CheckClone { leader } => self.check_clone(at, &leader),
            Action::Rewind { leader, .. } => self.rebuild(at, running.step, &leader, RebuildMethod::Rewind),
            Action::Clone { leader, .. } => self.rebuild(at, running.step, &leader, RebuildMethod::Clone),
            Action::Track { .. } => unreachable!("no simulated cluster follows another"),
            Action::Cutover { id, task } => self.cutover_task(at, running.step, waited, id, &task),
            Action::Stop => {
                self.kill_server(at);
                done()
            }
        }
    }

    fn initdb(&mut self, at: HostIndex, step: u8) -> StepResult {
        if step == 0 {
            return StepResult::Step(self.random_duration(ms(300), ms(700)));
        }
        self.next_record += 1;
        let id = self.next_record;
        self.hosts[at].server.initdb(7, id);
        done()
    }

    /// Starts the server as a standby if it is down. The step repeats until the server is up.
    fn start(&mut self, at: HostIndex, begun: bool) -> StepResult {
        let host = &self.hosts[at];
        match host.server.state {
            ServerState::Down if begun => failed("it did not start", !host.disk.full),
            ServerState::Down if host.guard.stopped => StepResult::Again(ms(50)),
            ServerState::Down => {
                self.start_server(at);
                StepResult::Step(ms(15))
            }
            ServerState::Starting => StepResult::Again(ms(15)),
            ServerState::Empty => failed("there is no data directory", true),
            ServerState::Standby | ServerState::Promoting | ServerState::Primary => done(),
        }
    }

    fn start_cut(&mut self, at: HostIndex, step: u8) -> StepResult {
        if step == 0 {
            let s = &mut self.hosts[at].server;
            (s.credential, s.upstream) = (None, None);
        }
        self.start(at, step > 0)
    }

    /// Kills all server processes, then records on disk that this member has stepped down as the primary. The
    /// member must not report its resignation before that.
    fn fence(&mut self, at: HostIndex, step: u8, term: Term, waited: Micros) -> StepResult {
        let early = self.has_mutation(Env::FencedBeforeKilled);
        let resign = |w: &mut World| {
            let v = &mut w.hosts[at].promises;
            v.resigned = v.resigned.max(term);
            (v.resigned_at, v.resigned_clean) = (None, false);
        };
        match step {
            0 if early => {
                resign(self);
                done()
            }
            0 => StepResult::Step(self.random_duration(ms(3), ms(20))),
            1 if self.hosts[at].guard.stopped && waited < GUARD_KILL_TIMEOUT => StepResult::Again(ms(50)),
            1 => {
                self.kill_server(at);
                self.hosts[at].server.signal_file = true;
                StepResult::Step(self.fsync(at))
            }
            _ => {
                resign(self);
                done()
            }
        }
    }

    /// Persists the promised term and stops replication concurrently, and reads the WAL position after both.
    fn recruit(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        term: Term,
        waited: Micros,
    ) -> StepResult {
        match running.step {
            0 => {
                if self.has_mutation(Env::ReportBeforeCut) {
                    running.found.recruited = Some(self.hosts[at].position(term));
                } else {
                    let s = &mut self.hosts[at].server;
                    (s.credential, s.upstream) = (None, None);
                    self.sighup(at);
                }
                StepResult::Step(self.fsync(at))
            }
            1 => {
                if !self.has_mutation(Env::PromiseNotDurable) {
                    let v = &mut self.hosts[at].promises;
                    v.promise = v.promise.max(term);
                }
                match running.found.recruited.clone() {
                    Some(early) => StepResult::Done(Ok(ActionOutcome::Recruited(early))),
                    None => StepResult::Step(0),
                }
            }
            2 => self.cut(at, waited),
            // Two consecutive checks must find no walreceiver.
            3 if self.hosts[at].server.receiver.is_some() => StepResult::Again(0),
            3 => StepResult::Step(POLL_INTERVAL),
            4 if self.hosts[at].server.receiver.is_some() => self.cut(at, waited),
            4 => StepResult::Step(self.fsync(at)),
            _ => {
                self.hosts[at].server.wal.sync();
                if self.has_mutation(Env::PromiseNotDurable) {
                    // This mutation keeps the promise only in memory, so an agent restart loses it.
                    let mut promises = self.hosts[at].promises.clone();
                    promises.promise = promises.promise.max(term);
                    let generation = self.hosts[at].agent.generation;
                    self.deliver_to_agent(
                        at,
                        generation,
                        ControllerEvent::ElectionStatePersisted(Box::new(promises)),
                    );
                }
                StepResult::Done(Ok(ActionOutcome::Recruited(self.hosts[at].position(term))))
            }
        }
    }

    /// Sends SIGTERM to walreceivers until none is left.
    fn cut(&mut self, at: HostIndex, waited: Micros) -> StepResult {
        let host = &self.hosts[at];
        if host.server.receiver.is_none() {
            return StepResult::Step(0);
        }
        if waited > CUT_LIMIT {
            return failed("a walreceiver stays", false);
        }
        if host.server.works(Process::Walreceiver) && self.rng_chance(600) {
            self.end_receiver(at);
        }
        StepResult::Again(POLL_INTERVAL)
    }

    fn rng_chance(&mut self, per_mille: u64) -> bool {
        !self.randomized || self.rng.chance(per_mille)
    }

    /// The primary's part of a switchover: drains the proxies, shuts down cleanly and resigns.
    fn hand_over(
        &mut self,
        at: HostIndex,
        running: &mut RunningAction,
        term: Term,
        waited: Micros,
    ) -> StepResult {
        let end = self.hosts[at].server.wal.end();
        match running.step {
            0 => {
                if !self.hosts[at].server.is_primary() {
                    return failed("it is no primary", false);
                }
                if self.waits_for_proxies(at, term, waited) {
                    return StepResult::Again(POLL_INTERVAL);
                }
                self.hosts[at].server.shutting_down = true;
                let generation = self.hosts[at].server.generation;
                self.after(ms(150), SimEvent::ShutDown(at, generation));
                self.close_sessions(at);
                StepResult::Step(self.random_duration(ms(10), ms(40)))
            }
            1 => {
                // Write the shutdown checkpoint. It requires a working disk and checkpointer.
                let host = &self.hosts[at];
                if !host.server.is_primary() {
                    return StepResult::Step(0);
                }
                if host.server.stopped.contains(&Process::Checkpointer) && waited < HAND_OVER_LIMIT {
                    return StepResult::Again(POLL_INTERVAL);
                }
                running.found.clean = !host.server.stopped.contains(&Process::Checkpointer);
                if running.found.clean {
                    self.emit(at);
                }
                StepResult::Step(self.fsync(at))
            }
            2 => {
                let s = &self.hosts[at].server;
                let count = s.wal.records.len();
                let behind = |id: &u64| self.streams.get(id).is_some_and(|x| x.flush < count);
                let flushed = s.wal.flushed >= count || !s.is_primary();
                let sent = flushed && !s.senders.values().any(behind);
                if !sent && waited < SENT_LIMIT {
                    StepResult::Again(POLL_INTERVAL)
                } else {
                    StepResult::Step(0)
                }
            }
            3 if self.hosts[at].guard.stopped && waited < GUARD_KILL_TIMEOUT => StepResult::Again(ms(50)),
            3 => {
                running.found.clean &=
                    self.hosts[at].server.is_primary() && self.hosts[at].server.shutting_down;
                self.kill_server(at);
                self.hosts[at].server.signal_file = true;
                StepResult::Step(self.fsync(at))
            }
            _ => {
                let (clean, lineage) = (running.found.clean, self.hosts[at].server.wal.lineage.clone());
                let v = &mut self.hosts[at].promises;
                v.resigned = v.resigned.max(term);
                v.resigned_at = clean.then(|| Position::new(term, end));
                v.resigned_lineage = clean.then_some(lineage);
                v.resigned_clean = clean;
                done()
            }
        }
    }

    fn checkpoint_steps(&mut self, at: HostIndex, step: u8, count: u8) -> StepResult {
        let host = &self.hosts[at];
        if !host.server.is_primary() {
            return failed("it is no primary", false);
        }
        if host.server.stopped.contains(&Process::Checkpointer) || host.paused {
            return StepResult::Again(ms(100));
        }
        if step < count {
            let dirty = std::mem::take(&mut self.hosts[at].server.backlog.checkpoint);
            return StepResult::Step(self.random_duration(ms(15), ms(60)) + self.fsync(at) + dirty);
        }
        let s = &mut self.hosts[at].server;
        s.backlog.redo = 0;
        s.checkpointed = s.wal.lineage.timeline;
        done()
    }
}
