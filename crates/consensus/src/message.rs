//! Serde types for Raft's messages and stored state, with conversions to and from the library's types.

use raft::eraftpb;
use serde::{Deserialize, Serialize};

/// Longest change of voters that is accepted; ours have at most 13 bytes. protobuf parses it with unbounded
/// recursion (RUSTSEC-2024-0437), so a long one could overflow the stack.
const CONF_CHANGE_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// 0 is a command; 1 and 2 are membership changes.
    pub kind: u8,
    pub term: u64,
    pub index: u64,
    pub data: Vec<u8>,
    /// Opaque bytes by which the proposer recognizes the entry.
    pub context: Vec<u8>,
}

/// The Raft state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    pub term: u64,
    /// The member that received our vote in `term`.
    pub vote: u64,
    pub commit: u64,
}

/// The Raft membership. Learners receive the log, but do not vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
}

/// The whole state up to an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub data: Vec<u8>,
    /// The index and term of the last entry that the snapshot covers.
    pub index: u64,
    pub term: u64,
    pub voters: Voters,
}

/// A message between two members of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The library's `MessageType`, as a number.
    pub kind: i32,
    pub to: u64,
    pub from: u64,
    pub(crate) term: u64,
    log_term: u64,
    index: u64,
    pub(crate) entries: Vec<Entry>,
    commit: u64,
    commit_term: u64,
    snapshot: Option<Snapshot>,
    request_snapshot: u64,
    reject: bool,
    reject_hint: u64,
    context: Vec<u8>,
    priority: i64,
    /// For each member, the highest committed index that it is known to have stored. The sender appends this
    /// field after the serialized message, where older versions ignore it.
    #[serde(skip)]
    pub held: Vec<(u64, u64)>,
}

impl Message {
    /// Whether this is a heartbeat or heartbeat response that no read is waiting for.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let beats = [eraftpb::MessageType::MsgHeartbeat, eraftpb::MessageType::MsgHeartbeatResponse];
        self.context.is_empty() && beats.iter().any(|kind| *kind as i32 == self.kind)
    }

    /// Whether this is a heartbeat response that no read is waiting for.
    #[must_use]
    pub fn is_idle_answer(&self) -> bool {
        self.is_idle() && self.kind == eraftpb::MessageType::MsgHeartbeatResponse as i32
    }

    /// The command, if this message forwards one to the Raft leader.
    #[must_use]
    pub fn proposal(&self) -> Option<&[u8]> {
        match self.entries.as_slice() {
            [entry] if self.kind == eraftpb::MessageType::MsgPropose as i32 => Some(&entry.data),
            _ => None,
        }
    }
}

impl Entry {
    pub(crate) fn from_raft(e: &eraftpb::Entry) -> Self {
        let kind = match e.get_entry_type() {
            eraftpb::EntryType::EntryNormal => 0,
            eraftpb::EntryType::EntryConfChange => 1,
            eraftpb::EntryType::EntryConfChangeV2 => 2,
        };
        Self { kind, term: e.term, index: e.index, data: e.data.to_vec(), context: e.context.to_vec() }
    }

    pub(crate) fn to_raft(&self) -> eraftpb::Entry {
        let mut e = eraftpb::Entry::default();
        e.set_entry_type(match self.kind {
            1 => eraftpb::EntryType::EntryConfChange,
            2 => eraftpb::EntryType::EntryConfChangeV2,
            _ => eraftpb::EntryType::EntryNormal,
        });
        (e.term, e.index) = (self.term, self.index);
        e.data = self.data.clone().into();
        e.context = self.context.clone().into();
        e
    }
}

impl HardState {
    pub(crate) fn from_raft(h: &eraftpb::HardState) -> Self {
        Self { term: h.term, vote: h.vote, commit: h.commit }
    }

    pub(crate) fn to_raft(self) -> eraftpb::HardState {
        let mut h = eraftpb::HardState::default();
        (h.term, h.vote, h.commit) = (self.term, self.vote, self.commit);
        h
    }
}

impl Voters {
    pub(crate) fn from_raft(c: &eraftpb::ConfState) -> Self {
        Self { voters: c.voters.clone(), learners: c.learners.clone() }
    }

    pub(crate) fn to_raft(&self) -> eraftpb::ConfState {
        eraftpb::ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            ..Default::default()
        }
    }
}

impl Snapshot {
    pub(crate) fn from_raft(s: &eraftpb::Snapshot) -> Self {
        let meta = s.get_metadata();
        Self {
            data: s.data.to_vec(),
            index: meta.index,
            term: meta.term,
            voters: Voters::from_raft(meta.get_conf_state()),
        }
    }

    pub(crate) fn to_raft(&self) -> eraftpb::Snapshot {
        let mut s = eraftpb::Snapshot { data: self.data.clone().into(), ..Default::default() };
        let meta = s.mut_metadata();
        (meta.index, meta.term) = (self.index, self.term);
        meta.set_conf_state(self.voters.to_raft());
        s
    }
}

impl Message {
    pub(crate) fn from_raft(m: &eraftpb::Message, held: Vec<(u64, u64)>) -> Self {
        let snapshot = m.has_snapshot().then(|| Snapshot::from_raft(m.get_snapshot()));
        Self {
            kind: m.get_msg_type() as i32,
            to: m.to,
            from: m.from,
            term: m.term,
            log_term: m.log_term,
            index: m.index,
            entries: m.entries.iter().map(Entry::from_raft).collect(),
            commit: m.commit,
            commit_term: m.commit_term,
            snapshot,
            request_snapshot: m.request_snapshot,
            reject: m.reject,
            reject_hint: m.reject_hint,
            context: m.context.to_vec(),
            priority: m.priority,
            held,
        }
    }

    /// Converts to the Raft library's message; `None` for an unknown kind or an oversized membership change.
    pub(crate) fn to_raft(&self) -> Option<eraftpb::Message> {
        if self.entries.iter().any(|e| matches!(e.kind, 1 | 2) && e.data.len() > CONF_CHANGE_BYTES_MAX) {
            return None;
        }
        let mut m = eraftpb::Message::default();
        m.set_msg_type(protobuf::ProtobufEnum::from_i32(self.kind)?);
        (m.to, m.from, m.term, m.log_term, m.index) =
            (self.to, self.from, self.term, self.log_term, self.index);
        m.entries = self.entries.iter().map(Entry::to_raft).collect::<Vec<_>>().into();
        (m.commit, m.commit_term) = (self.commit, self.commit_term);
        if let Some(snapshot) = &self.snapshot {
            m.set_snapshot(snapshot.to_raft());
        }
        (m.request_snapshot, m.reject, m.reject_hint) =
            (self.request_snapshot, self.reject, self.reject_hint);
        m.context = self.context.clone().into();
        m.priority = self.priority;
        Some(m)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_with_an_oversized_change_of_voters_is_dropped() {
        for (kind, length, is_accepted) in [(1, 13, true), (1, 65, false), (2, 65, false), (0, 1000, true)] {
            let entries = vec![Entry { kind, data: vec![0; length], ..Entry::default() }];
            let message =
                Message { kind: eraftpb::MessageType::MsgAppend as i32, entries, ..Message::default() };
            assert_eq!(message.to_raft().is_some(), is_accepted, "kind {kind}, {length} bytes");
        }
    }
}
