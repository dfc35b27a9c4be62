//! What a neighbour has to know, and what it answers.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::Address;

/// Who leads, as far as that is known now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// Name of the cluster.
    pub cluster: String,
    /// The term.
    pub term: u64,
    /// Its leader, and where that takes writes; nobody while that is not known.
    pub leader: Option<(String, Address)>,
    /// That leader is about to shut down in order, as soon as nothing runs on it any more.
    pub leaving: bool,
    /// Whether any agent was heard of late: who hears none can't know that nobody leads.
    pub is_heard: bool,
    /// Everybody with a database; empty before anybody was heard.
    pub servers: Vec<MemberEndpoint>,
}

/// A member with a database, as its clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberEndpoint {
    /// Its name in the cluster.
    pub name: String,
    /// Where its PostgreSQL listens.
    pub postgres: Address,
    /// A standby that follows the leader, and may be sent readers.
    pub readable: bool,
}

impl Topology {
    /// Who leads, among the servers.
    pub(crate) fn leading(&self) -> Option<&MemberEndpoint> {
        let (leader, _) = self.leader.as_ref()?;
        self.servers.iter().find(|s| s.name == *leader)
    }
}

/// For each neighbour the term in which it lets no transaction run any more.
pub type DrainedTerms = BTreeMap<&'static str, Option<u64>>;

/// The term in which no neighbour lets a transaction run any more.
#[must_use]
pub fn all_drained(drained: &DrainedTerms) -> Option<u64> {
    let first = drained.values().next().copied().flatten();
    first.filter(|_| drained.values().all(|term| *term == first))
}

/// The topology as it changes, and a board for answers.
#[derive(Clone, Debug)]
pub struct IntegrationHandle {
    name: &'static str,
    drained: watch::Sender<DrainedTerms>,
    pub(crate) topology: watch::Receiver<Topology>,
}

impl IntegrationHandle {
    /// Where all integrations answer.
    #[must_use]
    pub fn board() -> watch::Sender<DrainedTerms> {
        watch::Sender::new(DrainedTerms::new())
    }

    /// For the neighbour `name`, which has answered nothing yet.
    #[must_use]
    pub fn new(
        name: &'static str,
        topology: watch::Receiver<Topology>,
        board: &watch::Sender<DrainedTerms>,
    ) -> Self {
        let handle = Self { name, drained: board.clone(), topology };
        handle.report_drained(None);
        handle
    }

    /// The latest topology, for a program that can't hold clients back: what runs ends with the leader.
    pub(crate) fn latest_without_draining(&mut self) -> Topology {
        let topology = self.topology.borrow_and_update().clone();
        self.report_drained(topology.leaving.then_some(topology.term));
        topology
    }

    /// No transaction runs through it in this term any more; `None`: they do again.
    pub(crate) fn report_drained(&self, term: Option<u64>) {
        self.drained.send_if_modified(|all| all.insert(self.name, term) != Some(term));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_goes_when_every_neighbour_has_drained() {
        let both = |a, b| all_drained(&DrainedTerms::from([("haproxy", a), ("pgbouncer", b)]));
        assert_eq!(both(Some(3), None), None);
        assert_eq!(both(Some(3), Some(2)), None);
        assert_eq!(both(Some(3), Some(3)), Some(3));
        assert_eq!(all_drained(&DrainedTerms::new()), None);
    }
}
