//! The startup, configuration reload and exit of server processes.

use cluster::report::ServerState;

use super::stream::READ_FIRST;
use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::{CommitWaiter, Obstacle, Process, SyncStandbyNames};
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::world::World;

/// The longest that a postmaster on a busy machine takes to signal all its children.
const SIGNAL_DELAY_MAX: Micros = ms(120);
/// The longest that a session survives its postmaster (measured: 1.28 s).
const ORPHAN_LIMIT: Micros = ms(1300);

impl World {
    /// Starts the postmaster, as the guard does, and schedules `SimEvent::Ready` for the end of recovery.
    pub(crate) fn start_server(&mut self, at: HostIndex) {
        let writes_signal = !self.has_mutation(Env::NoStandbySignal);
        let prepared = if self.has_mutation(Env::EmptyNames) {
            SyncStandbyNames::Set(cluster::SyncRule::leader_only())
        } else {
            SyncStandbyNames::Placeholder
        };
        let aside = !self.has_mutation(Env::HalfStreamedStays);
        let s = &mut self.hosts[at].server;
        s.signal_file |= writes_signal;
        s.names = prepared;
        if aside {
            s.wal.half_streamed = None;
        }
        s.generation += 1;
        (s.state, s.recovery_failed) = (ServerState::Starting, false);
        let generation = s.generation;
        let (redo, now) = (s.backlog.redo, self.now);
        self.hosts[at].server.backlog.replayed_at = now + redo;
        let recovery = self.random_duration(ms(40), ms(250)) + redo;
        self.after(recovery, SimEvent::Ready(at, generation));
    }

    /// Completes startup after recovery has replayed the local WAL.
    pub(crate) fn ready(&mut self, at: HostIndex, generation: u32) {
        let host = &self.hosts[at];
        if host.server.generation != generation || host.server.state != ServerState::Starting {
            return;
        }
        if host.paused {
            return self.after(ms(50), SimEvent::Ready(at, generation));
        }
        if host.disk.full
            || (host.server.has_any(&[Obstacle::Version]) && host.server.staging.replaced.is_some())
        {
            return self.kill_server(at);
        }
        if host.server.has_any(&[Obstacle::Directory, Obstacle::Damage]) {
            self.hosts[at].server.recovery_failed = true;
            return self.kill_server(at);
        }
        let replayed = host.server.replayed;
        self.hosts[at].server.recover();
        if self.replay_delay(at) > 0 && self.hosts[at].server.signal_file {
            self.hosts[at].server.replayed = replayed.min(self.hosts[at].server.replayed);
            self.replay(at);
        }
        if !self.hosts[at].server.signal_file {
            self.hosts[at].server.state = ServerState::Primary;
        }
        self.check_invariants(&ObservedEvent::Started { at });
        self.after(ms(2), SimEvent::Receive(at, generation));
        self.probe_soon(at);
    }

    /// Sends SIGHUP to the postmaster, which rereads its configuration and signals its children.
    pub(crate) fn sighup(&mut self, at: HostIndex) {
        let s = &mut self.hosts[at].server;
        if !s.runs() || s.state == ServerState::Starting {
            return;
        }
        if s.stopped.contains(&Process::Postmaster) {
            s.hup_pending = true;
            return;
        }
        s.hup_pending = false;
        s.names_live = s.names.clone();
        s.signalling = true;
        let generation = s.generation;
        let held_up = self.randomized && self.rng.chance(self.store.slow_reload);
        let delay =
            if held_up { self.rng.below(SIGNAL_DELAY_MAX) } else { self.random_duration(ms(1), ms(12)) };
        // Children are signaled one at a time, and the postmaster may be descheduled in between.
        let senders: Vec<u64> = self.hosts[at].server.senders.values().copied().collect();
        for id in senders {
            let signalled = if self.randomized { self.rng.below(delay) } else { 0 };
            self.after(signalled, SimEvent::SenderSignalled(id));
        }
        self.after(delay, SimEvent::Signalled(at, generation));
    }

    /// Delivers SIGHUP to a walsender, which reloads its settings after a random delay.
    pub(crate) fn sender_signalled(&mut self, id: u64) {
        let still = self.randomized && self.rng.chance(self.store.slow_reload);
        if self.streams.contains_key(&id) {
            let runs = self.now + self.reload_delay();
            let s = self.streams.get_mut(&id).expect("just seen");
            s.reload = true;
            if still {
                s.descheduled_until = Some(runs);
            }
            self.at(runs + READ_FIRST, SimEvent::SenderReloads(id));
        }
    }

    /// Handles the moment at which the postmaster has signaled every child.
    pub(crate) fn signalled(&mut self, at: HostIndex, generation: u32) {
        if self.hosts[at].server.generation != generation {
            return;
        }
        self.hosts[at].server.signalling = false;
        let delay = self.reload_delay();
        self.after(delay, SimEvent::CheckpointerReloads(at, generation));
        let delay = self.reload_delay();
        self.after(delay, SimEvent::StartupReloads(at, generation));
    }

    /// How long a process takes to act on SIGHUP; some are not scheduled for a while.
    fn reload_delay(&mut self) -> Micros {
        if !self.randomized {
            return ms(1);
        }
        let late = self.rng.below(1000) < self.store.slow_reload;
        self.rng.below(if late { ms(900) } else { ms(25) })
    }

    /// The startup process rereads `primary_conninfo`. It restarts the walreceiver only when it runs out of
    /// WAL, which does not happen while replay is paused.
    pub(crate) fn reload_startup(&mut self, at: HostIndex, generation: u32) {
        let host = &self.hosts[at];
        if host.server.generation != generation || host.server.state != ServerState::Standby {
            return;
        }
        if host.paused || host.server.stopped.contains(&Process::Startup) {
            return self.after(ms(40), SimEvent::StartupReloads(at, generation));
        }
        let s = &mut self.hosts[at].server;
        let changed = s.upstream_live != s.upstream;
        s.upstream_live = s.upstream;
        if s.replay_paused {
            if changed || s.restart_owed {
                s.restart_owed = true;
                self.after(ms(60), SimEvent::StartupReloads(at, generation));
            }
            return;
        }
        let owed = changed || s.restart_owed;
        s.restart_owed = false;
        if owed && s.receiver.is_some() {
            self.end_receiver(at);
        } else if owed {
            self.after(ms(2), SimEvent::Receive(at, generation));
        }
    }

    /// Completes a fast shutdown even if the agent that requested it has crashed.
    pub(crate) fn shut_down(&mut self, at: HostIndex, generation: u32) {
        let host = &self.hosts[at];
        if host.server.generation != generation || !host.server.shutting_down {
            return;
        }
        let running = host.agent.running.as_ref().map(|d| &d.action);
        let asked = host.agent.runs && matches!(running, Some(cluster::Action::HandOver { .. }));
        let held = [Process::Postmaster, Process::Backend, Process::Checkpointer, Process::Walsender];
        let stuck = host.paused || held.iter().any(|p| host.server.stopped.contains(p));
        if asked || stuck {
            return self.after(ms(100), SimEvent::ShutDown(at, generation));
        }
        self.kill_server(at);
    }

    /// Kills the postmaster and all its children, including orphans.
    pub(crate) fn kill_server(&mut self, at: HostIndex) {
        if !self.hosts[at].server.runs() && self.hosts[at].server.orphans == 0 {
            return;
        }
        self.drop_streams(at);
        self.hosts[at].server.vanish();
        self.hosts[at].server.orphans = 0;
        self.disconnect_clients(at);
        self.end_backends(at, false);
        self.probe_soon(at);
    }

    /// Kills only the postmaster. Busy sessions survive briefly, and still acknowledge their commits if no
    /// synchronous standby is configured.
    pub(crate) fn kill_postmaster(&mut self, at: HostIndex) {
        if !self.hosts[at].server.runs() {
            return;
        }
        let s = &self.hosts[at].server;
        let busy: Vec<CommitWaiter> = if s.is_primary() && !s.defined {
            s.flushing.iter().filter(|w| w.conn.is_none()).copied().collect()
        } else {
            Vec::new()
        };
        self.kill_server(at);
        if !busy.is_empty() {
            let generation = self.hosts[at].server.generation;
            self.hosts[at].server.orphans = generation;
            let delay = self.random_duration(ms(5), ORPHAN_LIMIT);
            self.after(delay, SimEvent::Orphans(at, generation, busy));
        }
    }

    /// Lets orphaned sessions acknowledge their commits, unless they have been killed.
    pub(crate) fn orphans(&mut self, at: HostIndex, generation: u32, waiters: Vec<CommitWaiter>) {
        if self.hosts[at].server.orphans != generation {
            return;
        }
        let host = &self.hosts[at];
        if host.paused || host.disk.stalled_until > self.now {
            return self.after(ms(50), SimEvent::Orphans(at, generation, waiters));
        }
        self.hosts[at].server.orphans = 0;
        for waiter in waiters {
            // Each session flushes its own commit first.
            let wal = &mut self.hosts[at].server.wal;
            wal.flushed = wal.flushed.max(waiter.count);
            self.mark("server: an orphan acknowledges");
            self.acknowledge(at, waiter);
        }
    }

    /// Ends every session, as a fast shutdown does. Waiting commits get no response.
    pub(crate) fn close_sessions(&mut self, at: HostIndex) {
        self.hosts[at].server.waiting.clear();
        self.hosts[at].server.flushing.clear();
        self.disconnect_clients(at);
        self.end_backends(at, true);
    }

    /// Resumes stopped server processes, like SIGCONT.
    pub(crate) fn thaw_processes(&mut self, at: HostIndex) {
        self.hosts[at].server.stopped.clear();
        if self.hosts[at].server.hup_pending {
            self.sighup(at);
        }
        self.thaw_waiting(at);
    }
}

impl World {
    /// Resumes replay and streaming after a pause.
    pub(crate) fn thaw_waiting(&mut self, at: HostIndex) {
        self.replay(at);
        self.pump_all(at);
        if let Some(id) = self.hosts[at].server.receiver.as_ref().map(|r| r.stream) {
            self.reply(id);
        }
    }
}
