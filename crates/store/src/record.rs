//! Encodes log entries and snapshots so that other versions of Tanist can read them.
//!
//! JSON tolerates missing and unknown fields. A member stops at data that it cannot read, because guessing
//! would make its state diverge. Each command states its compatibility level, so all members refuse a command
//! above the cluster's level, even those that cannot parse it.
//!
//! ```text
//!   {"boot":7,"number":3,"level":1,"command":{"at_ms":0,"by":"n1","change":"Pause"}}
//! ```

use cluster::command::{Change, Trigger};
use cluster::state::{FIRST_LEVEL, LEVEL};
use cluster::{ClusterState, Command, CommandRefusal};
use serde::{Deserialize, Serialize};

/// Why this member must stop participating in the store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompatibilityError {
    /// This build does not support the cluster's compatibility level.
    #[error(
        "TAN0207: the cluster is at compatibility level {agreed}, but Tanist on this host supports only level \
         {own}: install the version that the other members run. Until then this member cannot vote \
         or serve clients"
    )]
    Outdated { agreed: u32, own: u32 },
    /// The member's log lacks entries that it has acknowledged.
    #[error(
        "TAN0214: the state store on this member lacks entries that it has acknowledged, possibly \
         because it was restored from a backup. The store has stopped; the member will rejoin the \
         cluster as if its disk were empty"
    )]
    Restored,
    /// The data is at a supported compatibility level, but cannot be parsed.
    #[error(
        "TAN0206: this version cannot read {what}: {why}. Nothing was changed; this member cannot \
         vote or serve clients until the data can be read"
    )]
    Unreadable { what: &'static str, why: String },
}

/// The part of a log entry that every version can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposalHeader {
    /// The id of the proposing process.
    pub boot: u64,
    /// The proposal's sequence number within the proposing process.
    pub number: u64,
    /// The compatibility level that the command requires.
    pub level: u32,
}

#[derive(Serialize, Deserialize)]
struct Proposal<C> {
    #[serde(flatten)]
    header: ProposalHeader,
    command: C,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordCodec {
    /// The highest compatibility level that this build supports.
    pub level: u32,
}

/// An entry's header, with the resulting state or the refusal.
pub(crate) type AppliedEntry = (ProposalHeader, Result<ClusterState, CommandRefusal>);

impl RecordCodec {
    /// Encodes a command as a log entry.
    #[must_use]
    pub fn propose(self, boot: u64, number: u64, command: &Command) -> Vec<u8> {
        let header = ProposalHeader { boot, number, level: command.change.level() };
        self.write(&Proposal { header, command })
    }

    #[must_use]
    pub fn encode_snapshot(self, state: &ClusterState) -> Vec<u8> {
        self.write(state)
    }

    /// Serializes `value` as JSON. Tests set `level` above `LEVEL` to imitate a newer version, which adds an
    /// unknown field.
    pub(crate) fn write(self, value: &impl Serialize) -> Vec<u8> {
        let written = if self.level > LEVEL {
            let with_more = serde_json::to_value(value).map(|mut all| {
                all["since_the_next_level"] = self.level.into();
                all
            });
            with_more.and_then(|all| serde_json::to_vec(&all))
        } else {
            serde_json::to_vec(value)
        };
        written.expect("JSON with string keys always serializes")
    }

    /// Empty input, as in the first snapshot of a group, gives the default state.
    pub fn decode_snapshot(self, bytes: &[u8]) -> Result<ClusterState, CompatibilityError> {
        #[derive(Deserialize)]
        struct LevelHeader {
            level: u32,
        }
        if bytes.is_empty() {
            return Ok(ClusterState::default());
        }
        let state = serde_json::from_slice::<ClusterState>(bytes);
        let level = state.as_ref().map(|s| s.level).ok();
        let level = level.or_else(|| serde_json::from_slice::<LevelHeader>(bytes).ok().map(|l| l.level));
        self.check_level(level.unwrap_or_default())?;
        state.map_err(|e| CompatibilityError::Unreadable { what: "the cluster state", why: e.to_string() })
    }

    /// Applies a log entry; `None` for an empty one. Fails if this build cannot compute the same result as
    /// the other members.
    pub fn apply_entry(
        self,
        state: &ClusterState,
        entry: &[u8],
    ) -> Result<Option<AppliedEntry>, CompatibilityError> {
        let unreadable = |e: serde_json::Error| CompatibilityError::Unreadable {
            what: "a Raft log entry",
            why: e.to_string(),
        };
        if entry.is_empty() {
            return Ok(None);
        }
        let header: ProposalHeader = serde_json::from_slice(entry).map_err(unreadable)?;
        let agreed = state.level.max(FIRST_LEVEL);
        if header.level > agreed {
            return Ok(Some((header, Err(CommandRefusal::TooNew { level: header.level, agreed }))));
        }
        let proposal: Proposal<Command> = serde_json::from_slice(entry).map_err(unreadable)?;
        let result = state.apply(&proposal.command);
        self.check_level(result.as_ref().map_or(0, |next| next.level))?;
        Ok(Some((header, result)))
    }

    /// Whether `entry` is an operator's failover with `--accept-loss`.
    pub(crate) fn accepts_loss(entry: &[u8]) -> bool {
        let change =
            serde_json::from_slice::<Proposal<Command>>(entry).map(|proposal| proposal.command.change);
        let change = match change {
            Ok(Change::Requested { change, .. }) => Ok(*change),
            other => other,
        };
        matches!(
            change,
            Ok(Change::BeginTerm { trigger: Trigger::Operator { accept_loss, .. }, .. }) if !accept_loss.is_empty()
        )
    }

    fn check_level(self, agreed: u32) -> Result<(), CompatibilityError> {
        if agreed > self.level {
            Err(CompatibilityError::Outdated { agreed, own: self.level })
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{by, claim};

    const NOW: RecordCodec = RecordCodec { level: LEVEL };
    const NEXT: RecordCodec = RecordCodec { level: LEVEL + 1 };

    fn after(codec: RecordCodec, state: &ClusterState, entry: &[u8]) -> Result<ClusterState, CommandRefusal> {
        codec.apply_entry(state, entry).unwrap().unwrap().1
    }

    fn claimed() -> ClusterState {
        let claim = NOW.propose(1, 1, &claim(&["n1", "n2"]));
        ClusterState { level: LEVEL, ..after(NOW, &ClusterState::default(), &claim).unwrap() }
    }

    #[test]
    fn old_and_new_builds_read_each_others_records_before_the_compatibility_level_rises() {
        let state = claimed();
        for (writer, reader) in [(NOW, NEXT), (NEXT, NOW)] {
            assert_eq!(reader.decode_snapshot(&writer.encode_snapshot(&state)), Ok(state.clone()));
            let entry = writer.propose(1, 2, &by("n1", Change::Pause));
            assert!(after(reader, &state, &entry).unwrap().leadership.paused);
        }
    }

    /// A change that only a later build knows.
    fn unknown(level: u32) -> Vec<u8> {
        let change = r#"{"Levitate":{"node":"n2"}}"#;
        let command = format!(r#"{{"at_ms":1,"by":"n1","change":{change}}}"#);
        format!(r#"{{"boot":1,"number":3,"level":{level},"command":{command}}}"#).into_bytes()
    }

    #[test]
    fn command_above_the_compatibility_level_is_refused_by_every_version() {
        for codec in [NOW, NEXT] {
            let refused = after(codec, &claimed(), &unknown(LEVEL + 1)).unwrap_err();
            assert_eq!(refused, CommandRefusal::TooNew { level: LEVEL + 1, agreed: LEVEL });
        }
    }

    #[test]
    fn older_build_stops_once_the_compatibility_level_is_raised() {
        let raise = NEXT.propose(1, 2, &by("n1", Change::Raise { level: LEVEL + 1 }));
        let raised = after(NEXT, &claimed(), &raise).unwrap();
        let outdated = CompatibilityError::Outdated { agreed: LEVEL + 1, own: LEVEL };
        assert_eq!(NOW.apply_entry(&claimed(), &raise), Err(outdated.clone()));
        // The error must report the compatibility level even if the rest of the snapshot is unreadable.
        let mut foreign = serde_json::to_value(&raised).unwrap();
        foreign["history"] = "kept elsewhere".into();
        assert_eq!(NOW.decode_snapshot(&serde_json::to_vec(&foreign).unwrap()), Err(outdated));
    }

    #[test]
    fn unreadable_data_at_a_supported_level_is_an_error() {
        assert!(matches!(
            NOW.apply_entry(&claimed(), &unknown(LEVEL)),
            Err(CompatibilityError::Unreadable { .. })
        ));
        assert!(matches!(
            NOW.apply_entry(&claimed(), b"\x03junk"),
            Err(CompatibilityError::Unreadable { .. })
        ));
        assert!(matches!(NOW.decode_snapshot(b"\x03junk"), Err(CompatibilityError::Unreadable { .. })));
        assert_eq!(NOW.decode_snapshot(b""), Ok(ClusterState::default()));
        assert_eq!(NOW.apply_entry(&claimed(), b""), Ok(None));
    }
}
