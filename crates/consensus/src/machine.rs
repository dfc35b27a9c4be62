//! The Ready loop, in the one order that is safe.
//!
//! ```text
//!   tick/step/propose ▶ work() ▶ send `now` ▶ persist ▶ finish() ▶ send the rest ▶ apply what is committed
//! ```
//! A leader's appends may leave before its own write is on disk (`now`);
//! everything that promises something waits for it (`PersistedWork::messages`).

use std::collections::BTreeMap;

use raft::eraftpb::{self, ConfChange, ConfChangeType, EntryType, MessageType};
use raft::{Config, RawNode, Ready, StateRole};
use slog::{Discard, Logger, o};

use crate::abstention::Abstention;
use crate::log::MemoryLog;
use crate::message::{Entry, HardState, Message, Snapshot, Voters};

/// In `Message::held`, where no member has this id: an operator accepts the loss of committed entries.
const LOSS_ACCEPTED: (u64, u64) = (0, 1);
/// For how many ticks a member without a leader tells the others so.
const LOSS_ACCEPTED_TICKS: usize = 30;

/// How fast the group beats, in ticks.
#[derive(Clone, Copy, Debug)]
pub struct RaftTiming {
    /// Ticks between two heartbeats of the group's leader.
    pub heartbeat: usize,
    /// Ticks without one after which another is voted for; up to twice that.
    pub election: usize,
    /// Ticks between two empty entries of the leader's. A disk that was put back is known by its short log, and
    /// without these the log of a cluster in which nothing happens is as long today as last night.
    pub no_op: usize,
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self { heartbeat: 2, election: 7, no_op: 800 }
    }
}

/// One member of a Raft group.
pub struct RaftMachine {
    raw: RawNode<MemoryLog>,
    ready: Option<Ready>,
    timing: RaftTiming,
    ticks: usize,
    forgot: bool,
    /// `Message::held`. Everybody passes it on, so it outlives leaders, and restarts of one member at a time.
    held: BTreeMap<u64, u64>,
    /// Counts the calls of `read_index`.
    read_attempts: u64,
    /// Set from `abstain` until the group has a leader.
    abstention: Option<Abstention>,
    /// The ticks for which `LOSS_ACCEPTED` is still sent.
    loss_accepted: usize,
    /// The ticks for which `awaits_operator` still holds.
    awaits_operator: usize,
}

/// Names one linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadId {
    /// A random number of the process that reads, so that it never takes an answer meant for its predecessor.
    pub boot: u64,
    /// Counts the reads of that process.
    pub number: u64,
}

impl ReadId {
    fn from_context(context: &[u8]) -> Option<Self> {
        let (boot, rest) = context.split_first_chunk()?;
        Some(Self { boot: u64::from_le_bytes(*boot), number: u64::from_le_bytes(*rest.first_chunk()?) })
    }
}

/// What must be done before `finish`.
#[derive(Debug, Default)]
pub struct ReadyWork {
    /// May be sent at once.
    pub now: Vec<Message>,
    /// To be stored first of all, replacing everything.
    pub snapshot: Option<Snapshot>,
    /// To be stored, replacing what they overlap.
    pub entries: Vec<Entry>,
    /// To be stored.
    pub hard: Option<HardState>,
    /// Committed already; to be applied after the snapshot.
    pub committed: Vec<CommittedEntry>,
    /// Reads that may be answered once this index is applied.
    pub reads: Vec<(ReadId, u64)>,
    /// Whether `committed` may be applied before the write. Its entries are on disk, none of them changes the
    /// voters, and only the commit index is new, which a member that crashes learns again from the leader.
    pub may_apply_first: bool,
}

/// What follows once the work is on disk.
#[derive(Debug, Default)]
pub struct PersistedWork {
    /// To be sent.
    pub messages: Vec<Message>,
    /// To be applied.
    pub committed: Vec<CommittedEntry>,
}

/// A committed entry.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// Its place.
    pub index: u64,
    /// A command; empty for a leader's first entry, and for those of `RaftTiming::no_op`.
    pub data: Vec<u8>,
    /// Who votes from here on, when it changed that.
    pub voters: Option<Voters>,
}

/// Why the group would not take it now. Nothing was done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropReason(pub String);

impl RaftMachine {
    /// A member with this `log`, knowing what is on its disk.
    ///
    /// # Errors
    /// When the library refuses the log.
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
            forgot: false,
            held: BTreeMap::new(),
            read_attempts: 0,
            abstention: None,
            loss_accepted: 0,
            awaits_operator: 0,
        })
    }

    /// The log may be an older copy: help to elect nobody who could lack committed entries.
    pub fn abstain(&mut self) {
        self.abstention = Some(Abstention::default());
    }

    /// An operator accepts that committed entries may be lost: nobody abstains any longer.
    pub fn accept_loss(&mut self) {
        if self.leader() == 0 {
            (self.abstention, self.loss_accepted) = (None, LOSS_ACCEPTED_TICKS);
            self.awaits_operator = LOSS_ACCEPTED_TICKS;
            self.campaign();
        }
    }

    /// Whether a leader is being elected for an operator's command, on this member or another.
    /// Other proposals should wait, or one that was pending would be applied before it.
    #[must_use]
    pub fn awaits_operator(&self) -> bool {
        self.awaits_operator > 0
    }

    /// The entries of `message` if they contradict committed ones of ours, which only happens after
    /// a majority has lost those; otherwise none. Even their terms may be the same then.
    #[must_use]
    pub fn contradicting<'a>(&self, message: &'a Message) -> &'a [Entry] {
        let raft = &self.raw.raft;
        let committed = || self.raw.store().entries.iter().filter(|own| own.index <= raft.raft_log.committed);
        let differs = |e: &Entry| committed().any(|own| own.index == e.index && own != e);
        let appends = message.kind == MessageType::MsgAppend as i32 && message.term >= raft.term;
        if appends && message.entries.iter().any(differs) { &message.entries } else { &[] }
    }

    /// Time has passed.
    pub fn tick(&mut self) {
        self.raw.tick();
        self.loss_accepted = self.loss_accepted.saturating_sub(1);
        self.awaits_operator = self.awaits_operator.saturating_sub(1);
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(self.timing.no_op) && self.leads() {
            // Dropped only in a hand-over, after which the new leader adds one.
            let _ = self.propose(Vec::new());
        }
    }

    /// Asks to lead now rather than at the next timeout.
    pub fn campaign(&mut self) {
        let _ = self.raw.campaign();
    }

    /// Whether it follows a leader that has spoken within the last tick.
    #[must_use]
    pub fn has_just_heard_leader(&self) -> bool {
        self.leader() != 0 && !self.leads() && self.raw.raft.election_elapsed <= 1
    }

    /// How long this member waits for a leader before it votes for another, in ticks, from
    /// `RaftTiming::election` to twice that, not included. The library draws it anew whenever it
    /// changes sides; where chance comes from a seed it is set again after each call.
    pub fn set_patience(&mut self, ticks: usize) {
        let (least, most) = (self.raw.raft.election_timeout(), 2 * self.raw.raft.election_timeout());
        self.raw.raft.set_randomized_election_timeout(ticks.clamp(least, most - 1));
    }

    /// A message came in. What can't be understood is dropped, as on any network.
    pub fn step(&mut self, message: &Message) {
        self.note_held(message);
        let Some(message) = message.to_raft().filter(|_| !self.forgot) else { return };
        // A leader tells nobody of more commits than that one has acknowledged to it.
        let beats = message.get_msg_type() == MessageType::MsgHeartbeat;
        if beats && message.term >= self.term() && message.commit > self.raw.raft.raft_log.last_index() {
            self.forgot = true;
            return;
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

    /// No committed entry ever leaves a log, so ours can't end before one that we had.
    fn note_held(&mut self, message: &Message) {
        let raft = &self.raw.raft;
        let is_member = |id: u64| raft.prs().get(id).is_some();
        if is_member(message.from) && message.held.contains(&LOSS_ACCEPTED) {
            self.abstention = None;
            if raft.leader_id == 0 {
                self.awaits_operator = LOSS_ACCEPTED_TICKS;
            }
        }
        for (id, index) in message.held.iter().filter(|(id, _)| is_member(*id) && is_member(message.from)) {
            self.forgot |= *id == raft.id && *index > raft.raft_log.last_index();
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

    /// Whether the log lacks entries that this member has acknowledged, as when its disk holds an
    /// older copy of it. It may have forgotten its votes as well, and must take part no longer.
    #[must_use]
    pub fn has_forgotten(&self) -> bool {
        self.forgot
    }

    /// Proposes a command, here or through the group's leader.
    ///
    /// # Errors
    /// When no leader is known.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<(), DropReason> {
        self.raw.propose(Vec::new(), data).map_err(dropped)
    }

    /// Asks how far one must have applied to read what is agreed now. May be repeated for the
    /// same read; the answer to any attempt will do.
    ///
    /// The library matches heartbeat responses to reads by their context alone, and one match
    /// releases all earlier reads. If a context were used twice, a late response to its first use
    /// would confirm newer reads on a deposed leader. So each attempt gets its own.
    pub fn read_index(&mut self, read: ReadId) {
        self.read_attempts += 1;
        let context = [read.boot, read.number, self.raw.raft.id, self.read_attempts];
        self.raw.read_index(context.into_iter().flat_map(u64::to_le_bytes).collect());
    }

    /// Lets `id` listen (`learner`) or vote, or takes it out (`None`).
    ///
    /// # Errors
    /// When a change is under way or we do not lead.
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

    /// Hands leadership of the group to `id`.
    pub fn transfer_leader(&mut self, id: u64) {
        self.raw.transfer_leader(id);
    }

    /// A snapshot was sent: go on as if it had arrived; a lost one is asked for again.
    pub fn report_snapshot_sent(&mut self, id: u64) {
        self.raw.report_snapshot(id, raft::SnapshotStatus::Finish);
    }

    /// What is to be done, if anything. Call `finish` before the next.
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

    /// The work is on disk.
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

    /// Folds the log up to `index`.
    pub fn compact(&mut self, index: u64, data: Vec<u8>) -> Snapshot {
        let log = self.raw.mut_store();
        log.compact(index, data);
        log.snapshot.clone()
    }

    /// Who votes now.
    #[must_use]
    pub fn voters(&self) -> &Voters {
        &self.raw.store().voters
    }

    /// Entries kept after the snapshot.
    #[must_use]
    pub fn log_length(&self) -> usize {
        self.raw.store().entries.len()
    }

    /// Who leads the group; 0 when nobody is known to.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    /// Whether we lead the group.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Raft's own term.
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

    /// As leader: whether everybody has every entry, so that an answer to a heartbeat has none sent again.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        self.raw.raft.prs().iter().all(|(_, p)| p.matched == last)
    }

    /// As leader: whether `id` has (nearly) everything and answers.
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
