//! Remembers the results of the latest commands, so that a command that is sent again takes effect once.
//!
//! The Raft leader appends no command that is in its log or among these results, and a member that catches up
//! by snapshot finds the results of its own commands here. Applying an entry never depends on them. Voters
//! therefore agree on the state even if one keeps no results, as before version 0.4.0.

use std::collections::VecDeque;

use cluster::{ClusterState, CommandRefusal};
use consensus::Snapshot;
use serde::{Deserialize, Serialize};

use crate::record::ProposalHeader;

/// Far more commands than a cluster commits within `SUBMIT_LIMIT`.
const RESULTS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecentResults {
    /// Commands up to this log index may be missing.
    forgotten: u64,
    /// Oldest first.
    results: VecDeque<CommandResult>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CommandResult {
    index: u64,
    boot: u64,
    number: u64,
    /// `None` if the command was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<CommandRefusal>,
}

/// A snapshot: the fields of the cluster state, and one that older versions ignore.
#[derive(Serialize)]
pub(super) struct WithResults<'a> {
    #[serde(flatten)]
    pub state: &'a ClusterState,
    pub recent_results: &'a RecentResults,
}

impl RecentResults {
    /// The results in a snapshot. Without readable results, all commands up to its index are forgotten.
    pub(super) fn of_snapshot(snapshot: &Snapshot) -> Self {
        #[derive(Deserialize)]
        struct OnlyResults {
            recent_results: RecentResults,
        }
        match serde_json::from_slice::<OnlyResults>(&snapshot.data) {
            Ok(found) => found.recent_results,
            Err(_) => Self { forgotten: snapshot.index, results: VecDeque::new() },
        }
    }

    /// Keeps the first result of a command. An older Raft leader may have appended it twice.
    pub(super) fn record(&mut self, index: u64, header: ProposalHeader, refusal: Option<CommandRefusal>) {
        if self.find(header.boot, header.number).is_some() {
            return;
        }
        self.results.push_back(CommandResult { index, boot: header.boot, number: header.number, refusal });
        if self.results.len() > RESULTS_MAX
            && let Some(oldest) = self.results.pop_front()
        {
            self.forgotten = oldest.index;
        }
    }

    pub(super) fn find(&self, boot: u64, number: u64) -> Option<&CommandResult> {
        self.results.iter().find(|result| (result.boot, result.number) == (boot, number))
    }

    /// Whether the command in this log entry has been applied.
    pub(super) fn contains(&self, entry: &[u8]) -> bool {
        let Ok(header) = serde_json::from_slice::<ProposalHeader>(entry) else { return false };
        self.find(header.boot, header.number).is_some()
    }

    /// Whether every command after this log index is here.
    pub(super) fn is_complete_after(&self, index: u64) -> bool {
        self.forgotten <= index.max(super::FIRST_INDEX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::claim;
    use crate::record::RecordCodec;

    const CODEC: RecordCodec = RecordCodec { level: cluster::state::LEVEL };

    fn header(number: u64) -> ProposalHeader {
        ProposalHeader { boot: u64::MAX, number, level: 1 }
    }

    #[test]
    fn first_result_is_kept_until_newer_commands_displace_it() {
        let mut results = RecentResults::default();
        results.record(10, header(0), None);
        results.record(11, header(0), Some(CommandRefusal::NoCluster));
        for number in 1..RESULTS_MAX as u64 {
            results.record(11 + number, header(number), None);
        }
        assert_eq!(results.find(u64::MAX, 0).unwrap().refusal, None);
        assert!(results.is_complete_after(0));
        results.record(1000, header(1000), None);
        assert_eq!((results.find(u64::MAX, 0), results.results.len()), (None, RESULTS_MAX));
        assert!(!results.is_complete_after(9) && results.is_complete_after(10));
    }

    #[test]
    fn snapshots_with_and_without_results_are_compatible() {
        let state = ClusterState::default().apply(&claim(&["n1"])).unwrap();
        let mut results = RecentResults::default();
        results.record(5, header(1), Some(CommandRefusal::NoCluster));
        let snapshot = |data| Snapshot { data, index: 9, ..Snapshot::default() };

        let new = snapshot(CODEC.write(&WithResults { state: &state, recent_results: &results }));
        assert_eq!(CODEC.decode_snapshot(&new.data), Ok(state.clone()));
        assert_eq!(RecentResults::of_snapshot(&new), results);

        let of_old = RecentResults::of_snapshot(&snapshot(CODEC.encode_snapshot(&state)));
        assert!(!of_old.is_complete_after(8) && of_old.is_complete_after(9));
    }
}
