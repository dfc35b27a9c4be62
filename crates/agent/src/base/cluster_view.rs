//! The newest cluster state, shared by the main loop with actions and probes.

use std::sync::{Arc, PoisonError, RwLock};

use cluster::command::Member;
use cluster::{ClusterState, Lsn, MemberId, NodeId, Position, Term};
use postgres::{Error as PostgresError, ProbeResult, SlotNeed, split_address};
use wal::WalPosition;

#[derive(Clone, Debug)]
pub struct ClusterView {
    me: NodeId,
    state: Arc<RwLock<Arc<ClusterState>>>,
}

impl ClusterView {
    #[must_use]
    pub fn new(me: NodeId) -> Self {
        Self { me, state: Arc::default() }
    }

    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me.clone()
    }

    pub fn set(&self, state: Arc<ClusterState>) {
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = state;
    }

    #[must_use]
    pub fn state(&self) -> Arc<ClusterState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether this member is the primary or the elected candidate.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.state().is_led_by(&self.me)
    }

    /// The position compared in elections. Its term is that of the timeline on which the last complete record
    /// starts. WAL from before a major upgrade has none, although its timeline may have the same number.
    #[must_use]
    pub fn position_of(&self, end: &WalPosition, sysid: Option<u64>) -> Option<Position> {
        let owner = end.lineage.owner_of(end.last_start);
        let state = self.state();
        if sysid.is_some_and(|sysid| state.is_former_sysid(sysid)) {
            return None;
        }
        // A standby cluster's WAL comes from its source, so it belongs to no local term.
        if state.standby().is_some() {
            return Some(Position::new(Term(0), end.end));
        }
        state.position_of(&end.lineage, owner, end.end)
    }

    /// The replication slots to keep for the other members, without positions to advance them to.
    #[must_use]
    pub fn slots(&self) -> SlotNeed {
        let state = self.state();
        let others =
            state.members.iter().filter(|(n, m)| m.kind.keeps_wal() && m.has_membership() && **n != self.me);
        others.map(|(n, m)| (MemberId::new(n.clone(), m.incarnation), Lsn::ZERO)).collect()
    }

    /// Adds the name of the member from which the server streams WAL.
    #[must_use]
    pub fn name_upstream(&self, mut probe: ProbeResult) -> ProbeResult {
        let Some(from) = &probe.upstream else { return probe };
        let state = self.state();
        let is_upstream = |address: &str| split_address(address).is_ok_and(|a| a == *from);
        // On a host configured with `seeds`, `primary_conninfo` has an IP address.
        let resolves =
            |address: &str| peers::dns::last_known(address).iter().any(|a| is_upstream(&a.to_string()));
        let listens = |m: &Member| {
            m.has_membership() && (is_upstream(&m.addresses.postgres) || resolves(&m.addresses.postgres))
        };
        probe.server.upstream = state.members.iter().find(|(_, m)| listens(m)).map(|(n, _)| n.clone());
        probe
    }

    /// Fails if the member is unknown or has registered no address.
    pub fn postgres_address(&self, member: &MemberId) -> Result<String, PostgresError> {
        let state = self.state();
        let address = state.member(member).map(|m| m.addresses.postgres.clone());
        address
            .filter(|a| !a.is_empty())
            .ok_or_else(|| PostgresError::Canceled(format!("{member} has no registered address")))
    }
}
