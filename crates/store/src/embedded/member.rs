//! The thread that runs the local Raft member.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::raft_voters::{VoterChange, next_change};
use cluster::state::Phase;
use cluster::{ClusterState, Command, NodeId};
use consensus::{CommittedEntry, Message, RaftMachine, ReadId, Snapshot};
use tokio::sync::{mpsc, oneshot, watch};

use super::results::{RecentResults, WithResults};
use super::{COMPACT_BYTES, COMPACT_ENTRIES, OutgoingMessage, TICK};
use crate::disk::{LogIdentity, RaftStorage, WriteBatch};
use crate::handle::{READ_LIMIT, REPEAT, StoreRequest, StoreStatus, SubmitError, process_number};
use crate::record::{CompatibilityError, RecordCodec};

const DISK_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of overdue ticks that run after processing input: one heartbeat interval.
const TICKS_AT_ONCE: u32 = 2;
/// An idle follower sleeps for up to this many ticks, although the next heartbeat normally wakes it earlier.
/// No election can become due meanwhile, because the election timeout (`RaftTiming::election`) is seven
/// ticks.
const TICKS_FOLLOWING: u32 = 4;
/// The capacity of the queue of deferred heartbeat responses. Further ones are dropped, which Raft tolerates.
const IDLE_MAX: usize = 256;
/// The minimum interval between removals or transfers of Raft leadership. Raft drops proposals during a
/// transfer, so one that has failed must not be repeated at once.
const DEPARTURE_INTERVAL: Duration = Duration::from_millis(200);
/// How long to postpone a transfer of Raft leadership after a new primary becomes writable. A Raft election
/// flushes every member's disk several times, which would slow the clients that have just resumed.
const TRANSFER_DELAY: Duration = Duration::from_millis(500);

/// How long opening waits for the log to be applied. An unwritable disk must not prevent the agent from
/// starting.
const REPLAY_LIMIT: Duration = Duration::from_secs(1);

/// The format version of Raft messages, sent as their first byte.
const FORMAT: u8 = 1;
/// The library's number of a snapshot message (MsgSnapshot in eraftpb).
const SNAPSHOT_KIND: i32 = 7;

enum RaftInput {
    Message(NodeId, Box<Message>),
    StoreRequest(StoreRequest),
}

/// Receives the Raft messages from other members.
#[derive(Clone)]
pub struct RaftInbox {
    inputs: Sender<RaftInput>,
    /// Queues heartbeat responses until the next tick, so that they do not wake the Raft thread. Used only
    /// while `replicated` is set.
    idle: SyncSender<RaftInput>,
    replicated: Arc<AtomicBool>,
}

impl RaftInbox {
    pub fn deliver(&self, from: NodeId, body: Bytes) {
        let Some(message) = read_message(&body) else {
            return tracing::warn!(%from, "TAN0208: this version cannot parse a state store message from another member");
        };
        let may_wait = message.is_idle_answer() && self.replicated.load(Ordering::Relaxed);
        let input = RaftInput::Message(from, Box::new(message));
        // A closed channel means that the store has stopped, and the agent then exits too.
        if may_wait { drop(self.idle.try_send(input)) } else { drop(self.inputs.send(input)) }
    }
}

pub(super) struct RaftNodeParts {
    pub identity: LogIdentity,
    pub codec: RecordCodec,
    pub machine: RaftMachine,
    pub disk: RaftStorage,
    pub results: RecentResults,
    pub requests: mpsc::UnboundedReceiver<StoreRequest>,
    pub state: watch::Sender<Arc<ClusterState>>,
    pub health: watch::Sender<StoreStatus>,
    pub send_message: Box<dyn Fn(OutgoingMessage) + Send>,
}

type SubmitReply = oneshot::Sender<Result<Arc<ClusterState>, SubmitError>>;

struct PendingProposal {
    bytes: Vec<u8>,
    answer: SubmitReply,
    /// The Raft term in which this proposal was last sent to the leader.
    sent_in: Option<u64>,
    until: Instant,
    again: Instant,
}

struct PendingRead {
    answer: oneshot::Sender<Arc<ClusterState>>,
    at: Option<u64>,
    until: Instant,
    again: Instant,
}

struct RaftNode {
    identity: LogIdentity,
    codec: RecordCodec,
    machine: RaftMachine,
    disk: RaftStorage,
    results: RecentResults,
    state: watch::Sender<Arc<ClusterState>>,
    health: watch::Sender<StoreStatus>,
    send_message: Box<dyn Fn(OutgoingMessage) + Send>,
    addresses: HashMap<u64, NodeId>,
    boot: u64,
    number: u64,
    waiting: BTreeMap<u64, PendingProposal>,
    reading: BTreeMap<u64, PendingRead>,
    applied: u64,
    /// The size of the entries applied since the last compaction.
    applied_bytes: usize,
    snapshot_due: bool,
    depart_after: Instant,
    transfer_after: Instant,
    /// The last Raft term whose leader had committed an entry of its own.
    established: u64,
    replicated: Arc<AtomicBool>,
}

/// Starts the thread, which runs until all handles are dropped. Waits up to `REPLAY_LIMIT` for the log to be
/// applied, because the agent must not act on the snapshot's outdated state.
pub(super) fn spawn(parts: RaftNodeParts) -> RaftInbox {
    let (tx, rx) = channel();
    let (idle, answers) = sync_channel(IDLE_MAX);
    let RaftNodeParts { identity, codec, machine, disk, results, mut requests, state, health, send_message } =
        parts;
    let forward = tx.clone();
    tokio::spawn(async move {
        while let Some(request) = requests.recv().await {
            if forward.send(RaftInput::StoreRequest(request)).is_err() {
                return;
            }
        }
    });
    let member = RaftNode {
        identity,
        codec,
        machine,
        disk,
        results,
        state,
        health,
        send_message,
        addresses: HashMap::new(),
        boot: process_number(),
        number: 0,
        waiting: BTreeMap::new(),
        reading: BTreeMap::new(),
        applied: 0,
        applied_bytes: 0,
        snapshot_due: false,
        depart_after: Instant::now() + DEPARTURE_INTERVAL,
        transfer_after: Instant::now(),
        established: 0,
        replicated: Arc::default(),
    };
    let replicated = member.replicated.clone();
    let (replayed, replaying) = channel();
    let spawned =
        std::thread::Builder::new().name("store".into()).spawn(move || member.run(&rx, &answers, &replayed));
    spawned.expect("the agent cannot run without its store thread");
    let _ = replaying.recv_timeout(REPLAY_LIMIT);
    RaftInbox { inputs: tx, idle, replicated }
}

impl RaftNode {
    fn run(mut self, inputs: &Receiver<RaftInput>, idle: &Receiver<RaftInput>, replayed: &Sender<()>) {
        let ended = self.work().and_then(|()| {
            let _ = replayed.send(());
            self.serve(inputs, idle)
        });
        if let Err(why) = ended {
            // Stop participating: other members would count our messages as valid votes and acknowledgements.
            tracing::error!(%why, "the state store on this member has stopped");
            self.health.send_modify(|h| h.unfit = Some(why));
        }
    }

    fn serve(
        &mut self,
        inputs: &Receiver<RaftInput>,
        idle: &Receiver<RaftInput>,
    ) -> Result<(), CompatibilityError> {
        let (mut ticked, mut heard) = (Instant::now(), Instant::now());
        if self.machine.voters().voters == [self.identity.raft_id] {
            self.machine.campaign();
        }
        loop {
            let calm = self.is_idle() && heard.elapsed() < TICK * TICKS_AT_ONCE;
            let follows = calm && self.machine.has_just_heard_leader();
            let rest = if follows {
                TICKS_FOLLOWING
            } else if calm {
                TICKS_AT_ONCE
            } else {
                1
            };
            let first = match inputs.recv_timeout((TICK * rest).saturating_sub(ticked.elapsed())) {
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
                first => first.ok(),
            };
            if follows {
                // Run the ticks that elapsed during the sleep first, before the new heartbeat resets the
                // election timer.
                self.tick(&mut ticked, TICKS_FOLLOWING);
            }
            for input in idle.try_iter().chain(first).chain(inputs.try_iter()) {
                heard = Instant::now();
                self.take(input)?;
            }
            self.tick(&mut ticked, TICKS_AT_ONCE);
            self.work()?;
            self.repeat_to_new_leader()?;
            self.sync_voters()?;
            self.replicated.store(self.machine.is_replicated(), Ordering::Relaxed);
            if self.state.is_closed() {
                return Ok(());
            }
        }
    }

    /// Runs the overdue Raft ticks, up to the given maximum. The limit keeps a long pause from starting an
    /// election before messages from the other members arrive.
    fn tick(&mut self, ticked: &mut Instant, most: u32) {
        if ticked.elapsed() < TICK {
            return;
        }
        for _ in 0..most {
            if ticked.elapsed() >= TICK {
                *ticked += TICK;
                self.machine.tick();
            }
        }
        if ticked.elapsed() >= TICK {
            *ticked = Instant::now();
        }
        self.machine.lead_for_cut_off_voter(self.state.borrow().is_electing());
        self.repeat();
    }

    /// Whether there is a leader and no pending request, so that the thread need not wake for every tick.
    fn is_idle(&self) -> bool {
        self.machine.leader() != 0 && self.waiting.is_empty() && self.reading.is_empty()
    }

    fn take(&mut self, input: RaftInput) -> Result<(), CompatibilityError> {
        match input {
            RaftInput::Message(from, message) => {
                self.addresses.insert(message.from, from);
                if message.to == self.identity.raft_id {
                    // An operator has discarded entries that only this member had, so its state has diverged
                    // from the group's.
                    if self.machine.contradicting(&message).iter().any(|e| RecordCodec::accepts_loss(&e.data))
                    {
                        return Err(CompatibilityError::Restored);
                    }
                    if !message.proposal().is_some_and(|entry| self.is_duplicate(entry)) {
                        self.machine.step(&message);
                    }
                }
            }
            RaftInput::StoreRequest(StoreRequest::Submit(command, limit, answer)) => {
                self.submit(*command, limit, answer)
            }
            RaftInput::StoreRequest(StoreRequest::Read(answer)) => self.read(answer),
            // Only the etcd backend handles these requests. With the embedded store, `force_new_store` writes
            // files directly, and Raft delivers new revisions.
            RaftInput::StoreRequest(StoreRequest::ForceNewStore(..) | StoreRequest::NoteRevision(_)) => {}
        }
        Ok(())
    }

    /// Whether a proposal must not enter the log, because it is there already or has been applied.
    fn is_duplicate(&self, entry: &[u8]) -> bool {
        self.machine.leads_with(entry) || self.results.contains(entry)
    }

    fn submit(&mut self, command: Command, limit: Duration, answer: SubmitReply) {
        self.number += 1;
        let (number, now) = (self.number, Instant::now());
        let bytes = self.codec.propose(self.boot, number, &command);
        if RecordCodec::accepts_loss(&bytes) {
            self.machine.accept_loss();
        }
        // Without a leader the proposal is dropped, and retried later.
        let sent_in = propose(&mut self.machine, &bytes);
        let proposal = PendingProposal { bytes, answer, sent_in, until: now + limit, again: now + REPEAT };
        self.waiting.insert(number, proposal);
    }

    fn read(&mut self, answer: oneshot::Sender<Arc<ClusterState>>) {
        self.number += 1;
        let now = Instant::now();
        self.machine.read_index(ReadId { boot: self.boot, number: self.number });
        let reading = PendingRead { answer, at: None, until: now + READ_LIMIT, again: now + REPEAT };
        self.reading.insert(self.number, reading);
    }

    /// Retries unanswered proposals and reads, and drops those that have timed out.
    fn repeat(&mut self) {
        let now = Instant::now();
        self.waiting.retain(|_, w| now < w.until);
        self.reading.retain(|_, r| now < r.until);
        for w in self.waiting.values_mut().filter(|w| now >= w.again) {
            w.again = now + REPEAT;
            w.sent_in = propose(&mut self.machine, &w.bytes);
        }
        for (number, r) in self.reading.iter_mut().filter(|(_, r)| r.at.is_none() && now >= r.again) {
            r.again = now + REPEAT;
            self.machine.read_index(ReadId { boot: self.boot, number: *number });
        }
    }

    /// Resends pending requests as soon as a new Raft leader is established, without waiting for `REPEAT`.
    /// Proposals that survived the election have been applied by now, and are no longer pending.
    fn repeat_to_new_leader(&mut self) -> Result<(), CompatibilityError> {
        let term = self.machine.term();
        if self.established == term || !self.machine.has_established_leader() {
            return Ok(());
        }
        self.established = term;
        let now = Instant::now();
        for proposal in self.waiting.values_mut().filter(|w| w.sent_in != Some(term)) {
            proposal.again = now;
        }
        for read in self.reading.values_mut() {
            read.again = now;
        }
        self.repeat();
        self.work()
    }

    /// On the Raft leader, makes the Raft membership follow the members in the cluster state.
    ///
    /// Only removals and transfers wait for a timer, so a new member has its vote within a few round trips.
    fn sync_voters(&mut self) -> Result<(), CompatibilityError> {
        if !self.machine.leads() {
            return Ok(());
        }
        let now = Instant::now();
        let may_depart = now >= self.depart_after;
        if may_depart {
            self.depart_after = now + DEPARTURE_INTERVAL;
        }
        let state = self.state.borrow().clone();
        let all = self.machine.voters();
        let own = self.identity.raft_id;
        let change = next_change(&state, own, &all.voters, &all.learners, |id| self.machine.is_caught_up(id));
        let asked = match change {
            Some(VoterChange::Learner(id)) => self.machine.change_voter(id, Some(true)),
            Some(VoterChange::Voter(id)) => self.machine.change_voter(id, Some(false)),
            Some(VoterChange::Remove(id)) if may_depart => self.machine.change_voter(id, None),
            Some(VoterChange::HandOver(id)) if may_depart && now >= self.transfer_after => {
                self.machine.transfer_leader(id);
                Ok(())
            }
            Some(VoterChange::Remove(_) | VoterChange::HandOver(_)) | None => return Ok(()),
        };
        if let Err(why) = asked {
            tracing::debug!(?change, why = %why.0, "could not change the Raft voters yet");
        }
        self.work()
    }

    /// Processes all ready work in the order: persist, send, apply. If only the commit index changed, it is
    /// written after applying.
    fn work(&mut self) -> Result<(), CompatibilityError> {
        if self.machine.has_lost_entries() {
            return Err(CompatibilityError::Restored);
        }
        while let Some(work) = self.machine.work() {
            self.send(&work.now);
            if work.may_apply_first {
                self.apply(&work.committed)?;
            }
            let hard = work.hard;
            let began = Instant::now();
            let batch = WriteBatch {
                snapshot: work.snapshot.as_ref(),
                discards_log: work.snapshot.is_some(),
                entries: &work.entries,
                hard: hard.as_ref(),
                voters: work.snapshot.as_ref().map(|s| &s.voters),
            };
            self.write(&batch);
            if let Some(snapshot) = &work.snapshot {
                self.install(snapshot)?;
            }
            self.apply(&work.committed)?;
            for (read, index) in work.reads {
                if let Some(r) = self.reading.get_mut(&read.number).filter(|_| read.boot == self.boot) {
                    r.at = Some(index);
                }
            }
            let rest = self.machine.finish();
            self.send(&rest.messages);
            self.apply(&rest.committed)?;
            self.answer_reads();
            self.compact_log();
            self.publish_health(began.elapsed());
        }
        self.report_leader();
        Ok(())
    }

    /// Adopts a snapshot from the Raft leader, and answers the pending proposals that it covers.
    fn install(&mut self, snapshot: &Snapshot) -> Result<(), CompatibilityError> {
        let state = Arc::new(self.codec.decode_snapshot(&snapshot.data)?);
        self.state.send_replace(state.clone());
        self.results = RecentResults::of_snapshot(snapshot);
        let is_complete = self.results.is_complete_after(self.applied);
        self.applied = snapshot.index;
        for (number, proposal) in std::mem::take(&mut self.waiting) {
            let result = match self.results.find(self.boot, number).map(|result| result.refusal.clone()) {
                Some(None) => Ok(state.clone()),
                Some(Some(why)) => Err(SubmitError::Refused(why)),
                None if is_complete => {
                    self.waiting.insert(number, proposal);
                    continue;
                }
                // The command may have been applied, and sending it again could apply it twice.
                None => Err(SubmitError::Unknown),
            };
            let _ = proposal.answer.send(result);
        }
        Ok(())
    }

    /// Retries until the write succeeds, so a member that cannot write sends no messages.
    fn write(&mut self, batch: &WriteBatch<'_>) {
        if batch.is_empty() {
            return;
        }
        while let Err(why) = self.disk.write(batch) {
            tracing::error!(%why, "TAN0205: could not write to the state store; this member cannot vote or commit changes \
                 until a write succeeds");
            self.health.send_modify(|h| h.trouble = Some(why));
            std::thread::sleep(DISK_RETRY_INTERVAL);
        }
    }

    fn send(&mut self, messages: &[Message]) {
        for m in messages {
            let state = self.state.borrow().clone();
            let known = state.members.iter().find(|(_, r)| r.raft_id == m.to).map(|(n, _)| n.clone());
            let Some(to) = known.or_else(|| self.addresses.get(&m.to).cloned()) else { continue };
            let Some(bytes) = write_message(m) else { continue };
            (self.send_message)(OutgoingMessage { to, body: bytes.into(), idle: m.is_idle() });
            if m.kind == SNAPSHOT_KIND {
                self.machine.report_snapshot_sent(m.to);
            }
        }
    }

    fn apply(&mut self, committed: &[CommittedEntry]) -> Result<(), CompatibilityError> {
        let before = self.state.borrow().clone();
        let mut state = before.clone();
        let done = self.applied;
        let mut answers = Vec::new();
        for c in committed.iter().filter(|c| c.index > done) {
            self.applied = c.index;
            self.applied_bytes += c.data.len();
            if let Some(voters) = &c.voters {
                let batch = WriteBatch { voters: Some(voters), ..WriteBatch::default() };
                self.write(&batch);
                // A joining member accepts only a snapshot that lists it, so take a new one.
                self.snapshot_due = true;
                // A follower ignores a transfer of leadership until it has applied this change too.
                self.depart_after = Instant::now() + DEPARTURE_INTERVAL;
            }
            let Some((header, result)) = self.codec.apply_entry(&state, &c.data)? else { continue };
            self.results.record(c.index, header, result.as_ref().err().cloned());
            let result = result.map(Arc::new);
            if let Ok(next) = &result {
                state = next.clone();
            }
            let mine = (header.boot == self.boot).then(|| self.waiting.remove(&header.number)).flatten();
            answers.extend(mine.map(|w| (w.answer, result.map_err(SubmitError::Refused))));
        }
        if state.leadership.phase == Phase::Open && before.leadership.phase != Phase::Open {
            self.transfer_after = Instant::now() + TRANSFER_DELAY;
        }
        if state != before {
            self.state.send_replace(state);
        }
        // Respond only after publishing the state, because the caller may read it immediately.
        for (answer, result) in answers {
            let _ = answer.send(result);
        }
        Ok(())
    }

    fn answer_reads(&mut self) {
        let applied = self.applied;
        for (_, read) in self.reading.extract_if(.., |_, r| r.at.is_some_and(|at| at <= applied)) {
            let _ = read.answer.send(self.state.borrow().clone());
        }
    }

    fn compact_log(&mut self) {
        let is_small = self.machine.log_length() < COMPACT_ENTRIES && self.applied_bytes < COMPACT_BYTES;
        if is_small && !self.snapshot_due {
            return;
        }
        self.applied_bytes = 0;
        self.snapshot_due = false;
        let data =
            self.codec.write(&WithResults { state: &self.state.borrow(), recent_results: &self.results });
        let snapshot = self.machine.compact(self.applied, data);
        self.write(&WriteBatch { snapshot: Some(&snapshot), ..WriteBatch::default() });
    }

    fn publish_health(&mut self, took: Duration) {
        let write_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        // A change in write latency alone does not wake the watchers.
        self.health.send_if_modified(|h| {
            let healed = h.trouble.is_some();
            (h.write_us, h.trouble) = (write_us, None);
            healed
        });
    }

    fn report_leader(&mut self) {
        let (leader, term, applied) = (self.machine.leader(), self.machine.term(), self.applied);
        let voters = self.machine.voters().voters.clone();
        self.health.send_if_modified(|h| {
            let changed = (h.leader, h.term, h.applied) != (leader, term, applied) || h.voters != voters;
            (h.leader, h.term, h.applied, h.voters) = (leader, term, applied, voters);
            changed
        });
    }
}

/// Proposes `entry`. Returns the current Raft term, or `None` if the proposal was dropped locally.
fn propose(machine: &mut RaftMachine, entry: &[u8]) -> Option<u64> {
    if machine.leads_with(entry) {
        return Some(machine.term());
    }
    let allowed = !machine.awaits_operator() || RecordCodec::accepts_loss(entry);
    (allowed && machine.propose(entry.to_vec()).is_ok()).then(|| machine.term())
}

fn write_message(message: &Message) -> Option<Vec<u8>> {
    postcard::to_vec(&(FORMAT, message, &message.held)).ok()
}

fn read_message(body: &[u8]) -> Option<Message> {
    let (form, rest) = body.split_first()?;
    let (mut message, behind) =
        postcard::take_from_bytes::<Message>(rest).ok().filter(|_| *form == FORMAT)?;
    message.held = postcard::from_bytes(behind).unwrap_or_default();
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_with_and_without_stored_commit_indexes_are_compatible() {
        let (old, mut new) = (Message::default(), Message::default());
        new.held = vec![(3, 700)];
        let written = write_message(&new).unwrap();
        assert_eq!(read_message(&written), Some(new));
        assert_eq!(postcard::from_bytes::<Message>(&written[1..]).unwrap(), old);
        assert_eq!(read_message(&[vec![FORMAT], postcard::to_vec(&old).unwrap()].concat()), Some(old));
    }
}
