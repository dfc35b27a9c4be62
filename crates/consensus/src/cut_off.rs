//! Notices a member that reaches this follower, but not the Raft leader.
//!
//! Such a member learns of no new entry. It keeps asking for pre-votes, which the others refuse.

#[derive(Debug, Default)]
pub(crate) struct CutOffWatch {
    requests: Option<Requests>,
}

/// The pre-vote requests of one Raft term, with their times in ticks.
#[derive(Debug)]
struct Requests {
    term: u64,
    first: usize,
    last: usize,
}

impl CutOffWatch {
    /// Records a pre-vote request that arrived while this member followed a leader in `term`.
    pub(crate) fn record(&mut self, term: u64, tick: usize) {
        match &mut self.requests {
            Some(requests) if requests.term == term => requests.last = tick,
            _ => self.requests = Some(Requests { term, first: tick, last: tick }),
        }
    }

    /// Whether the requests of `term` span at least this many ticks.
    pub(crate) fn has_lasted(&self, term: u64, ticks: usize) -> bool {
        let Some(requests) = &self.requests else { return false };
        requests.term == term && requests.last.wrapping_sub(requests.first) >= ticks
    }
}
