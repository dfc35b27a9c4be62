//! A model of the agent's I/O layer (`crates/agent`): its main loop, heartbeats and probes.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::command::{Kind, MemberState};
use cluster::election_state::ElectionState;
use cluster::report::{LeaderReport, Report, ServerReport, ServerState, StandbyProgress};
use cluster::state::Phase;
use cluster::{MemberId, NodeId, Term, Time};
use failover::ControllerEvent;
use failover::STALL_LIMIT;
use failover::pace::Pace;
use failover::suspicion::LATE_MAX;

use crate::base::clock::{Micros, ms, us};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::{Defect, Obstacle, Process};
use crate::base::wal::Wal;
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::state::host::Host;
use crate::world::World;

/// A loop iteration that is later than this is reported to the controller.
const LATE: Duration = Duration::from_millis(100);
/// The primary's server is probed after this long without a report from its agent.
const PROBE_AFTER: Duration = Duration::from_millis(180);
/// The interval between probes of a primary whose agent is silent.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The intervals between local probes in a stable cluster and in a changing one.
const PROBE: (Micros, Micros) = (ms(750), ms(100));
/// The primary's server is also probed after this long without a replication message.
const PROBE_AFTER_WAL: Duration = Duration::from_millis(2600);
/// The interval between probes of a primary whose WAL stream is silent.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between store reads of a primary that needs them to renew its deadline.
const READ: Micros = ms(400);
/// The typical time that the guard takes to restart an agent.
const AGENT_RESTART_DELAY: Micros = ms(150);

impl World {
    /// Starts an agent with the cluster state on its disk, and schedules its first probe.
    pub(crate) fn start_agent(&mut self, at: HostIndex) {
        let now = self.hosts[at].clock.local(self.now);
        let host = &mut self.hosts[at];
        (host.agent.loop_ran_at, host.agent.tick) = (now, Duration::ZERO);
        host.guard.heard = now;
        if self.store.group.is_some() {
            self.raft_start(at);
        }
        let sure = !self.randomized || self.rng.chance(500);
        let known = self.store.known_at_start(at, sure);
        if known.exists() && self.store.group.is_none() {
            let generation = self.hosts[at].agent.generation;
            self.deliver_to_agent(at, generation, ControllerEvent::State(known));
        }
        self.probe_in(at, ms(20));
        self.after(ms(5), SimEvent::StateUpdate(at));
        self.turn_in(at, Duration::from_millis(30));
        self.guard_in(at, ms(50));
    }

    /// The guard replaces an agent that has exited.
    pub(crate) fn agent_starts(&mut self, at: HostIndex, generation: u32) {
        let host = &self.hosts[at];
        if host.agent.generation == generation && !host.agent.runs && host.up {
            if !host.guards() {
                return self.after(ms(50), SimEvent::AgentStarts(at, generation));
            }
            let now = self.hosts[at].clock.local(self.now);
            if self.has_mutation(Env::PromiseForgotten) {
                self.hosts[at].promises.promise = Term(0);
            }
            self.hosts[at].restart_agent(now);
            self.note(Some(at), || "agent starts".into());
            self.start_agent(at);
        }
    }

    /// The agent's process ends; the guard starts another.
    pub(crate) fn kill_agent(&mut self, at: HostIndex) {
        let host = &mut self.hosts[at];
        if !host.agent.runs {
            return;
        }
        host.agent.runs = false;
        host.agent.running = None;
        host.agent.inbox.clear();
        let generation = host.agent.generation;
        let pause = self.random_duration(ms(60), AGENT_RESTART_DELAY + ms(50));
        self.after(pause, SimEvent::AgentStarts(at, generation));
    }

    /// Delivers an event to the agent, or queues it while the agent is frozen.
    pub(crate) fn deliver_to_agent(&mut self, at: HostIndex, generation: u32, event: ControllerEvent) {
        let host = &mut self.hosts[at];
        if host.agent.generation != generation || !host.agent.runs || !host.up {
            return;
        }
        if host.is_awake() {
            self.loop_once(at, event);
        } else {
            host.agent.inbox.push_back(event);
        }
    }

    pub(crate) fn receive_report(&mut self, at: HostIndex, report: &Rc<Report>) {
        let generation = self.hosts[at].agent.generation;
        self.deliver_to_agent(at, generation, ControllerEvent::Report(Box::new((**report).clone())));
    }

    /// Resumes a frozen agent, which then handles its queued events.
    pub(crate) fn thaw_agent(&mut self, at: HostIndex) {
        while self.hosts[at].is_awake() {
            let Some(event) = self.hosts[at].agent.inbox.pop_front() else { break };
            self.loop_once(at, event);
        }
        if self.hosts[at].is_awake() {
            self.turn_in(at, Duration::ZERO);
            self.probe_soon(at);
            let (generation, running) =
                (self.hosts[at].agent.generation, self.hosts[at].agent.running.as_ref().map(|d| d.number));
            if let Some(number) = running {
                self.after(0, SimEvent::ActionStep(at, generation, number));
            }
        }
    }

    /// Handles the timer of the agent's main loop.
    pub(crate) fn turn(&mut self, at: HostIndex, turn: u64) {
        let host = &self.hosts[at];
        if host.agent.turn != turn || !host.is_awake() {
            return;
        }
        let now = host.clock.local(self.now);
        let due = host.agent.loop_ran_at + host.agent.tick;
        if now < due {
            return self.turn_in(at, due.since(now));
        }
        self.loop_once(at, ControllerEvent::Tick);
    }

    fn turn_in(&mut self, at: HostIndex, delay: Duration) {
        self.hosts[at].agent.turn += 1;
        let turn = self.hosts[at].agent.turn;
        self.after(us(delay), SimEvent::Turn(at, turn));
    }

    /// One iteration of the main loop (`Agent::run`).
    fn loop_once(&mut self, at: HostIndex, event: ControllerEvent) {
        let host = &mut self.hosts[at];
        let now = host.clock.local(self.now);
        let (gap, tick) = (now.since(host.agent.loop_ran_at), host.agent.tick);
        host.agent.loop_ran_at = now;
        if gap > tick + LATE {
            host.ghost.late_until = now + gap.saturating_sub(tick).min(LATE_MAX);
        }
        if gap > tick + LATE && !self.has_mutation(Env::LatenessIgnored) {
            self.step_controller(at, ControllerEvent::Late(gap.saturating_sub(tick)));
        }
        self.step_controller(at, event);
        if !self.hosts[at].is_awake() {
            return;
        }
        self.after_events(at);
        self.publish(at, false);
        let tick = self.pace(at).next_turn();
        self.hosts[at].agent.tick = tick;
        self.turn_in(at, tick);
    }

    fn pace(&self, at: HostIndex) -> Pace {
        let host = &self.hosts[at];
        let now = host.clock.local(self.now);
        let state = self.seen_by(at);
        Pace {
            beat: Duration::from_millis(state.settings.timing.heartbeat_ms),
            silent: now.since(host.agent.report_sent_at),
            led: now.since(host.agent.led),
            leads: state.is_led_by(&host.name),
            phase: state.leadership.phase,
        }
    }

    fn step_controller(&mut self, at: HostIndex, event: ControllerEvent) {
        let host = &mut self.hosts[at];
        let (now, wall) = (host.clock.local(self.now), host.clock.wall_ms(self.now));
        if let ControllerEvent::Report(report) = &event {
            let state = host.agent.controller.view(now, wall).state;
            if state.leadership.leader.as_ref() == Some(&report.member) {
                host.agent.led = now;
            }
        }
        let effects = host.agent.controller.step(now, wall, event);
        let rule = host.agent.controller.rule();
        self.mark(rule);
        if let Some(term) = effects.promise {
            self.promise(at, term);
        }
        if let Some(action) = effects.perform {
            self.begin(at, action);
        }
        if let Some(change) = effects.submit {
            self.submit(at, change);
        }
        if effects.send_report {
            self.send_report(at);
        }
        self.give_leases(at, effects.leases);
    }

    /// Persists the promise to reject primaries older than `term`, outside any action. The main loop blocks
    /// while the disk is stalled.
    fn promise(&mut self, at: HostIndex, term: Term) {
        let host = &mut self.hosts[at];
        host.promises.promise = host.promises.promise.max(term);
        let promises = Box::new(host.promises.clone());
        let (stalled, generation) = (host.disk.stalled_until, host.agent.generation);
        if stalled > self.now {
            host.agent.stopped = true;
            let over = crate::state::event::FaultEnd::AgentResumes(at, generation);
            self.at(stalled, SimEvent::FaultEnd(self.calms, Box::new(over)));
        }
        self.deliver_to_agent(at, generation, ControllerEvent::ElectionStatePersisted(promises));
    }

    /// Sends the heartbeat, probes a silent primary and renews the guard's deadline (`Agent::after_events`).
    fn after_events(&mut self, at: HostIndex) {
        let now = self.hosts[at].clock.local(self.now);
        let pace = self.pace(at);
        if pace.must_report() {
            self.send_report(at);
        }
        let quiet = self.hosts[at].agent.controller.leader_server_silent(now);
        if !pace.leads && pace.led > PROBE_AFTER {
            self.probe_primary(at, now, POLL_INTERVAL);
        } else if quiet.is_some_and(|d| d > PROBE_AFTER_WAL) {
            self.probe_primary(at, now, RETRY_INTERVAL);
        }
        if self.needs_read(at) {
            self.hosts[at].agent.reading = true;
            self.begin_read(at);
        }
        self.arm(at, now);
        self.watch_disk(at, now);
    }

    /// Reports a stalled disk on the primary, like `agent::monitor::disk_watch`.
    fn watch_disk(&mut self, at: HostIndex, now: Time) {
        let leads = self.pace(at).leads;
        let hangs = self.hosts[at].disk.stalled_until > self.now && leads;
        let agent = &mut self.hosts[at].agent;
        agent.writes_since = hangs.then(|| agent.writes_since.unwrap_or(now));
        let stalled = agent.writes_since.is_some_and(|since| now.since(since) >= STALL_LIMIT);
        if stalled != agent.stalled {
            agent.stalled = stalled;
            let generation = agent.generation;
            self.note(Some(at), || format!("its disk {}", if stalled { "hangs" } else { "works again" }));
            self.deliver_to_agent(at, generation, ControllerEvent::Stalled(stalled));
        }
    }

    fn probe_primary(&mut self, at: HostIndex, now: Time, pause: Duration) {
        if now.since(self.hosts[at].agent.primary_probed_at) < pause {
            return;
        }
        self.hosts[at].agent.primary_probed_at = now;
        self.probe_in(at, ms(2));
        let leader = self.seen_by(at).leadership.leader.clone();
        let Some(up) = leader.and_then(|l| self.host_indexes.get(&l.node).copied()).filter(|up| *up != at)
        else {
            return;
        };
        let host = &self.hosts[up];
        let answers = host.up && !host.paused && host.server.works(Process::Postmaster);
        if answers && self.network.connects(at, up) {
            let delay = self.network.delay(&mut self.rng) + self.network.delay(&mut self.rng);
            let generation = self.hosts[at].agent.generation;
            self.after(delay, SimEvent::Alive(at, generation));
        }
    }

    fn needs_read(&self, at: HostIndex) -> bool {
        let host = &self.hosts[at];
        let view = host.agent.controller.view(host.clock.local(self.now), 0);
        !host.agent.reading && failover::fencing::needs_store_read(&view)
    }

    /// Completes a linearizable read. If `began` is 0, there is no result, and the call only allows the next
    /// read to start.
    pub(crate) fn read(&mut self, at: HostIndex, generation: u32, began: Micros, term: Term) {
        if self.hosts[at].agent.generation != generation {
            return;
        }
        self.hosts[at].agent.reading = false;
        // The reply needs only the link toward this host.
        let arrives = self.store.group.is_some() || self.network.passes(self.store.leader, at);
        if began == 0 || !arrives {
            return;
        }
        let from = if self.has_mutation(Env::LeaseFromReply) { self.now } else { began };
        let started = self.hosts[at].clock.local(from);
        self.hosts[at].agent.reading = true;
        self.after(READ, SimEvent::Read(at, generation, 0, Term(0)));
        self.deliver_to_agent(at, generation, ControllerEvent::StoreRead(started, term));
    }

    /// Sends this agent's report to all other agents.
    pub(crate) fn send_report(&mut self, at: HostIndex) {
        let now = self.hosts[at].clock.local(self.now);
        self.hosts[at].agent.report_sent_at = now;
        let Some(report) = self.hosts[at].agent.controller.next_report(now) else { return };
        self.check_invariants(&ObservedEvent::ReportSent { at, suspects: report.suspects.is_some() });
        let report = Rc::new(report);
        self.remember_report(at, &report);
        for to in 0..self.hosts.len() {
            if to == at || !self.network.passes(at, to) || !self.hosts[to].up {
                continue;
            }
            for delay in self.network.word(at, to, &mut self.rng).into_iter().flatten() {
                self.after(delay, SimEvent::Report(to, report.clone()));
            }
        }
    }

    /// Probes the local server almost immediately, because its state has changed.
    pub(crate) fn probe_soon(&mut self, at: HostIndex) {
        self.probe_in(at, ms(3));
    }

    fn probe_in(&mut self, at: HostIndex, delay: Micros) {
        self.hosts[at].agent.probe += 1;
        let probe = self.hosts[at].agent.probe;
        self.after(delay, SimEvent::Probe(at, probe));
    }

    pub(crate) fn probe(&mut self, at: HostIndex, probe: u64) {
        let host = &self.hosts[at];
        if host.agent.probe != probe || !host.is_awake() || host.kind == Kind::Witness {
            return;
        }
        let generation = host.agent.generation;
        let s = &host.server;
        let heard = s.receiver.is_some().then(|| Duration::from_micros(self.now.saturating_sub(s.heard_at)));
        let hung = s.runs() && s.stopped.contains(&Process::Postmaster);
        let pause = if self.is_changing(at) { PROBE.1 } else { PROBE.0 };
        self.probe_in(at, pause);
        if let Some(ago) = heard {
            self.deliver_to_agent(at, generation, ControllerEvent::LeaderAlive(ago));
        }
        self.deliver_to_agent(at, generation, ControllerEvent::Hung(hung));
        let seen = self.probe_result(at);
        self.deliver_to_agent(at, generation, seen);
        let checked = self.hosts[at].check_stamp();
        self.deliver_to_agent(at, generation, checked);
        self.work_on_cutover(at);
    }

    fn is_changing(&self, at: HostIndex) -> bool {
        let state = self.seen_by(at);
        let s = &self.hosts[at].server;
        let settled = s.is_primary() || self.streams_in(at) == Some(state.leadership.term);
        let voter =
            |m: &cluster::command::Member| matches!(m.state, MemberState::Voter | MemberState::Removed);
        !settled
            || state.leadership.phase != Phase::Open
            || state.rules.len() > 1
            || !state.members.values().all(voter)
    }

    /// The term of the stream that this server receives.
    fn streams_in(&self, at: HostIndex) -> Option<Term> {
        let receiver = self.hosts[at].server.receiver.as_ref()?;
        self.streams.get(&receiver.stream).map(|s| s.term)
    }

    /// The host from which this server streams.
    pub(crate) fn upstream(&self, at: HostIndex) -> Option<HostIndex> {
        let receiver = self.hosts[at].server.receiver.as_ref()?;
        self.streams.get(&receiver.stream).map(|s| s.up)
    }

    pub(crate) fn probe_result(&self, at: HostIndex) -> ControllerEvent {
        let s = &self.hosts[at].server;
        let hung = s.runs() && s.stopped.contains(&Process::Postmaster);
        let known =
            matches!(s.state, ServerState::Primary | ServerState::Standby | ServerState::Down) && !hung;
        let mut report = ServerReport { state: s.state, work: s.work(self.now), ..ServerReport::default() };
        if hung {
            report.lineage = s.wal.lineage.clone();
        } else if report.work.is_some() && !known {
            (report.lineage, report.end) = (s.wal.log_lineage(), s.wal.end());
        } else if known {
            report.sysid = s.sysid;
            report.version = 150_000;
            report.lineage = self.lineage(at);
            report.end = if s.is_primary() { Wal::lsn(s.wal.flushed) } else { s.wal.end() };
            report.replay = Wal::lsn(s.replayed);
            report.streaming = self.streams_in(at);
            report.upstream = self.upstream(at).map(|up| self.hosts[up].name.clone());
            report.replay_paused = s.replay_paused;
            report.limits_too_low = s.has_any(&[Obstacle::Limits]);
            report.recovery_failed = s.recovery_failed;
        }
        report.wal_damage = s.wal.found_damage();
        report.timeline_has_no_commits = s.state == ServerState::Down && s.wal.timeline_has_no_commits();
        report.cannot_serve = (s.defect == Some(Defect::Logins)).then(|| "it refuses logins".into());
        report.sorts_differently = s.defect == Some(Defect::Collation);
        report.frozen = s.staging.frozen;
        if let Some(base) = s.staging.retracted() {
            (report.sysid, report.end) = (base.sysid, base.wal.end());
        }
        report.missing_extensions.clone_from(&s.missing_extensions);
        // The generation number serves as the process ID.
        report.postmaster_pid = if s.runs() { s.generation } else { 0 };
        let leading = (s.is_primary() && !hung).then(|| Box::new(self.leading(at)));
        ControllerEvent::Probed(Box::new(report), leading)
    }

    /// Without a stream, the timeline history is derived from the WAL records.
    fn lineage(&self, at: HostIndex) -> cluster::Lineage {
        let s = &self.hosts[at].server;
        if s.receiver.is_some() || s.is_primary() { s.wal.lineage.clone() } else { s.wal.log_lineage() }
    }

    fn leading(&self, at: HostIndex) -> LeaderReport {
        let s = &self.hosts[at].server;
        let row = |(member, id): (&MemberId, &u64)| {
            let stream = self.streams.get(id)?;
            let flush = Wal::lsn(stream.flush);
            Some(StandbyProgress {
                member: member.clone(),
                streaming: stream.flush >= stream.sent || stream.flush > 0,
                sent: Wal::lsn(stream.sent),
                write: flush,
                flush,
                replay: flush,
                reply_age_ms: self.now.saturating_sub(stream.replied_at) / 1000,
                replay_lag_ms: 0,
                replay_rate: 0,
            })
        };
        let standbys = s.senders.iter().filter_map(row).collect();
        let waiters = u32::try_from(s.waiting.len()).unwrap_or(u32::MAX);
        LeaderReport { end: Wal::lsn(s.wal.flushed), standbys, waiters, ..LeaderReport::default() }
    }

    /// Persists the member ID that the cluster state assigns to this host.
    pub(crate) fn adopt_membership(&mut self, at: HostIndex, state: &Arc<cluster::ClusterState>) {
        let host = &mut self.hosts[at];
        let Some(id) = state.member_id(&host.name).filter(|id| id.incarnation > 0) else { return };
        // The first cluster state that a rejoined member sees may still hold its old member ID, so accept
        // only newer IDs.
        if host.promises.member.as_ref().is_none_or(|old| old.incarnation < id.incarnation) {
            host.promises.member = Some(id);
            let (generation, promises) = (host.agent.generation, Box::new(host.promises.clone()));
            self.deliver_to_agent(at, generation, ControllerEvent::ElectionStatePersisted(promises));
        }
    }

    /// Registers a host and starts its agent.
    pub(crate) fn add(&mut self, name: &NodeId, kind: Kind) -> HostIndex {
        let at = self.host_indexes.get(name).copied().unwrap_or(self.hosts.len());
        let mut host = Host::new(name.clone(), kind);
        if let Some(old) = self.hosts.get(at) {
            (host.clock, host.disk) = (old.clock, old.disk);
            host.agent.begin_generation(name, kind, old.agent.generation + 1, ElectionState::default());
            host.server.generation = old.server.generation + 1;
            host.guard.timer = old.guard.timer;
            (host.agent.turn, host.agent.probe) = (old.agent.turn, old.agent.probe);
            self.drop_streams(at);
            self.hosts[at] = host;
        } else {
            self.hosts.push(host);
            self.network.resize(self.hosts.len());
            self.host_indexes.insert(name.clone(), at);
            self.watch_new_agent(at);
        }
        self.start_agent(at);
        at
    }
}
