//! A proxy's lease on strict reads: until when nobody can have been elected after the leader that it knows
//! (docs/internals/protocol.md, C-19 and C-20).
//!
//! ```text
//!   asked at 0 ms ─── on its way ─── given at 40 ms, for 300 ms ▶ valid until 300 ms, not 340
//! ```
//! All by the clock of whoever asks: what is late, or comes from a host that stood still, is only shorter.

use alloc::collections::VecDeque;
use core::time::Duration;

use cluster::Time;
use serde::{Deserialize, Serialize};

use crate::routes::json_message;

/// Questions without an answer that are remembered; the oldest is given up.
pub const PENDING_REQUESTS_MAX: usize = 16;
/// How often whoever needs a lease asks for the next.
pub const RENEW: Duration = Duration::from_millis(75);

/// "How long may I give reads of your server?", of a proxy to the leader's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// Counts the proxy's questions.
    pub seq: u64,
}

/// "For so long, from when you asked."
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// Which question.
    pub seq: u64,
    /// The term that the sender leads.
    pub term: u64,
    /// For how long, in milliseconds.
    pub valid_ms: u64,
}

/// What may be believed: no term after this one has served anybody before this moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// Which term; 0 for none.
    pub term: u64,
    /// Until when, by the holder's CLOCK_BOOTTIME.
    pub until: Time,
}

impl Lease {
    /// Whether a statement may be sent to the leader of `term` now: whoever led later has acknowledged nothing yet
    /// that it would have to see.
    #[must_use]
    pub fn covers(&self, term: u64, now: Time) -> bool {
        self.term == term && now < self.until
    }
}

/// Who asks, and what it was given.
#[derive(Clone, Debug, Default)]
pub struct LeaseHolder {
    pending: VecDeque<(u64, Time)>,
    seq: u64,
    lease: Lease,
}

impl LeaseHolder {
    /// A question that is sent now, or later.
    pub fn request(&mut self, now: Time) -> LeaseRequest {
        if self.pending.len() >= PENDING_REQUESTS_MAX {
            self.pending.pop_front();
        }
        self.seq += 1;
        self.pending.push_back((self.seq, now));
        LeaseRequest { seq: self.seq }
    }

    /// An answer. One to a question that was not asked, or long ago, says nothing.
    pub fn record_grant(&mut self, grant: LeaseGrant) {
        let Some(found) = self.pending.iter().position(|(seq, _)| *seq == grant.seq) else { return };
        let Some((_, sent)) = self.pending.remove(found) else { return };
        let until = sent + Duration::from_millis(grant.valid_ms);
        let held = self.lease;
        if grant.term > held.term || (grant.term == held.term && until > held.until) {
            self.lease = Lease { term: grant.term, until };
        }
    }

    /// What is held.
    #[must_use]
    pub fn lease(&self) -> Lease {
        self.lease
    }
}

json_message!(LeaseRequest, LeaseGrant);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time(Duration::from_millis(ms))
    }

    #[test]
    fn c19_it_counts_from_the_question() {
        let mut holder = LeaseHolder::default();
        assert!(!holder.lease().covers(0, at(0)));
        let ask = holder.request(at(1_000));
        assert_eq!(LeaseRequest::from_bytes(&ask.to_bytes()), Some(ask));
        let given = |seq, term| LeaseGrant { seq, term, valid_ms: 300 };
        holder.record_grant(given(ask.seq + 1, 4));
        assert_eq!(holder.lease(), Lease::default(), "nobody asked that");
        holder.record_grant(given(ask.seq, 4));
        assert!(holder.lease().covers(4, at(1_299)) && !holder.lease().covers(4, at(1_300)));
        assert!(!holder.lease().covers(3, at(1_100)) && !holder.lease().covers(5, at(1_100)));
        holder.record_grant(given(ask.seq, 5));
        assert_eq!(holder.lease().term, 4, "that was answered");
    }

    #[test]
    fn an_older_answer_takes_nothing_away() {
        let mut holder = LeaseHolder::default();
        let (one, two, three) = (holder.request(at(0)), holder.request(at(75)), holder.request(at(150)));
        holder.record_grant(LeaseGrant { seq: two.seq, term: 4, valid_ms: 300 });
        holder.record_grant(LeaseGrant { seq: one.seq, term: 4, valid_ms: 300 });
        assert_eq!(holder.lease(), Lease { term: 4, until: at(375) });
        holder.record_grant(LeaseGrant { seq: three.seq, term: 3, valid_ms: 300 });
        assert_eq!(holder.lease().term, 4);
        let many = (0..100).map(|_| holder.request(at(200))).collect::<alloc::vec::Vec<_>>();
        assert_eq!(holder.pending.len(), PENDING_REQUESTS_MAX);
        holder.record_grant(LeaseGrant { seq: many[0].seq, term: 9, valid_ms: 300 });
        assert_eq!(holder.lease().term, 4, "it was given up");
    }
}
