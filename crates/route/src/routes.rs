//! The routing information that agents push to proxies, derived from the cluster state and the members'
//! reports.
//!
//! Every message is a complete snapshot, so a lost or late one does no harm. The encoding is JSON, because a
//! proxy and its agents may run different versions.

mod rds;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use cluster::command::{Kind, Member, MemberState};
use cluster::rds::Observers;
use cluster::report::{LeaderReport, Report, ServerReport, ServerState};
use cluster::standby_cluster::StandbyPhase;
use cluster::state::Phase;
use cluster::{ClusterState, Lsn, MemberId, NodeId, Term};
use serde::{Deserialize, Serialize};

/// The number of recent terms that are sent for resolving in-doubt commits.
pub const OPENINGS_MAX: usize = 16;
/// A member whose latest report is older than this counts as unreachable.
pub const REPORT_AGE_MS_MAX: u64 = 2_000;

/// One agent's snapshot of the cluster's topology.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    pub cluster: String,
    /// The agent that sent the snapshot.
    pub from: NodeId,
    /// The latest committed term that this agent knows.
    pub term: u64,
    pub phase: Phase,
    /// The start of the phase in Unix milliseconds, for display only.
    pub since_ms: u64,
    /// The primary, if the term is open and the primary has not resigned.
    pub leader: Option<NodeId>,
    /// The primary is about to shut down for a switchover. A proxy should hold new transactions, and send
    /// `DrainAck` once none is running.
    pub handing_over: bool,
    /// The details of the pending switchover. Only the primary's agent sends them, and only if sessions can
    /// be moved to the next primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// The cluster follows another, and will have no primary until an operator promotes it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_standby_cluster: bool,
    /// Automatic failover is off.
    pub paused: bool,
    /// Whether this agent would learn of an election: it reaches etcd, or a majority of the voting members.
    /// Agents before 0.2.0 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_quorum: Option<bool>,
    /// All registered members.
    pub members: Vec<RouteMember>,
    /// The recent terms, oldest first. Empty until the current term is open, because in-doubt commits cannot
    /// be resolved before then.
    pub openings: Vec<TermOpening>,
    /// The latest term that may have begun without some acknowledged commits. No session may continue into it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lossy_term: Option<u64>,
    /// The cluster's limit on the lag of a standby that serves reads, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms_max: Option<u64>,
}

/// What a proxy needs to move sessions to the next primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The `host:port` of the standby that will be promoted.
    pub target: String,
    /// The time that open transactions get to finish.
    pub grace_ms: u64,
    /// The target is the primary's own server, which is restarted for a major upgrade.
    #[serde(default)]
    pub restarts: bool,
    /// The primary has terminated the sessions that are not being moved.
    pub quiesced: bool,
}

/// A member's role for the purpose of routing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RouteRole {
    /// The primary elected in the current term, even if it does not accept writes at the moment.
    Leader,
    #[default]
    Standby,
    Witness,
    WalWitness,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteMember {
    pub name: NodeId,
    /// The `host:port` of PostgreSQL; empty for a witness.
    pub postgres: String,
    /// The address at which the agent listens for other agents and for proxies.
    pub agent: String,
    pub zone: String,
    pub role: RouteRole,
    /// The member streams WAL from the primary of the current term, or has replayed all WAL of a primary that is
    /// stopped for a major upgrade or a restore.
    pub streaming: bool,
    /// `None` if the lag is unknown.
    pub replay_lag_ms: Option<u64>,
    /// The amount of the primary's WAL that the member has not replayed; `None` if unknown.
    pub lag_bytes: Option<u64>,
    /// The member must not serve reads: it is joining, leaving, being re-cloned, quarantined or in
    /// maintenance, or it is a standby that cannot serve or sorts text differently from the primary.
    pub maintenance: bool,
    /// The sending agent has no recent report from the member.
    pub unreachable: bool,
    #[serde(default, skip_serializing_if = "ReadObstacles::is_empty")]
    pub obstacles: ReadObstacles,
}

/// Why readers should avoid a standby for a while.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadObstacles {
    /// Planned work waits for the running reads to end.
    pub is_draining: bool,
    /// A long query holds up replay.
    pub is_replay_blocked: bool,
    /// The backends that wait behind that query's lock.
    pub waiting: Vec<u32>,
}

impl ReadObstacles {
    fn of(server: &ServerReport) -> Self {
        let conflict = server.replay_conflict.as_deref().filter(|conflict| conflict.is_lasting);
        Self {
            is_draining: server.is_draining,
            is_replay_blocked: conflict.is_some(),
            waiting: conflict.map(|conflict| conflict.waiting.clone()).unwrap_or_default(),
        }
    }

    fn is_empty(&self) -> bool {
        !self.is_draining && !self.is_replay_blocked
    }
}

/// The facts about a leadership term that are needed to resolve an in-doubt commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermOpening {
    pub term: u64,
    /// The timeline of the term's primary. No two terms share a timeline.
    pub timeline: u32,
    /// The first transaction ID that the term could assign, if known.
    pub next_xid: Option<u64>,
    /// Whether this term's timeline is the current primary's timeline or one of its ancestors.
    pub survives: bool,
}

/// A proxy's response to `handing_over`: it has no more transactions running in this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainAck {
    pub term: u64,
}

/// What the history of terms shows about a COMMIT whose reply was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitResolution {
    NotCommitted,
    /// `pg_xact_status` on the current primary gives the outcome.
    AskXactStatus,
    Unknown,
}

/// Resolves transaction `xid`, which ran in term `ran_in`.
///
/// Suppose that n1 assigned ID 7 in term 5. If term 6 began at ID 7, the transaction was lost and the new
/// primary reuses its ID. If term 6 began at ID 8, the new primary has WAL of the transaction and knows its
/// outcome.
#[must_use]
pub fn commit_resolution(openings: &[TermOpening], ran_in: u64, xid: u64) -> CommitResolution {
    let Some(own) = openings.iter().find(|o| o.term == ran_in) else { return CommitResolution::Unknown };
    if !own.survives {
        return CommitResolution::NotCommitted;
    }
    let later = openings.iter().filter(|o| o.term > ran_in && o.survives);
    match later.min_by_key(|o| o.term).map(|next| next.next_xid) {
        None => CommitResolution::AskXactStatus,
        Some(None) => CommitResolution::Unknown,
        Some(Some(first)) if xid >= first => CommitResolution::NotCommitted,
        Some(Some(_)) => CommitResolution::AskXactStatus,
    }
}

/// Where a transaction ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionOrigin {
    /// The term that the proxy considered current when the transaction ran.
    pub term: u64,
    /// The timeline that the server reported; 0 if it was not queried.
    pub timeline: u32,
}

/// Like `commit_resolution`, but identifies the term by its timeline, because the proxy's term might have
/// been stale. `queried_timeline` is the timeline of the server that will be asked for the outcome. Returns
/// `None` until that is the current timeline.
///
/// Suppose that n1 is elected again for term 2, starting at transaction ID 7, and the proxy has not noticed.
/// The proxy attributes transaction 7 to term 1 and would report it as lost, although it committed in term 2.
#[must_use]
pub fn commit_resolution_of(
    openings: &[TermOpening],
    ran_in: TransactionOrigin,
    xid: u64,
    queried_timeline: u32,
) -> Option<CommitResolution> {
    let present = openings.last()?;
    if queried_timeline != 0 && queried_timeline != present.timeline {
        return None;
    }
    let own = openings.iter().find(|o| o.timeline == ran_in.timeline).map(|o| o.term);
    let term = if ran_in.timeline == 0 { Some(ran_in.term) } else { own };
    Some(term.map_or(CommitResolution::Unknown, |term| commit_resolution(openings, term, xid)))
}

/// Local facts that an agent knows before they appear in its own report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalStatus {
    /// The latest term in which the local server has stopped acknowledging commits.
    pub resigned: Term,
    /// The agent is waiting for proxies to drain, or has begun to shut its server down.
    pub handing_over: bool,
}

/// Builds the routes that agent `me` sends. Each report comes with its age in milliseconds.
#[must_use]
pub fn routes(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
    me: &NodeId,
    own: LocalStatus,
) -> Routes {
    let leadership = &state.leadership;
    let elected = leadership.leader.as_ref().filter(|_| leadership.phase != Phase::Revoking);
    let report_of = |id: &MemberId| reports.get(&id.node).map(|(r, _)| r).filter(|r| r.member == *id);
    let resigned = |id: &MemberId| {
        let own = if id.node == *me { own.resigned } else { Term(0) };
        report_of(id).map_or(own, |r| r.promises.resigned.max(own)) >= leadership.term
    };
    let leading =
        elected.and_then(report_of).and_then(|r| r.leading.as_ref()).filter(|l| l.term == leadership.term);
    let open = elected.filter(|l| leadership.phase == Phase::Open && !resigned(l));
    // A primary whose server has already stopped still counts as handing over.
    let leaving = |leader: &MemberId| match report_of(leader) {
        _ if leader.node == *me => own.handing_over,
        Some(_) => leading.is_none_or(|l| l.handing_over),
        None => false,
    };
    let registered = state.members.iter().filter(|(_, m)| m.has_membership());
    let voters = || state.members.iter().filter(|(_, m)| m.votes());
    let is_heard = |node: &NodeId| reports.get(node).is_some_and(|(_, age)| *age < REPORT_AGE_MS_MAX);
    // Only a recent report from the stopped primary shows that the next term has not begun.
    let stopped = elected.filter(|l| state.is_cutting_over() && is_heard(&l.node)).and_then(report_of);
    let stopped =
        stopped.filter(|r| r.term_seen == leadership.term && r.promises.resigned == leadership.term);
    let final_lsn = stopped.and_then(|r| r.promises.resigned_at).map(|end| end.lsn);
    let mut routes = Routes {
        cluster: state.cluster.clone(),
        from: me.clone(),
        term: leadership.term.0,
        phase: leadership.phase,
        since_ms: leadership.since_ms,
        leader: open.map(|l| l.node.clone()),
        handing_over: (leadership.target.is_some() || state.is_demoting() || state.is_cutting_over())
            && open.is_some_and(leaving),
        handover: None,
        is_standby_cluster: state.standby().is_some_and(|follows| follows.stage == StandbyPhase::Following),
        paused: leadership.paused,
        has_quorum: Some(voters().filter(|(node, _)| is_heard(node)).count() * 2 > voters().count()),
        members: registered.map(|(n, m)| member(state, n, m, reports.get(n), leading, final_lsn)).collect(),
        openings: if leadership.phase == Phase::Open { openings(state) } else { Vec::new() },
        lossy_term: state.last_lossy_term().map(|term| term.0),
        lag_ms_max: state.settings.lag_ms_max(),
    };
    if let Some(observers) = Observers::of(state, reports) {
        rds::complete(&mut routes, &observers);
    }
    routes
}

/// Whether `report` comes from a standby that has a collation version mismatch which the primary does not share.
#[must_use]
pub fn sorts_unlike_primary(report: &Report) -> bool {
    let Some(server) = &report.server else { return false };
    let is_shared = report.checkup.as_ref().is_some_and(|checkup| checkup.sorts_like_primary);
    server.state == ServerState::Standby && server.sorts_differently && !is_shared
}

/// Whether `report` comes from a standby that would refuse readers or give them wrong results.
#[must_use]
pub fn is_unfit_for_reads(report: &Report) -> bool {
    let refuses =
        |server: &ServerReport| server.state == ServerState::Standby && server.cannot_serve.is_some();
    report.server.as_ref().is_some_and(refuses) || sorts_unlike_primary(report)
}

fn member(
    state: &ClusterState,
    node: &NodeId,
    m: &Member,
    report: Option<&(Report, u64)>,
    leading: Option<&LeaderReport>,
    final_lsn: Option<Lsn>,
) -> RouteMember {
    let id = MemberId::new(node.clone(), m.incarnation);
    let leads = state.leadership.phase != Phase::Revoking && state.leadership.leader.as_ref() == Some(&id);
    let fresh = report.filter(|(r, age)| *age < REPORT_AGE_MS_MAX && r.member == id).map(|(r, _)| r);
    let server = fresh.and_then(|r| r.server.as_ref());
    let readable = server.filter(|s| s.state == ServerState::Standby && !leads);
    let behind = |end: Lsn| readable.map(|s| end.bytes_past(s.replay));
    let timeline = state.election().map(|election| election.tli);
    let has_everything = readable
        .zip(final_lsn)
        .is_some_and(|(s, end)| Some(s.lineage.timeline) == timeline && s.replay >= end);
    let will_stop =
        state.is_cutting_over() && state.cutover.as_ref().is_some_and(|cutover| cutover.plan.includes(&id));
    let is_outgoing = !leads && (will_stop || server.is_some_and(|s| state.is_superseded(s)));
    let is_unfit = !leads && fresh.is_some_and(is_unfit_for_reads);
    let is_excluded = m.state != MemberState::Voter || m.leaving || m.reinit || m.maintenance;
    RouteMember {
        name: node.clone(),
        postgres: m.addresses.postgres.clone(),
        agent: m.addresses.peers.clone(),
        zone: m.tags.zone.clone(),
        role: match m.kind {
            Kind::Data if leads => RouteRole::Leader,
            Kind::Data => RouteRole::Standby,
            Kind::Witness => RouteRole::Witness,
            Kind::WalWitness => RouteRole::WalWitness,
        },
        streaming: has_everything || readable.is_some_and(|s| s.streaming == Some(state.leadership.term)),
        replay_lag_ms: readable.map(|s| if has_everything { 0 } else { s.replay_lag_ms }),
        lag_bytes: leading.and_then(|l| behind(l.end)),
        maintenance: is_excluded || is_outgoing || is_unfit,
        unreachable: fresh.is_none(),
        obstacles: readable.map(ReadObstacles::of).unwrap_or_default(),
    }
}

/// The recent terms. Those before a restore are omitted, which makes the outcome of their commits unknown: a restore
/// discards commits and reuses their transaction IDs, and undoing it brings them back. A manual promotion reuses
/// transaction IDs too.
fn openings(state: &ClusterState) -> Vec<TermOpening> {
    let (elections, ancestor_terms) = (&state.elections, ancestor_terms(state));
    let restored = state
        .epochs
        .iter()
        .rfind(|epoch| !epoch.plan.purpose.is_upgrade())
        .map_or(Term(0), |epoch| epoch.term);
    let adopted = elections.iter().rfind(|e| e.adopts_parent).map_or(Term(0), |e| e.term);
    let newest = elections.iter().skip(elections.len().saturating_sub(OPENINGS_MAX));
    let told = newest.filter(|e| e.term >= restored.max(adopted)).map(|e| TermOpening {
        term: e.term.0,
        timeline: e.tli.0,
        next_xid: e.opened.map(|o| o.next_xid).filter(|xid| *xid != 0),
        survives: ancestor_terms.contains(&e.term),
    });
    told.collect()
}

/// The latest opened term and the recent terms whose timelines are its ancestors. An upgraded database starts on timeline 1
/// again, but continues the timeline on which the old version was shut down.
fn ancestor_terms(state: &ClusterState) -> BTreeSet<Term> {
    let mut elections = state.elections.iter().rev().take(OPENINGS_MAX);
    let mut ancestor_terms = BTreeSet::new();
    let mut next = elections.find(|e| e.opened.is_some());
    while let Some(e) = next {
        ancestor_terms.insert(e.term);
        let epoch = state.epochs.iter().rfind(|epoch| epoch.term <= e.term);
        let upgrade = epoch
            .filter(|epoch| epoch.plan.purpose.is_upgrade() && epoch.base.lineage.timeline == e.parent_tli);
        let parent = upgrade.map_or(e.parent_tli, |epoch| epoch.previous.lineage.timeline);
        next = elections.find(|p| p.tli == parent);
    }
    ancestor_terms
}

/// Gives messages between agents and proxies their JSON encoding.
macro_rules! json_message {
    ($($message:ident),+) => { $(
        impl $message {
            #[must_use]
            pub fn to_bytes(&self) -> alloc::vec::Vec<u8> {
                serde_json::to_vec(self).unwrap_or_default()
            }

            /// Returns `None` for a malformed message.
            #[must_use]
            pub fn from_bytes(bytes: &[u8]) -> Option<$message> {
                serde_json::from_slice(bytes).ok()
            }
        }
    )+ };
}
pub(crate) use json_message;

json_message!(Routes, DrainAck);

impl Routes {
    /// The primary elected in this term, even if the term is not open yet.
    #[must_use]
    pub fn elected(&self) -> Option<&NodeId> {
        self.members.iter().find(|m| m.role == RouteRole::Leader).map(|m| &m.name)
    }

    /// Whether `other` routes clients the same way. Lags change constantly and are ignored.
    #[must_use]
    pub fn has_same_routing(&self, other: &Self) -> bool {
        let Self {
            cluster,
            from,
            term,
            phase,
            since_ms,
            leader,
            handing_over,
            handover,
            is_standby_cluster,
            paused,
            has_quorum: _,
            members,
            openings,
            lossy_term,
            lag_ms_max: _,
        } = self;
        (cluster, from, leader, openings) == (&other.cluster, &other.from, &other.leader, &other.openings)
            && (*term, *phase, *since_ms) == (other.term, other.phase, other.since_ms)
            && *handover == other.handover
            && (*lossy_term, *is_standby_cluster) == (other.lossy_term, other.is_standby_cluster)
            && (*handing_over, *paused) == (other.handing_over, other.paused)
            && members
                .iter()
                .map(RouteMember::without_lags)
                .eq(other.members.iter().map(RouteMember::without_lags))
    }
}

impl RouteMember {
    /// Whether this is a standby that may serve reads, apart from its lag.
    #[must_use]
    pub fn is_serving_standby(&self) -> bool {
        self.role == RouteRole::Standby && !self.maintenance && !self.unreachable && self.obstacles.is_empty()
    }

    /// All fields except the lags.
    pub(crate) fn without_lags(&self) -> impl PartialEq {
        let Self {
            name,
            postgres,
            agent,
            zone,
            role,
            streaming,
            maintenance,
            unreachable,
            obstacles,
            replay_lag_ms: _,
            lag_bytes: _,
        } = self;
        (name, postgres, agent, zone, role, streaming, maintenance, unreachable, obstacles)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_in_maintenance_or_leaving_serves_no_reads() {
        let name = NodeId::new("n2").expect("it is a name");
        let told = |change: fn(&mut Member)| {
            let mut m = Member { raft_id: 2, state: MemberState::Voter, ..Member::default() };
            change(&mut m);
            let state = ClusterState { members: [(name.clone(), m)].into(), ..ClusterState::default() };
            routes(&state, &BTreeMap::new(), &name, LocalStatus::default()).members[0].maintenance
        };
        assert!(!told(|_| ()));
        assert!(told(|m| m.maintenance = true) && told(|m| m.leaving = true));
    }

    #[test]
    fn standby_serves_no_reads_if_it_cannot_serve_or_sorts_unlike_the_primary() {
        use cluster::report::{Checkup, ServerReport};
        let id = MemberId::new(NodeId::new("n2").expect("it is a name"), 0);
        let is_excluded = |server: &ServerReport, sorts_like_primary, leads: bool| {
            let m = Member { raft_id: 2, state: MemberState::Voter, ..Member::default() };
            let mut state =
                ClusterState { members: [(id.node.clone(), m)].into(), ..ClusterState::default() };
            state.leadership.phase = Phase::Elected;
            state.leadership.leader = leads.then(|| id.clone());
            let mut report = Report::first(id.clone());
            report.server = Some(server.clone());
            report.checkup = Some(Checkup { sorts_like_primary, ..Checkup::default() }.into());
            let reports = BTreeMap::from([(id.node.clone(), (report, 0))]);
            routes(&state, &reports, &id.node, LocalStatus::default()).members[0].maintenance
        };
        let fit = ServerReport { state: ServerState::Standby, ..ServerReport::default() };
        let refusing = ServerReport { cannot_serve: Some("logins fail".into()), ..fit.clone() };
        let sorting = ServerReport { sorts_differently: true, ..fit.clone() };
        assert!(is_excluded(&refusing, false, false) && is_excluded(&sorting, false, false));
        assert!(!is_excluded(&fit, false, false) && !is_excluded(&sorting, true, false));
        assert!(!is_excluded(&refusing, false, true) && !is_excluded(&sorting, false, true));
    }
}
