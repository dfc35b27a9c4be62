//! Drives the Raft library's `Ready` loop, so that state is persisted before messages that depend on it are
//! sent.
//!
//! ```text
//!   tick/step/propose ▶ work() ▶ send `now` ▶ persist ▶ finish() ▶ send the rest ▶ apply what is committed
//! ```
//!
//! A leader may send its appends before its own write is durable (`ReadyWork::now`). Votes and
//! acknowledgements must wait for the write (`PersistedWork::messages`).

use std::collections::BTreeMap;

use raft::eraftpb::{self, ConfChange, ConfChangeType, EntryType, MessageType};
use raft::{Config, RawNode, Ready, StateRole};
use slog::{Discard, Logger, o};

use crate::abstention::Abstention;
use crate::cut_off::CutOffWatch;
use crate::log::MemoryLog;
use crate::message::{Entry, HardState, Message, Snapshot, Voters};

/// A marker in `Message::held` (no member has id 0): an operator has accepted the loss of committed entries.
const LOSS_ACCEPTED: (u64, u64) = (0, 1);
/// The number of ticks during which a member that knows no Raft leader keeps sending `LOSS_ACCEPTED`.
const LOSS_ACCEPTED_TICKS: usize = 30;

/// Raft's intervals, in ticks.
#[derive(Clone, Copy, Debug)]
pub struct RaftTiming {
    /// Ticks between two heartbeats of the group's leader.
    pub heartbeat: usize,
    /// The minimum election timeout. The actual timeout is random, up to twice this value.
    pub election: usize,
    /// Ticks between the leader's empty entries. They make the log of an idle cluster grow, so that a disk
    /// restored from an older copy can be recognized by its short log.
    pub no_op: usize,
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self { heartbeat: 2, election: 7, no_op: 800 }
    }
}

pub struct RaftMachine {
    raw: RawNode<MemoryLog>,
    ready: Option<Ready>,
    timing: RaftTiming,
    ticks: usize,
    lost_entries: bool,
    /// For each member, the highest committed index that it is known to have stored (`Message::held`). Every
    /// member forwards these, so they survive leader changes and rolling restarts.
    held: BTreeMap<u64, u64>,
    /// Counts the calls of `read_index`.
    read_attempts: u64,
    /// Restricts this member's votes after a restore. Set by `abstain`, and cleared once the group has a
    /// leader.
    abstention: Option<Abstention>,
    /// The number of remaining ticks during which this member sends `LOSS_ACCEPTED`.
    loss_accepted: usize,
    /// The number of remaining ticks during which `awaits_operator()` returns true.
    awaits_operator: usize,
    cut_off: CutOffWatch,
}

/// Identifies one linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadId {
    /// Random for each process, so that a restarted process never accepts a response meant for its
    /// predecessor.
    pub boot: u64,
    /// The read's sequence number within its process.
    pub number: u64,
}

impl ReadId {
    fn from_context(context: &[u8]) -> Option<Self> {
        let (boot, rest) = context.split_first_chunk()?;
        Some(Self { boot: u64::from_le_bytes(*boot), number: u64::from_le_bytes(*rest.first_chunk()?) })
    }
}

/// The messages to send, state to persist and entries to apply before calling `RaftMachine::finish`.
#[derive(Debug, Default)]
pub struct ReadyWork {
    /// Messages that may be sent before anything is persisted.
    pub now: Vec<Message>,
    /// Must be stored before `entries`, and replaces the stored log.
    pub snapshot: Option<Snapshot>,
    /// Must be stored, replacing any conflicting entries.
    pub entries: Vec<Entry>,
    pub hard: Option<HardState>,
    /// Committed entries, to be applied after `snapshot`.
    pub committed: Vec<CommittedEntry>,
    /// Reads that may be answered once this index is applied.
    pub reads: Vec<(ReadId, u64)>,
    /// Whether `committed` may be applied before this work is persisted. That is safe if the entries are
    /// already on disk, none changes the voters, and only the commit index is new. After a crash, the leader
    /// supplies that index again.
    pub may_apply_first: bool,
}

/// The messages to send and entries to apply once the `ReadyWork` is on disk.
#[derive(Debug, Default)]
pub struct PersistedWork {
    pub messages: Vec<Message>,
    pub committed: Vec<CommittedEntry>,
}

#[derive(Clone, Debug)]
pub struct CommittedEntry {
    pub index: u64,
    /// A command; empty for a leader's first entry and for the periodic entries of `RaftTiming::no_op`.
    pub data: Vec<u8>,
    /// The new membership, if this entry changed it.
    pub voters: Option<Voters>,
}

/// Why Raft rejected a request. The request had no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropReason(pub String);

impl RaftMachine {
    /// Starts a member from its stored `log`. Fails if the Raft library rejects the log.
    pub fn new(id: u64, log: MemoryLog, timing: RaftTiming) -> Result<Self, DropReason> {
        let config = Config {
            id,
            election_tick: timing.election,
            heartbeat_tick: timing.heartbeat,
            pre_vote: true,
            check_quorum: true,
            applied: log.snapshot.index,
            max_inflight_msgs: 64,
            max_size_per_msg: 1024 * 1024,
            ..Config::default()
        };
        let raw = RawNode::new(&config, log, &Logger::root(Discard, o!())).map_err(dropped)?;
        Ok(Self {
            raw,
            ready: None,
            timing,
            ticks: 0,
            lost_entries: false,
            held: BTreeMap::new(),
            read_attempts: 0,
            abstention: None,
            loss_accepted: 0,
            awaits_operator: 0,
            cut_off: CutOffWatch::default(),
        })
    }

    /// Call this if the log may be an older copy. The member then supports no candidate that could lack
    /// committed entries.
    pub fn abstain(&mut self) {
        self.abstention = Some(Abstention::default());
    }

    /// Lets restored members vote freely again (see `abstain`), because an operator accepts that committed
    /// entries may be lost.
    pub fn accept_loss(&mut self) {
        if self.leader() == 0 {
            (self.abstention, self.loss_accepted) = (None, LOSS_ACCEPTED_TICKS);
            self.awaits_operator = LOSS_ACCEPTED_TICKS;
            self.campaign();
        }
    }

    /// Whether a Raft leader is being elected so that an operator's command can be applied, on this member or
    /// another. Other proposals should wait, or they would be applied before that command.
    #[must_use]
    pub fn awaits_operator(&self) -> bool {
        self.awaits_operator > 0
    }

    /// The entries of `message` if they conflict with locally committed entries; otherwise none. That happens
    /// only after a majority has lost committed entries, and the conflicting ones may then even have the same
    /// terms.
    #[must_use]
    pub fn contradicting<'a>(&self, message: &'a Message) -> &'a [Entry] {
        let raft = &self.raw.raft;
        let committed = || self.raw.store().entries.iter().filter(|own| own.index <= raft.raft_log.committed);
        let differs = |e: &Entry| committed().any(|own| own.index == e.index && own != e);
        let appends = message.kind == MessageType::MsgAppend as i32 && message.term >= raft.term;
        if appends && message.entries.iter().any(differs) { &message.entries } else { &[] }
    }

    pub fn tick(&mut self) {
        self.raw.tick();
        self.loss_accepted = self.loss_accepted.saturating_sub(1);
        self.awaits_operator = self.awaits_operator.saturating_sub(1);
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(self.timing.no_op) && self.leads() {
            // The proposal fails only during a leadership transfer, after which the new leader appends an
            // empty entry.
            let _ = self.propose(Vec::new());
        }
    }

    /// Call this after each tick. While `everyone_is_needed`, a follower takes over from a leader that some voter
    /// cannot reach. At other times the leader stays, so that a bad link cannot keep moving it.
    pub fn lead_for_cut_off_voter(&mut self, everyone_is_needed: bool) {
        if !everyone_is_needed {
            self.cut_off = CutOffWatch::default();
        } else if self.cut_off.has_lasted(self.term(), self.timing.election) {
            self.cut_off = CutOffWatch::default();
            self.transfer_leader(self.raw.raft.id);
        }
    }

    /// Starts an election without waiting for the timeout.
    pub fn campaign(&mut self) {
        let _ = self.raw.campaign();
    }

    /// Whether this member is a follower and received a message from its leader within the last tick.
    #[must_use]
    pub fn has_just_heard_leader(&self) -> bool {
        self.leader() != 0 && !self.leads() && self.raw.raft.election_elapsed <= 1
    }

    /// Sets the election timeout, clamped to `election..2 * election` ticks. The library picks a new random
    /// timeout at each role change, so a deterministic simulation must set it again after every call.
    pub fn set_election_timeout(&mut self, ticks: usize) {
        let (least, most) = (self.raw.raft.election_timeout(), 2 * self.raw.raft.election_timeout());
        self.raw.raft.set_randomized_election_timeout(ticks.clamp(least, most - 1));
    }

    /// Processes a message from a peer. An invalid message is dropped.
    pub fn step(&mut self, message: &Message) {
        self.merge_held_indexes(message);
        let Some(message) = message.to_raft().filter(|_| !self.lost_entries) else { return };
        // A heartbeat's commit index never exceeds what its recipient has acknowledged. If it exceeds our
        // log, we have lost entries.
        let beats = message.get_msg_type() == MessageType::MsgHeartbeat;
        if beats && message.term >= self.term() && message.commit > self.raw.raft.raft_log.last_index() {
            self.lost_entries = true;
            return;
        }
        if message.get_msg_type() == MessageType::MsgRequestPreVote && self.leader() != 0 && !self.leads() {
            self.cut_off.record(self.term(), self.ticks);
        }
        let raft = &self.raw.raft;
        let own = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let others = self.raw.store().voters.voters.iter().copied().filter(|id| *id != raft.id);
        if self.abstention.as_mut().is_none_or(|abstention| abstention.admits(&message, own, others)) {
            let _ = self.raw.step(message);
        }
        if self.leader() != 0 {
            self.abstention = None;
        }
    }

    /// Records the committed log index that each member is known to have stored (`Message::held`). Raft never
    /// removes committed entries, so if our log ends before our recorded index, it has lost entries.
    fn merge_held_indexes(&mut self, message: &Message) {
        let raft = &self.raw.raft;
        let is_member = |id: u64| raft.prs().get(id).is_some();
        if is_member(message.from) && message.held.contains(&LOSS_ACCEPTED) {
            self.abstention = None;
            if raft.leader_id == 0 {
                self.awaits_operator = LOSS_ACCEPTED_TICKS;
            }
        }
        for (id, index) in message.held.iter().filter(|(id, _)| is_member(*id) && is_member(message.from)) {
            self.lost_entries |= *id == raft.id && *index > raft.raft_log.last_index();
            self.held.entry(*id).and_modify(|known| *known = *index.max(known)).or_insert(*index);
        }
    }

    fn outgoing(&mut self, messages: &[eraftpb::Message]) -> Vec<Message> {
        let raft = &self.raw.raft;
        self.held.insert(raft.id, raft.raft_log.committed.min(raft.raft_log.persisted));
        self.held.retain(|id, _| raft.prs().get(*id).is_some());
        let accepted = (self.loss_accepted > 0).then_some(LOSS_ACCEPTED);
        let held = || self.held.iter().map(|(id, index)| (*id, *index)).chain(accepted).collect();
        messages.iter().map(|m| Message::from_raft(m, held())).collect()
    }

    /// Whether the log lacks entries that this member has acknowledged, as after a restore of its disk. The
    /// member may have lost its votes too, and must stop participating.
    #[must_use]
    pub fn has_lost_entries(&self) -> bool {
        self.lost_entries
    }

    /// Proposes a command, which a follower forwards to the leader. Fails if no leader is known.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<(), DropReason> {
        self.raw.propose(Vec::new(), data).map_err(dropped)
    }

    /// Whether this member is the leader and has the command `data` in its log. The command then commits before
    /// anything that this leader appends, so proposing it again could only apply it twice.
    #[must_use]
    pub fn leads_with(&self, data: &[u8]) -> bool {
        let unstable = &self.raw.raft.raft_log.unstable;
        let mut stable = self.raw.store().entries.iter().filter(|e| e.index < unstable.offset);
        self.leads() && (stable.any(|e| e.data == data) || unstable.entries.iter().any(|e| *e.data == *data))
    }

    /// Requests the index that must be applied before a linearizable read (Raft's ReadIndex). May be repeated
    /// for the same read; the response to any attempt is valid.
    ///
    /// The library matches heartbeat responses to reads by their context alone, and one match releases all
    /// earlier reads. If a context were used twice, a late response to its first use would confirm newer
    /// reads on a deposed leader. So each attempt gets its own.
    pub fn read_index(&mut self, read: ReadId) {
        self.read_attempts += 1;
        let context = [read.boot, read.number, self.raw.raft.id, self.read_attempts];
        self.raw.read_index(context.into_iter().flat_map(u64::to_le_bytes).collect());
    }

    /// Makes `id` a learner (`Some(true)`) or a voter (`Some(false)`), or removes it (`None`). Call this on
    /// the leader. Fails while another membership change is pending.
    pub fn change_voter(&mut self, id: u64, role: Option<bool>) -> Result<(), DropReason> {
        let mut change = ConfChange { node_id: id, ..ConfChange::default() };
        change.set_change_type(match role {
            Some(true) => ConfChangeType::AddLearnerNode,
            Some(false) => ConfChangeType::AddNode,
            None => ConfChangeType::RemoveNode,
        });
        if self.raw.raft.has_pending_conf() {
            return Err(DropReason("a Raft membership change is in progress".into()));
        }
        self.raw.propose_conf_change(Vec::new(), change).map_err(dropped)
    }

    pub fn transfer_leader(&mut self, id: u64) {
        self.raw.transfer_leader(id);
    }

    /// Tells the library to assume that the snapshot arrived. A lost snapshot is sent again later.
    pub fn report_snapshot_sent(&mut self, id: u64) {
        self.raw.report_snapshot(id, raft::SnapshotStatus::Finish);
    }

    /// The pending work, if any. `finish` must be called before the next call.
    pub fn work(&mut self) -> Option<ReadyWork> {
        assert!(self.ready.is_none(), "the last work is not finished");
        if !self.raw.has_ready() {
            return None;
        }
        let mut ready = self.raw.ready();
        let snapshot = (!ready.snapshot().is_empty()).then(|| Snapshot::from_raft(ready.snapshot()));
        let reads = ready.take_read_states().into_iter();
        let reads = reads.filter_map(|r| Some((ReadId::from_context(&r.request_ctx)?, r.index))).collect();
        let mut work = ReadyWork {
            now: self.outgoing(&ready.take_messages()),
            snapshot,
            entries: ready.entries().iter().map(Entry::from_raft).collect(),
            hard: ready.hs().map(HardState::from_raft),
            committed: Vec::new(),
            reads,
            may_apply_first: false,
        };
        let log = self.raw.mut_store();
        if let Some(snapshot) = &work.snapshot {
            log.install(snapshot.clone());
        }
        log.append(&work.entries);
        if let Some(hard) = work.hard {
            log.hard = hard;
        }
        let committed = ready.take_committed_entries();
        work.committed = self.apply_voters(committed);
        work.may_apply_first = !ready.must_sync() && work.committed.iter().all(|c| c.voters.is_none());
        self.ready = Some(ready);
        Some(work)
    }

    /// Call this once the result of `work` is durable.
    pub fn finish(&mut self) -> PersistedWork {
        let Some(mut ready) = self.ready.take() else { return PersistedWork::default() };
        let mut messages = ready.take_persisted_messages();
        let mut light = self.raw.advance(ready);
        messages.extend(light.take_messages());
        let messages = self.outgoing(&messages);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().hard.commit = commit;
        }
        let committed = light.take_committed_entries();
        let committed = self.apply_voters(committed);
        self.raw.advance_apply();
        PersistedWork { messages, committed }
    }

    fn apply_voters(&mut self, entries: Vec<eraftpb::Entry>) -> Vec<CommittedEntry> {
        let mut all = Vec::with_capacity(entries.len());
        for e in entries {
            let changes = e.get_entry_type() == EntryType::EntryConfChange;
            let change = changes.then(|| protobuf::Message::parse_from_bytes(&e.data).unwrap_or_default());
            let voters = change.and_then(|c: ConfChange| self.raw.apply_conf_change(&c).ok());
            let voters = voters.map(|v| Voters::from_raft(&v));
            if let Some(v) = &voters {
                self.raw.mut_store().voters = v.clone();
            }
            let data = if changes { Vec::new() } else { e.data.to_vec() };
            all.push(CommittedEntry { index: e.index, data, voters });
        }
        all
    }

    pub fn compact(&mut self, index: u64, data: Vec<u8>) -> Snapshot {
        let log = self.raw.mut_store();
        log.compact(index, data);
        log.snapshot.clone()
    }

    #[must_use]
    pub fn voters(&self) -> &Voters {
        &self.raw.store().voters
    }

    /// Entries kept after the snapshot.
    #[must_use]
    pub fn log_length(&self) -> usize {
        self.raw.store().entries.len()
    }

    /// The id of the Raft leader; 0 if none is known.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    #[must_use]
    pub fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The Raft term, which is independent of the primary's term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Whether the current leader has committed an entry of its own term. From then on it answers reads, and
    /// every entry of an earlier term is either committed or lost.
    #[must_use]
    pub fn has_established_leader(&self) -> bool {
        self.leader() != 0 && self.raw.raft.commit_to_current_term()
    }

    /// On the leader: whether all members have all entries, so that no heartbeat response triggers a
    /// retransmission.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        self.raw.raft.prs().iter().all(|(_, p)| p.matched == last)
    }

    /// On the leader: whether `id` was recently active and is at most 16 entries behind.
    #[must_use]
    pub fn is_caught_up(&self, id: u64) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        let progress = self.raw.raft.prs().get(id);
        progress.is_some_and(|p| p.recent_active && p.matched + 16 >= last && p.matched > 0)
    }
}

fn dropped(why: raft::Error) -> DropReason {
    DropReason(why.to_string())
}
