//! Streaming replication between a walsender and a walreceiver.

use cluster::report::ServerState;
use cluster::{MemberId, Term};

use crate::base::clock::{Micros, ms};
use crate::base::network::HostIndex;
use crate::base::server::{Obstacle, Process, WalReceiver};
use crate::base::wal::{Record, SEGMENT};
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::state::stream::ReplicationStream;
use crate::world::World;
use crate::world::point::InjectionPoint;

/// `wal_retrieve_retry_interval`.
pub const RETRY: Micros = ms(100);
/// `wal_receiver_status_interval`.
pub const STATUS: Micros = ms(1000);
/// A connection on a cut link fails after this many retransmissions, which models `tcp_user_timeout`.
pub const RETRANSMISSIONS_MAX: u32 = 25;
pub const RETRY_DELAY: Micros = ms(100);
/// A walsender exits after its standby has been unreachable for this long.
pub const SENDER_TIMEOUT: Micros = ms(5000);

/// A minimal delay of a resumed walsender's reload, so that the walsender reads pending replies first.
pub(crate) const READ_FIRST: Micros = 1;
/// How often an event for a stopped process is retried.
const STOPPED: Micros = ms(20);

impl World {
    /// Tries to start a walreceiver on the downstream host, and schedules a retry on failure.
    pub(crate) fn try_receive(&mut self, down: HostIndex) {
        let host = &self.hosts[down];
        let s = &host.server;
        let wanted = s.state == ServerState::Standby && s.receiver.is_none() && host.up;
        let Some((up, term)) = s.upstream_live.filter(|_| wanted) else { return };
        let has_local_wal = s.replay_paused || s.replays(self.now) || self.awaits_delay(down);
        if host.paused || s.stopped.contains(&Process::Startup) || has_local_wal {
            return self.after(ms(50), SimEvent::Receive(down, self.hosts[down].server.generation));
        }
        // Connecting requires the password file for the upstream's term to be on disk, even if the startup
        // process still uses its old settings.
        let admitted =
            s.credential == Some(term) || self.has_mutation(crate::base::mutation::Env::CredentialStays);
        let pause = match self.connect(down, up, term, admitted) {
            true => return,
            false if !self.network.connects(down, up) || !self.hosts[up].up => ms(2000),
            false => RETRY,
        };
        let generation = self.hosts[down].server.generation;
        self.after(pause, SimEvent::Receive(down, generation));
    }

    /// Returns whether streaming started.
    fn connect(&mut self, down: HostIndex, up: HostIndex, term: Term, admitted: bool) -> bool {
        let (standby, source) = (&self.hosts[down], &self.hosts[up]);
        let Some(member) = standby.promises.member.clone() else { return false };
        let takes = matches!(source.server.state, ServerState::Primary | ServerState::Standby)
            && source.up
            && !source.paused
            && !source.server.stopped.contains(&Process::Postmaster)
            && !source.server.shutting_down
            && !standby.server.has_any(&[Obstacle::Login, Obstacle::Gap])
            && !standby.disk.full;
        if !admitted || !takes || !self.network.connects(down, up) {
            return false;
        }
        // A replication slot allows only one walsender.
        if source.server.senders.contains_key(&member) {
            return false;
        }
        if standby.server.wal.written.is_some() {
            let theirs = source.server.wal.clone();
            self.hosts[down].server.wal.repair_from(&theirs);
        }
        let (standby, source) = (&self.hosts[down], &self.hosts[up]);
        let (mine, theirs) = (&standby.server.wal, &source.server.wal);
        let fits = mine.lineage.can_follow(mine.end(), &theirs.lineage)
            && mine.records.len() <= theirs.records.len()
            // Streaming makes no progress from a copy that is damaged in the same place.
            && (mine.written.is_none() || mine.records.len() < theirs.records.len())
            && (!mine.torn || mine.lineage.timeline == theirs.lineage.timeline);
        if !fits || standby.server.sysid != source.server.sysid {
            return false;
        }
        self.check_invariants(&ObservedEvent::Attached { up, down });
        self.open_stream(down, up, term, member);
        if self.hosts[down].server.wal.half_streamed.is_some() {
            self.reach(InjectionPoint { what: "half-streamed", step: 0 }, down);
        }
        true
    }

    fn open_stream(&mut self, down: HostIndex, up: HostIndex, term: Term, member: MemberId) {
        self.next_stream += 1;
        let id = self.next_stream;
        let generations = (self.hosts[up].server.generation, self.hosts[down].server.generation);
        let names = self.hosts[up].server.names_live.clone();
        let theirs = self.hosts[up].server.wal.lineage.clone();
        let writes = self.hosts[up].server.is_primary();
        let longer = self.hosts[up].server.wal.records.len();
        let s = &mut self.hosts[down].server;
        let have = s.wal.records.len();
        if s.wal.lineage != theirs && longer > have {
            // The segment with the timeline switch is streamed again, into a file of the new timeline.
            s.wal.half_streamed = Some(have / SEGMENT * SEGMENT).filter(|from| *from < have);
        }
        s.wal.lineage = theirs;
        s.wal.torn &= !(writes || longer > have);
        s.receiver = Some(WalReceiver { stream: id });
        (s.heard_at, s.backlog.redo) = (self.now, 0);
        self.hosts[up].server.senders.insert(member.clone(), id);
        let stream = ReplicationStream {
            up,
            down,
            generations,
            term,
            member,
            sent: have,
            busy: false,
            flush: 0,
            names,
            reload: false,
            descheduled_until: None,
            replied_at: self.now,
            since: self.now,
        };
        self.streams.insert(id, stream);
        self.probe_soon(down);
        self.probe_soon(up);
        self.reply(id);
        self.after(STATUS, SimEvent::Status(id));
        self.pump(id);
    }

    /// Sends flushed WAL that has not been sent yet, one chunk at a time.
    pub(crate) fn pump(&mut self, id: u64) {
        let Some(s) = self.streams.get(&id) else { return };
        let source = &self.hosts[s.up];
        let works = source.server.generation == s.generations.0
            && source.server.works(Process::Walsender)
            && !source.paused;
        if s.busy || s.descheduled_until.is_some() || !works || source.server.wal.flushed <= s.sent {
            return;
        }
        let (from, to) = (s.sent, source.server.wal.flushed);
        // Sometimes send only one record, as if the message size limit were reached.
        let cut = self.randomized && self.rng.chance(self.store.slow_reload);
        let to = if cut { from + 1 } else { to };
        let chunk: Vec<Record> = self.hosts[s.up].server.wal.records[from..to].to_vec();
        let delay = self.network.delay(&mut self.rng);
        let s = self.streams.get_mut(&id).expect("just seen");
        (s.busy, s.sent) = (true, to);
        self.after(delay, SimEvent::Chunk { id, from, chunk, tries: 0 });
    }

    pub(crate) fn pump_all(&mut self, up: HostIndex) {
        let ids: Vec<u64> = self.hosts[up].server.senders.values().copied().collect();
        for id in ids {
            self.pump(id);
        }
    }

    /// Delivers a chunk of WAL, or delays it if the link is cut or the walreceiver is stopped.
    pub(crate) fn chunk(&mut self, id: u64, from: usize, chunk: Vec<Record>, tries: u32) {
        let Some(s) = self.streams.get(&id) else { return };
        let (up, down) = (s.up, s.down);
        if !self.receives(id) {
            return;
        }
        if !self.network.carries(down, up, up, down) {
            if tries >= RETRANSMISSIONS_MAX {
                return self.break_stream(id);
            }
            return self.after(RETRY_DELAY, SimEvent::Chunk { id, from, chunk, tries: tries + 1 });
        }
        let host = &self.hosts[down];
        if host.paused || !host.server.works(Process::Walreceiver) {
            return self.after(ms(50), SimEvent::Chunk { id, from, chunk, tries });
        }
        if host.disk.full {
            return self.end_receiver(down);
        }
        let now = self.now;
        self.next_timeline(up, down, &chunk);
        let s = &mut self.hosts[down].server;
        s.heard_at = now;
        if s.wal.records.len() == from {
            s.wal.records.extend_from_slice(&chunk);
            s.wal.torn = false;
        }
        let count = s.wal.records.len();
        let done = self.hosts[down].disk.fsync(now, &mut self.rng);
        self.at(done, SimEvent::Received(id, count));
        self.streams.get_mut(&id).expect("just seen").busy = false;
        self.pump(id);
    }

    /// If the upstream was promoted during streaming, fetches its timeline history and restarts the segment
    /// that contains the switch.
    fn next_timeline(&mut self, up: HostIndex, down: HostIndex, chunk: &[Record]) {
        let theirs = &self.hosts[up].server.wal.lineage;
        let newest = chunk.last().map_or(theirs.timeline, |r| r.timeline);
        let wal = &self.hosts[down].server.wal;
        if newest != wal.lineage.timeline && newest == theirs.timeline {
            let (theirs, have) = (theirs.clone(), wal.records.len());
            let wal = &mut self.hosts[down].server.wal;
            wal.half_streamed = Some(have / SEGMENT * SEGMENT).filter(|at| *at < have);
            wal.lineage = theirs;
        }
    }

    /// Whether this stream belongs to the standby's current walreceiver.
    fn receives(&self, id: u64) -> bool {
        self.streams.get(&id).is_some_and(|s| {
            let server = &self.hosts[s.down].server;
            server.generation == s.generations.1 && server.receiver.as_ref().is_some_and(|r| r.stream == id)
        })
    }

    /// Handles a completed flush on the standby and reports it upstream.
    pub(crate) fn received(&mut self, id: u64, count: usize) {
        if !self.receives(id) {
            return;
        }
        let down = self.streams[&id].down;
        if self.hosts[down].paused || !self.hosts[down].server.works(Process::Walreceiver) {
            return self.after(ms(50), SimEvent::Received(id, count));
        }
        let s = &mut self.hosts[down].server;
        s.wal.flushed = s.wal.flushed.max(count);
        s.wal.half_streamed = None;
        self.replay(down);
        self.reply(id);
        self.pump_all(down);
    }

    /// Replays the flushed WAL, unless replay is paused, stopped or delayed.
    pub(crate) fn replay(&mut self, at: HostIndex) {
        let delay = self.replay_delay(at);
        let s = &mut self.hosts[at].server;
        if s.state != ServerState::Standby || s.replay_paused || !s.works(Process::Startup) {
            return;
        }
        if delay == 0 {
            s.replayed = s.wal.flushed;
            return;
        }
        if let Some((_, count)) = s.replay_due.take_if(|(due, _)| *due <= self.now) {
            s.replayed = s.replayed.max(count).min(s.wal.flushed);
        }
        if s.replay_due.is_none() && s.replayed < s.wal.flushed {
            s.replay_due = Some((self.now + delay, s.wal.flushed));
            self.after(delay, SimEvent::Replay(at));
        }
    }

    /// `recovery_min_apply_delay`, which the agent removes once its member is elected.
    pub(crate) fn replay_delay(&self, at: HostIndex) -> Micros {
        let name = &self.hosts[at].name;
        match self.truth.members.get(name) {
            Some(member) if !self.truth.is_led_by(name) => ms(1000 * u64::from(member.tags.delay_s)),
            _ => 0,
        }
    }

    /// Whether a delayed standby has WAL left to replay. Until then, it does not start a walreceiver.
    fn awaits_delay(&self, at: HostIndex) -> bool {
        let s = &self.hosts[at].server;
        self.replay_delay(at) > 0 && s.replay_due.is_some_and(|(due, _)| due >= self.now)
    }

    /// Sends a standby status update, which acknowledges the flushed WAL.
    pub(crate) fn reply(&mut self, id: u64) {
        if !self.receives(id) {
            return;
        }
        let s = &self.streams[&id];
        let (down, term, member) = (s.down, s.term, s.member.clone());
        let server = &self.hosts[down].server;
        if self.hosts[down].paused || !server.works(Process::Walreceiver) {
            return;
        }
        let count = server.wal.flushed.min(server.wal.records.len());
        self.check_invariants(&ObservedEvent::AckSent { at: down, term });
        let host = &mut self.hosts[down];
        if let Some(last) = count.checked_sub(1) {
            let record = host.server.wal.records[last];
            host.ghost.acked = Some((last, record.id));
            self.observed.replied.insert((term, member), (count, record));
        }
        let delay = self.network.delay(&mut self.rng);
        self.after(delay, SimEvent::Reply { id, count, tries: 0 });
    }

    /// Handles a status update in the order of `WalSndLoop` in walsender.c: apply a pending reload, read the
    /// reply, then release commits.
    pub(crate) fn replied(&mut self, id: u64, count: usize, tries: u32) {
        let Some(s) = self.streams.get(&id) else { return };
        let (up, down) = (s.up, s.down);
        let server = &self.hosts[up].server;
        if server.generation != s.generations.0 || !server.senders.values().any(|x| *x == id) {
            return;
        }
        if !self.network.carries(down, up, down, up) {
            if tries >= RETRANSMISSIONS_MAX {
                return self.break_stream(id);
            }
            return self.after(RETRY_DELAY, SimEvent::Reply { id, count, tries: tries + 1 });
        }
        if self.hosts[up].paused || !server.works(Process::Walsender) {
            return self.after(STOPPED, SimEvent::Reply { id, count, tries });
        }
        let now = self.now;
        match self.streams[&id].descheduled_until {
            Some(until) if now < until => return self.at(until, SimEvent::Reply { id, count, tries }),
            Some(_) => {}
            None => self.reload_sender(id),
        }
        let s = self.streams.get_mut(&id).expect("just seen");
        s.flush = s.flush.max(count);
        s.replied_at = now;
        self.release(id);
    }

    /// Reloads a walsender's settings if it has received SIGHUP.
    pub(crate) fn reload_sender(&mut self, id: u64) {
        let Some(s) = self.streams.get(&id) else { return };
        let server = &self.hosts[s.up].server;
        if server.generation != s.generations.0 {
            return;
        }
        let free = server.works(Process::Walsender) && !self.hosts[s.up].paused;
        if s.descheduled_until.is_some() && !free {
            let again = self.now + STOPPED;
            self.streams.get_mut(&id).expect("just seen").descheduled_until = Some(again);
            return self.at(again + READ_FIRST, SimEvent::SenderReloads(id));
        }
        if s.reload && free {
            let names = server.names_live.clone();
            let s = self.streams.get_mut(&id).expect("just seen");
            (s.reload, s.descheduled_until, s.names) = (false, None, names);
            self.pump(id);
        }
    }

    /// Sends the periodic status update and resumes delayed streaming.
    pub(crate) fn status(&mut self, id: u64) {
        if !self.receives(id) {
            return;
        }
        let down = self.streams[&id].down;
        self.replay(down);
        self.reply(id);
        self.pump(id);
        self.after(STATUS, SimEvent::Status(id));
    }

    /// Ends the walreceiver, which flushes its WAL without acknowledging it (`WalRcvDie`).
    pub(crate) fn end_receiver(&mut self, down: HostIndex) {
        let server = &mut self.hosts[down].server;
        let Some(receiver) = server.receiver.take() else { return };
        server.wal.sync();
        server.wal.half_streamed = None;
        let generation = server.generation;
        self.replay(down);
        self.after(RETRY, SimEvent::Receive(down, generation));
        self.probe_soon(down);
        self.hang_up(receiver.stream);
    }

    /// Ends the walsender of a closed stream: promptly if the link works, otherwise after a timeout.
    pub(crate) fn hang_up(&mut self, id: u64) {
        let Some(s) = self.streams.get(&id) else { return };
        let heard =
            self.network.connects(s.down, s.up) && self.hosts[s.down].up && !self.hosts[s.down].paused;
        let delay = if heard { self.network.delay(&mut self.rng) } else { SENDER_TIMEOUT };
        self.after(delay, SimEvent::SenderEnds(id));
    }

    pub(crate) fn end_sender(&mut self, id: u64) {
        let Some(s) = self.streams.remove(&id) else { return };
        let server = &mut self.hosts[s.up].server;
        server.senders.retain(|_, x| *x != id);
        let heard = self.network.connects(s.down, s.up) && self.hosts[s.up].up;
        let delay = if heard {
            self.network.delay(&mut self.rng)
        } else {
            RETRY_DELAY * u64::from(RETRANSMISSIONS_MAX)
        };
        self.after(delay, SimEvent::ReceiverEnds(s.down, id));
    }

    /// Ends a stream whose connection has timed out.
    fn break_stream(&mut self, id: u64) {
        let Some(s) = self.streams.get(&id) else { return };
        let down = s.down;
        if self.receives(id) {
            self.end_receiver(down);
        } else {
            self.hang_up(id);
        }
    }

    /// Ends all replication connections of a server that has exited.
    pub(crate) fn drop_streams(&mut self, at: HostIndex) {
        let served: Vec<u64> = self.hosts[at].server.senders.values().copied().collect();
        for id in served {
            self.end_sender(id);
        }
        self.hosts[at].server.senders.clear();
        let received: Vec<u64> =
            self.streams.iter().filter(|(_, s)| s.down == at).map(|(id, _)| *id).collect();
        for id in received {
            self.hang_up(id);
        }
    }
}
