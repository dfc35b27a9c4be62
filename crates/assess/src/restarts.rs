//! Notices an agent or a server that keeps restarting. It may be running whenever it is looked at.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::command::MemberState;
use cluster::report::Report;
use cluster::{ClusterState, NodeId, Term, Time};

/// This many restarts within `PERIOD` are a problem, until there has been none for `QUIET`.
const RESTARTS_MIN: usize = 5;
const PERIOD: Duration = Duration::from_secs(300);
const QUIET: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Process {
    Agent,
    Server,
}

#[derive(Clone, Debug, Default)]
pub struct Restarts {
    now: Time,
    term: Term,
    /// The identity of each process, and the times of its latest restarts.
    seen: BTreeMap<(NodeId, Process), (u64, Vec<Time>)>,
}

impl Restarts {
    pub fn observe(&mut self, state: &ClusterState, reports: &BTreeMap<NodeId, (Report, u64)>, now: Time) {
        self.now = now;
        // A change of primary restarts servers, and is reported by itself.
        if std::mem::replace(&mut self.term, state.leadership.term) != self.term {
            self.seen.clear();
        }
        let is_unplanned = |node: &NodeId| {
            let member = state.members.get(node);
            member.is_some_and(|m| m.state == MemberState::Voter && !m.maintenance && m.restart.is_none())
        };
        self.seen.retain(|(node, _), _| is_unplanned(node));
        for (node, (report, _)) in reports.iter().filter(|(node, _)| is_unplanned(node)) {
            self.note(node, Process::Agent, report.boot);
            if let Some(server) = report.server.as_ref().filter(|server| server.postmaster_pid != 0) {
                self.note(node, Process::Server, server.postmaster_pid.into());
            }
        }
    }

    pub(crate) fn frequent(&self) -> impl Iterator<Item = &(NodeId, Process)> {
        let is_within = |time: Option<&Time>, limit| time.is_some_and(|time| self.now.since(*time) < limit);
        let is_frequent = move |times: &[Time]| {
            times.len() == RESTARTS_MIN && is_within(times.first(), PERIOD) && is_within(times.last(), QUIET)
        };
        self.seen.iter().filter(move |(_, (_, times))| is_frequent(times)).map(|(key, _)| key)
    }

    fn note(&mut self, node: &NodeId, process: Process, identity: u64) {
        let (last, times) = self.seen.entry((node.clone(), process)).or_insert((identity, Vec::new()));
        if std::mem::replace(last, identity) != identity {
            times.push(self.now);
            times.drain(..times.len().saturating_sub(RESTARTS_MIN));
        }
    }
}
