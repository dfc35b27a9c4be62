//! The state of the local node at one moment.

use std::sync::Arc;
use std::time::Instant;

use api::readable::Staleness;
use api::routes::{LocalStatus, RouteRole, Routes, routes};
use cluster::command::{Kind, Member, MemberState};
use cluster::report::{Report, ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Lsn, MemberId, NodeId};

use super::ApiState;
use agent::base::clock;
use agent::base::snapshot::Snapshot;

pub(super) struct LocalNode {
    pub snapshot: Arc<Snapshot>,
    pub report: Option<Report>,
    pub name: NodeId,
}

/// Whether commits wait for this standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncRole {
    Never,
    /// The standby is a candidate in a quorum, so it may lack the latest commits.
    Quorum,
    Always,
}

impl LocalNode {
    pub fn of(api: &ApiState) -> Self {
        let snapshot = api.shared.snapshot();
        let report = snapshot.reports.get(&api.config.name).map(|(r, _)| r.clone());
        let report = report.map(|r| without_witness_server(api.config.kind, r));
        Self { snapshot, report, name: api.config.name.clone() }
    }

    pub fn server(&self) -> Option<&ServerReport> {
        self.report.as_ref().and_then(|r| r.server.as_ref())
    }

    fn state(&self) -> ServerState {
        self.server().map_or(ServerState::Down, |s| s.state)
    }

    pub fn member(&self) -> Option<&Member> {
        self.snapshot.state.members.get(&self.name)
    }

    /// Whether the server accepts connections.
    pub fn runs(&self) -> bool {
        self.snapshot.is_live() && matches!(self.state(), ServerState::Primary | ServerState::Standby)
    }

    /// Whether this member is the writable primary, still confirmed by its standbys and within the guard's
    /// deadline.
    pub fn is_primary(&self) -> bool {
        let state = &self.snapshot.state;
        let named = state.is_led_by(&self.name);
        let writable = self.report.as_ref().and_then(|r| r.leading.as_ref()).is_some_and(|l| l.writable);
        // The guard kills the server at the deadline, possibly before a probe notices.
        let may_run = clock::boot_ms(clock::now()) < self.snapshot.deadline_ms;
        let granted = self.snapshot.grants && may_run && self.snapshot.is_live();
        named && writable && state.leadership.phase == Phase::Open && granted
    }

    /// Whether this member is a standby that is eligible to serve reads. It does not have to be streaming, so
    /// reads continue during an election.
    pub fn is_replica(&self) -> bool {
        let serves = |m: &Member| m.state == MemberState::Voter && !m.leaving && !m.reinit && !m.maintenance;
        self.snapshot.is_live()
            && self.state() == ServerState::Standby
            && self.member().is_some_and(serves)
            && !self.report.as_ref().is_some_and(api::routes::is_unfit_for_reads)
    }

    /// Applies the proxy's rule. A standby that is cut off learns only much later that its stream has ended, so the
    /// stream counts only while this agent hears the primary.
    pub fn is_readable(&self, staleness: &mut Staleness<Instant>) -> bool {
        let Snapshot { state, reports, .. } = &*self.snapshot;
        let Routes { mut members, lag_ms_max, .. } =
            routes(state, reports, &self.name, LocalStatus::default());
        let is_cut_off = members.iter().any(|m| m.role == RouteRole::Leader && m.unreachable);
        members.retain(|member| member.name == self.name);
        let Some(own) = members.first_mut() else { return false };
        own.streaming &= !is_cut_off;
        let now = Instant::now();
        staleness.note(&members, now);
        staleness.is_readable(&members[0], lag_ms_max, now)
    }

    pub fn streams(&self) -> bool {
        self.server().is_some_and(|s| s.streaming.is_some())
    }

    /// The lag in bytes of received WAL if `received` is true, and otherwise of replayed WAL. Without a
    /// primary, lag is measured from the member with the most WAL. Returns `None` if the lag is unknown,
    /// which fails any health check with a lag limit.
    pub fn lag(&self, received: bool) -> Option<u64> {
        // Stale reports are ignored, because a failed primary's last WAL may exist nowhere else.
        let fresh = self.snapshot.reports.values().filter(|(_, age)| *age < api::status::REPORT_AGE_MS_MAX);
        let fresh: Vec<&Report> = fresh.map(|(r, _)| r).collect();
        let leader = fresh.iter().filter_map(|r| r.leading.as_ref()).map(|l| l.end).max();
        let ends = leader.into_iter().chain(
            fresh.iter().filter(|_| leader.is_none()).filter_map(|r| r.server.as_ref()).map(|s| s.end),
        );
        let own = self.server().map(|s| if received { s.end } else { s.replay })?;
        ends.max().filter(|end| *end > Lsn::ZERO).map(|end| end.bytes_past(own))
    }

    /// Whether commits wait for `node`, under the active synchronous replication rule that requires the
    /// fewest acknowledgments.
    pub fn sync_role(&self, node: &NodeId) -> SyncRole {
        let state = &self.snapshot.state;
        let id = state.members.get(node).map(|m| MemberId::new(node.clone(), m.incarnation));
        let rule = state.current_term_rules().map(|r| &r.rule).min_by_key(|r| r.acks());
        let waits = |r: &&cluster::SyncRule| r.acks() > 0 && id.as_ref().is_some_and(|id| r.names(id));
        match rule.filter(waits) {
            None => SyncRole::Never,
            Some(r) if r.acks() as usize == r.standbys().len() => SyncRole::Always,
            Some(_) => SyncRole::Quorum,
        }
    }
}

/// Removes the server from a WAL witness's report, which looks like a standby's although it cannot serve
/// reads.
fn without_witness_server(kind: Kind, report: Report) -> Report {
    Report { server: report.server.filter(|_| kind == Kind::Data), ..report }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{ClusterState, Term};

    fn local_node(name: &str, change: impl FnOnce(&mut Snapshot, &mut Report)) -> LocalNode {
        let name = NodeId::new(name).unwrap();
        let now_ms = clock::boot_ms(clock::now());
        let mut snapshot = Snapshot {
            deadline_ms: now_ms + 60_000,
            grants: true,
            updated_ms: now_ms,
            ..Snapshot::default()
        };
        let mut report = Report::first(MemberId::new(name.clone(), 1));
        change(&mut snapshot, &mut report);
        LocalNode { snapshot: Arc::new(snapshot), report: Some(report), name }
    }

    #[test]
    fn primary_check_fails_after_the_guard_deadline() {
        let leader = |deadline: fn(u64) -> u64| {
            local_node("n1", |snapshot, report| {
                let mut state = ClusterState::default();
                (state.leadership.phase, state.leadership.leader) =
                    (Phase::Open, Some(report.member.clone()));
                snapshot.state = Arc::new(state);
                snapshot.deadline_ms = deadline(snapshot.updated_ms);
                report.leading = Some(cluster::report::LeaderReport { writable: true, ..Default::default() });
            })
        };
        assert!(leader(|now| now + 60_000).is_primary());
        assert!(!leader(|now| now).is_primary());
    }

    #[test]
    fn replica_check_fails_for_witness_maintenance_catch_up_and_other_collation() {
        let standby = |kind, change: fn(&mut Member)| {
            local_node("n2", |snapshot, report| {
                let server = ServerReport { state: ServerState::Standby, ..ServerReport::default() };
                *report = without_witness_server(kind, Report { server: Some(server), ..report.clone() });
                let mut member = Member { state: MemberState::Voter, ..Member::default() };
                change(&mut member);
                let mut state = ClusterState::default();
                state.leadership.term = Term(1);
                state.members.insert(report.member.node.clone(), member);
                snapshot.state = Arc::new(state);
            })
        };
        assert!(standby(Kind::Data, |_| ()).is_replica());
        assert!(!standby(Kind::WalWitness, |_| ()).is_replica());
        assert!(!standby(Kind::Data, |m| m.maintenance = true).is_replica());
        assert!(!standby(Kind::Data, |m| m.state = MemberState::Catchup).is_replica());
        let mut unfit = standby(Kind::Data, |_| ());
        unfit.report.as_mut().unwrap().server.as_mut().unwrap().sorts_differently = true;
        assert!(!unfit.is_replica());
    }
}
