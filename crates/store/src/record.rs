//! What the log and its snapshots say, as bytes that other builds can read.
//!
//! JSON: a field that is missing or unknown does no harm. What this build can't
//! read stops it, as a voter that guesses would agree to something else than the
//! others. A command carries its level beside it, and one above the agreed level is
//! refused on every voter alike, also by those who could not read the command.
//!
//! ```text
//!   {"boot":7,"number":3,"level":1,"command":{"at_ms":0,"by":"n1","change":"Pause"}}
//! ```

use cluster::command::{Change, Trigger};
use cluster::state::{FIRST_LEVEL, LEVEL};
use cluster::{ClusterState, Command, CommandRefusal};
use serde::{Deserialize, Serialize};

/// Why this build may not take part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompatibilityError {
    /// It is older than what is agreed.
    #[error(
        "TAN0207: the cluster is at compatibility level {agreed}, but Tanist on this host supports only level \
         {own}: install the version that the other members run. Until then this member cannot vote \
         or serve clients"
    )]
    Outdated {
        /// What is agreed.
        agreed: u32,
        /// What this build knows.
        own: u32,
    },
    /// Its log is older than what it has acknowledged.
    #[error(
        "TAN0214: the state store on this member lacks entries that it has acknowledged, possibly \
         because it was restored from a backup. The store has stopped; the member will rejoin the \
         cluster as if its disk were empty"
    )]
    Restored,
    /// It should know it, and does not.
    #[error(
        "TAN0206: this version cannot read {what}: {why}. Nothing was changed; this member cannot \
         vote or serve clients until the data can be read"
    )]
    Unreadable {
        /// What.
        what: &'static str,
        /// Why.
        why: String,
    },
}

/// What every build can read of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposalHeader {
    /// The process that asked.
    pub boot: u64,
    /// Its number for it.
    pub number: u64,
    /// The level that it needs.
    pub level: u32,
}

#[derive(Serialize, Deserialize)]
struct Proposal<C> {
    #[serde(flatten)]
    header: ProposalHeader,
    command: C,
}

/// How one build reads and writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordCodec {
    /// What it understands.
    pub level: u32,
}

/// What became of an entry: whose it was, and the state after it or why it was refused.
pub(crate) type AppliedEntry = (ProposalHeader, Result<ClusterState, CommandRefusal>);

impl RecordCodec {
    /// A command for the log.
    #[must_use]
    pub fn propose(self, boot: u64, number: u64, command: &Command) -> Vec<u8> {
        let header = ProposalHeader { boot, number, level: command.change.level() };
        self.write(&Proposal { header, command })
    }

    /// The state for a snapshot.
    #[must_use]
    pub fn encode_snapshot(self, state: &ClusterState) -> Vec<u8> {
        self.write(state)
    }

    /// In a test the same build plays the next one: it says more than this one knows.
    fn write(self, value: &impl Serialize) -> Vec<u8> {
        let written = if self.level > LEVEL {
            let with_more = serde_json::to_value(value).map(|mut all| {
                all["since_the_next_level"] = self.level.into();
                all
            });
            with_more.and_then(|all| serde_json::to_vec(&all))
        } else {
            serde_json::to_vec(value)
        };
        written.expect("words with names for keys can be written into memory")
    }

    /// What a snapshot says; the first of a group says nothing yet.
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

    /// Judges an entry of the log; `None` for one that says nothing.
    ///
    /// # Errors
    /// `CompatibilityError`: this build can't tell what the others make of it.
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
        let judged = state.apply(&proposal.command);
        self.check_level(judged.as_ref().map_or(0, |next| next.level))?;
        Ok(Some((header, judged)))
    }

    /// Whether `entry` is an operator's failover that accepts a loss.
    pub(crate) fn accepts_loss(entry: &[u8]) -> bool {
        let change =
            serde_json::from_slice::<Proposal<Command>>(entry).map(|proposal| proposal.command.change);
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
    fn two_builds_read_each_other_below_the_next_level() {
        let state = claimed();
        for (writer, reader) in [(NOW, NEXT), (NEXT, NOW)] {
            assert_eq!(reader.decode_snapshot(&writer.encode_snapshot(&state)), Ok(state.clone()));
            let entry = writer.propose(1, 2, &by("n1", Change::Pause));
            assert!(after(reader, &state, &entry).unwrap().ctl.paused);
        }
    }

    /// A change that only a later build knows.
    fn unknown(level: u32) -> Vec<u8> {
        let change = r#"{"Levitate":{"node":"n2"}}"#;
        let command = format!(r#"{{"at_ms":1,"by":"n1","change":{change}}}"#);
        format!(r#"{{"boot":1,"number":3,"level":{level},"command":{command}}}"#).into_bytes()
    }

    #[test]
    fn what_needs_a_higher_level_is_refused_by_all_and_stops_nobody() {
        for codec in [NOW, NEXT] {
            let refused = after(codec, &claimed(), &unknown(LEVEL + 1)).unwrap_err();
            assert_eq!(refused, CommandRefusal::TooNew { level: LEVEL + 1, agreed: LEVEL });
        }
    }

    #[test]
    fn an_older_build_stops_once_the_level_is_raised() {
        let raise = NEXT.propose(1, 2, &by("n1", Change::Raise { level: LEVEL + 1 }));
        let raised = after(NEXT, &claimed(), &raise).unwrap();
        let outdated = CompatibilityError::Outdated { agreed: LEVEL + 1, own: LEVEL };
        assert_eq!(NOW.apply_entry(&claimed(), &raise), Err(outdated.clone()));
        // A snapshot that it could not even read otherwise.
        let mut foreign = serde_json::to_value(&raised).unwrap();
        foreign["history"] = "kept elsewhere".into();
        assert_eq!(NOW.decode_snapshot(&serde_json::to_vec(&foreign).unwrap()), Err(outdated));
    }

    #[test]
    fn what_should_be_known_and_is_not_is_never_taken_for_nothing() {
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
