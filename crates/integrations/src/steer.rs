//! The topology that each integration receives, and its reports: where it routes, and that transactions have drained.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::Address;

/// A failure is logged once it has lasted this long, so that the restart of a router is not.
const LOG_DELAY: Duration = Duration::from_secs(2);

/// The primary and the data members, as currently known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub cluster: String,
    pub term: u64,
    /// The name and address of the primary, if one is known.
    pub leader: Option<(String, Address)>,
    /// A switchover is waiting for the primary's transactions to finish.
    pub is_switching_over: bool,
    /// Whether an agent that would learn of an election is reachable. If not, `leader` is empty, which does not
    /// prove that there is no primary.
    pub is_informed: bool,
    /// All data members; empty until an agent has been reached.
    pub servers: Vec<MemberEndpoint>,
}

/// A member with a database, as its clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberEndpoint {
    pub name: String,
    pub postgres: Address,
    /// Whether this is a standby that may serve reads.
    pub readable: bool,
}

impl Topology {
    pub(crate) fn primary(&self) -> Option<&MemberEndpoint> {
        let (leader, _) = self.leader.as_ref()?;
        self.servers.iter().find(|s| s.name == *leader)
    }
}

/// For each integration, the term whose transactions it has drained.
pub type DrainedTerms = BTreeMap<&'static str, Option<u64>>;

/// The term whose transactions every integration has drained; `None` unless all report the same term.
#[must_use]
pub fn all_drained(drained: &DrainedTerms) -> Option<u64> {
    let first = drained.values().next().copied().flatten();
    first.filter(|_| drained.values().all(|term| *term == first))
}

/// Where a router sends writers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// The name of a member, or a description of other servers.
    PointsAt(String),
    Nowhere,
    /// The router could not be examined or updated. The message begins with its error code.
    Failed(String),
}

/// The latest observation of each integration.
pub type Observations = BTreeMap<&'static str, Observation>;

/// The channels on which all integrations report.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    pub drained: watch::Sender<DrainedTerms>,
    pub observations: watch::Sender<Observations>,
}

/// One integration's channels.
#[derive(Clone, Debug)]
pub struct IntegrationHandle {
    name: &'static str,
    reports: Reports,
    /// When the current run of failures began, and the last one that was logged.
    failure: Option<(Instant, String)>,
    pub(crate) topology: watch::Receiver<Topology>,
}

impl IntegrationHandle {
    /// Creates the handle of the integration `name`, and reports that transactions may still be running through it.
    #[must_use]
    pub fn new(name: &'static str, topology: watch::Receiver<Topology>, reports: &Reports) -> Self {
        let mut handle = Self { name, reports: reports.clone(), failure: None, topology };
        handle.report_drained(None);
        handle.report(Observation::Nowhere);
        handle
    }

    pub(crate) fn report(&mut self, observation: Observation) {
        if let Observation::Failed(why) = &observation {
            let (since, logged) = self.failure.get_or_insert_with(|| (Instant::now(), String::new()));
            if since.elapsed() >= LOG_DELAY && logged != why {
                tracing::warn!("{why}; retrying");
                logged.clone_from(why);
            }
        } else {
            self.failure = None;
        }
        let all = &self.reports.observations;
        all.send_if_modified(|all| all.insert(self.name, observation.clone()) != Some(observation));
    }

    /// Returns the latest topology and immediately reports any switchover as drained. Used by integrations
    /// that cannot pause their clients.
    pub(crate) fn latest_without_draining(&mut self) -> Topology {
        let topology = self.topology.borrow_and_update().clone();
        self.report_drained(topology.is_switching_over.then_some(topology.term));
        topology
    }

    /// Reports that no transaction runs through this integration in `term`. `None` withdraws the report.
    pub(crate) fn report_drained(&self, term: Option<u64>) {
        self.reports.drained.send_if_modified(|all| all.insert(self.name, term) != Some(term));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_counts_as_drained_only_when_every_integration_has_drained_it() {
        let both = |a, b| all_drained(&DrainedTerms::from([("haproxy", a), ("pgbouncer", b)]));
        assert_eq!(both(Some(3), None), None);
        assert_eq!(both(Some(3), Some(2)), None);
        assert_eq!(both(Some(3), Some(3)), Some(3));
        assert_eq!(all_drained(&DrainedTerms::new()), None);
    }
}
