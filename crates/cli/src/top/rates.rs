//! How the cluster is doing: rates made of what members count, from two looks.
//!
//! What was not measured is `None` and shown as `-`: a member without an answer,
//! a counter that began anew, the first look.

use std::collections::{BTreeMap, VecDeque};

use api::NodeStats;
use api::node_stats::ServerStats;

/// Most points kept: more than the widest terminal shows.
pub const POINTS_MAX: usize = 240;

/// What each member measured last, by name.
pub type StatsByName = BTreeMap<String, NodeStats>;

/// The cluster at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RateSample {
    /// Transactions that the leader committed, a second.
    pub commits: Option<f64>,
    /// Rows that queries fetched on all servers, a second.
    pub reads: Option<f64>,
    /// WAL that the leader wrote, bytes a second.
    pub wal: Option<f64>,
    /// Sessions of clients on the leader.
    pub sessions: Option<f64>,
}

/// Points, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Rates {
    last: StatsByName,
    /// What was made of them.
    pub points: VecDeque<RateSample>,
}

impl Rates {
    /// Takes what members measured now, while `leader` leads.
    pub fn take(&mut self, now: StatsByName, leader: Option<&str>) {
        let grown =
            |node: &str, count: fn(&ServerStats) -> u64| rate(self.last.get(node)?, now.get(node)?, count);
        let of_leader = |count| leader.and_then(|l| grown(l, count));
        let reads: Vec<f64> = now.keys().filter_map(|node| grown(node, |s| s.rows_read)).collect();
        let server = leader.and_then(|l| now.get(l)).and_then(|v| v.server.as_ref());
        let point = RateSample {
            commits: of_leader(|s| s.commits),
            reads: (!reads.is_empty()).then(|| reads.iter().sum()),
            wal: of_leader(|s| s.wal_bytes),
            sessions: server.map(|s| f64::from(s.sessions)),
        };
        if self.points.len() == POINTS_MAX {
            self.points.pop_front();
        }
        self.points.push_back(point);
        self.last = now;
    }

    /// What `node` measured last.
    pub fn of(&self, node: &str) -> Option<&NodeStats> {
        self.last.get(node)
    }
}

/// Growth of a counter, a second; `None` if it began anew.
fn rate(old: &NodeStats, new: &NodeStats, count: fn(&ServerStats) -> u64) -> Option<f64> {
    let (before, after) = (old.server.as_ref()?, new.server.as_ref()?);
    let passed_ms = new.at_ms.checked_sub(old.at_ms).filter(|ms| *ms > 0)?;
    let grown = count(after).checked_sub(count(before))?;
    Some(grown as f64 * 1000.0 / passed_ms as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vitals(at_ms: u64, commits: u64) -> StatsByName {
        let server = Some(ServerStats { commits, sessions: 4, ..ServerStats::default() });
        BTreeMap::from([(
            "n1".into(),
            NodeStats { node: "n1".into(), at_ms, server, ..NodeStats::default() },
        )])
    }

    #[test]
    fn rates_come_from_two_looks_and_never_from_a_guess() {
        let mut rates = Rates::default();
        rates.take(vitals(1_000, 100), Some("n1"));
        rates.take(vitals(3_000, 500), Some("n1"));
        rates.take(vitals(4_000, 7), Some("n1"));
        rates.take(StatsByName::new(), Some("n1"));
        rates.take(vitals(5_000, 9), None);
        let commits: Vec<Option<f64>> = rates.points.iter().map(|p| p.commits).collect();
        assert_eq!(commits, [None, Some(200.0), None, None, None], "{:?}", rates.points);
        assert_eq!(rates.points[0].sessions, Some(4.0));
        assert_eq!(rates.points[3], RateSample::default());
    }
}
