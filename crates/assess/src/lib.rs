//! Computes `/v1/status` from the cluster state and the members' reports. Every agent does so in the same way, from
//! what it knows.

#![forbid(unsafe_code)]

mod backups;
mod checks;
mod leftovers;
mod member_problems;
pub mod notable;
mod notes;
mod operations;
mod problems;
mod rds;
mod readiness;
mod standby;
mod unchecked_rewind;

use std::collections::BTreeMap;

use api::operations::planned;
use api::proxies::ProxyStatus;
use api::requests::Problem;
use api::routes::REPORT_AGE_MS_MAX;
use api::status::{ANY_STANDBY, EtcdStatus, MemberStatus, Status, SyncStatus, minority};
use cluster::command::{Kind, Member, MemberState, Trigger};
use cluster::health::{Stalls, missing_wal};
use cluster::raft_voters::voting_members;
use cluster::rds::Observers;
use cluster::rds::step::FleetChange;
use cluster::report::{Report, ServerReport, ServerState};
use cluster::state::{Phase, Switchover};
use cluster::{ClusterState, Durability, Lsn, MemberId, NodeId};
use itertools::Itertools;

use member_problems::{of_member, warnings};
use problems::{
    few_acks, is_one_zone, no_etcd, no_majority, old_store, one_zone, only_witness_acknowledges, problems,
    read_only, stall,
};
use readiness::outlook;

pub use backups::{add_backups, broken_chain, damage_advice};
pub use member_problems::{of_proxy as proxy_problem, proxy_warnings};
pub use operations::running_operations;
pub use unchecked_rewind::unchecked_rewind;

/// A standby's reported replay lag of 0 is trusted only if it is at most this far behind the primary.
const CURRENT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The status as one agent sees it. That agent's own report is among `reports`, with age 0.
#[must_use]
pub fn status(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
    waiting: Option<String>,
    etcd: Option<&EtcdStatus>,
) -> Status {
    status_with(state, reports, waiting, etcd, (&Stalls::default(), &[]), &[])
}

/// Like [`status`], but also reports stalled WAL positions and failing proxies, and counts the votes of
/// `raft_voters`, the IDs of Raft's voters.
#[must_use]
pub fn status_with(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
    waiting: Option<String>,
    etcd: Option<&EtcdStatus>,
    (stalls, proxies): (&Stalls, &[ProxyStatus]),
    raft_voters: &[u64],
) -> Status {
    let mut status = of_members(state, reports, waiting, etcd, stalls, raft_voters);
    if let Some(observers) = Observers::of(state, reports) {
        rds::complete(&mut status, &observers);
    }
    leftovers::add(&mut status, state, reports);
    let obstacles = failover::forecast::obstacles(failover::forecast::ClusterSnapshot { state, reports });
    let obstacles =
        obstacles.into_iter().map(|found| problems::problem(&found.code, found.what, &found.advice));
    // During an outage they are its cause, and the first problem is the one to act on.
    let at = if status.writable { status.problems.len() } else { 0 };
    status.problems.splice(at..at, obstacles);
    // Without a primary every proxy holds its clients, and the cause is listed already.
    if status.writable {
        status.problems.extend(proxies.iter().filter_map(proxy_problem));
    }
    status
}

fn of_members(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
    waiting: Option<String>,
    etcd: Option<&EtcdStatus>,
    stalls: &Stalls,
    raft_voters: &[u64],
) -> Status {
    let fresh = |n: &NodeId| reports.get(n).filter(|(_, age)| *age < REPORT_AGE_MS_MAX).map(|(r, _)| r);
    let leader = state.leadership.leader.as_ref().filter(|_| state.leadership.phase != Phase::Revoking);
    let leads = leader.and_then(|l| fresh(&l.node)).and_then(|r| r.leading.as_ref());
    let open = state.leadership.phase == Phase::Open && leads.is_some_and(|l| l.writable);
    let primary = leader.and_then(|l| fresh(&l.node));
    let refused = || primary.filter(|_| state.leadership.phase == Phase::Open).and_then(checks::of_writes);
    let stalled = leads.filter(|_| open).and_then(|l| stall(state, l, stalls)).or_else(refused);
    let writable = open && stalled.is_none();
    let rule = weakest_rule(state);
    let names = rule.iter().flat_map(|r| r.standbys()).map(|m| m.node.to_string()).collect();
    let acks = rule.as_ref().map_or(0, cluster::SyncRule::acks);
    let present = state.members.iter().filter(|(_, m)| m.state != MemberState::Removed);
    let members: Vec<MemberStatus> =
        present.map(|(n, m)| member(state, n, m, (fresh(n), primary), stalls, raft_voters)).collect();
    let (no_sync_standby, witness_only) = missing_copies(state, &members, rule.as_ref());
    let voters = voting_members(state, raft_voters);
    let agents = voters.iter().flatten().filter(|n| fresh(n).is_some()).count();
    let votes = (reachable_voters(state, agents, etcd), voters.len());
    let of_each = of_each_member(state, &members, reports.keys().filter_map(fresh), open.then_some(stalls));
    let mut problems =
        problems(state, (open || stalled.is_some(), primary.is_some()), no_sync_standby, &members, of_each);
    problems.extend(stalled);
    if let Some(cause) = old_store(state, reports.keys().filter_map(fresh)) {
        // Report only the root cause. The other problems would wrongly advise waiting or re-cloning.
        problems = vec![cause];
    }
    problems.extend(etcd.and_then(|e| e.trouble.as_deref()).map(no_etcd));
    let needs_votes = writable && etcd.is_none() && state.rds.is_none();
    problems.extend(minority(&members).filter(|_| needs_votes).map(no_majority));
    problems.extend(witness_only.then(only_witness_acknowledges));
    problems.extend(few_acks(state, acks).into_iter().chain(read_only(state)));
    let near = rule.as_ref().zip(leader).filter(|(r, l)| is_one_zone(state, r, l));
    problems.extend(near.map(|(_, l)| one_zone(state, l)));
    let troubled = members.iter().any(|m| m.role == "leader" && m.trouble.is_some());
    let foresee =
        |leads| if troubled { crate::readiness::unknown() } else { outlook(state, leads, votes, reports) };
    let status = Status {
        cluster: state.cluster.clone(),
        term: state.leadership.term.0,
        revision: state.revision,
        phase: state.leadership.phase.to_string(),
        leader: leader.map(|l| l.node.to_string()),
        since_ms: state.leadership.since_ms,
        why: why(state),
        writable,
        durability: state.settings.durability.to_string(),
        sync: SyncStatus { names, acks },
        degraded: no_sync_standby || witness_only || near.is_some(),
        paused: state.leadership.paused,
        switchover: state.leadership.target.as_ref().map(successor),
        waiting,
        members,
        problems,
        outlook: leads.filter(|_| writable).map(foresee).unwrap_or_default(),
        restarts: state.restarts().into_iter().map(ToString::to_string).collect(),
        operations: running_operations(state, reports),
        plans: planned(state),
        etcd: etcd.cloned(),
        ..Status::default()
    };
    standby::amend(status, state, reports)
}

/// Whether commits wait for no standby, and whether they wait only for WAL witnesses, although the cluster has
/// several data members.
fn missing_copies(
    state: &ClusterState,
    members: &[MemberStatus],
    rule: Option<&cluster::SyncRule>,
) -> (bool, bool) {
    let several = members.iter().filter(|m| !m.role.ends_with("witness")).count() > 1;
    let data = |m: &MemberId| state.member(m).is_some_and(|m| m.kind == Kind::Data);
    match rule.filter(|rule| rule.acks() > 0) {
        None => (several && state.settings.durability != Durability::Async, false),
        Some(rule) => (false, several && !rule.standbys().iter().any(data)),
    }
}

fn successor(switchover: &Switchover) -> String {
    switchover.to.as_ref().map_or(ANY_STANDBY.to_string(), ToString::to_string)
}

/// The problems and warnings of all members. `stalls` is given while there is a primary to stream from.
fn of_each_member<'a>(
    state: &ClusterState,
    members: &[MemberStatus],
    reports: impl Iterator<Item = &'a Report>,
    stalls: Option<&Stalls>,
) -> Vec<Problem> {
    let reports: BTreeMap<&str, &Report> = reports.map(|r| (r.member.node.as_str(), r)).collect();
    let mut all = Vec::new();
    for m in members {
        let report = reports.get(m.name.as_str()).copied();
        let follower =
            report.filter(|r| (m.role == "standby" || m.role == "wal-witness") && !awaits_delay(m, r));
        let no_wal = follower.zip(stalls).and_then(|(report, stalls)| missing_wal(state, report, stalls));
        // The cluster-wide problem explains why these servers are stopped.
        let is_frozen = report.and_then(|r| r.server.as_ref()).is_some_and(|server| server.frozen.is_some());
        all.extend(of_member(state, m, no_wal).filter(|_| !(is_frozen && state.is_cutting_over())));
        all.extend(report.into_iter().flat_map(|r| warnings(r).chain(checks::of_host(r))));
    }
    all
}

/// Whether a delayed standby has yet to replay its own WAL. After a restart or a change of primary, PostgreSQL streams
/// only when it has.
fn awaits_delay(member: &MemberStatus, report: &Report) -> bool {
    let replays =
        |s: &ServerReport| s.state == ServerState::Standby && s.streaming.is_none() && s.replay < s.end;
    member.is_delayed() && report.server.as_ref().is_some_and(replays)
}

/// The synchronous replication rule that requires the fewest acknowledgments. While the synchronous standbys
/// are changing, a commit may satisfy either rule, so only the weaker is guaranteed. During an election, the
/// previous term's rules apply.
fn weakest_rule(state: &ClusterState) -> Option<cluster::SyncRule> {
    let own = state.current_term_rules().map(|r| &r.rule).min_by_key(|r| r.acks());
    own.or_else(|| state.rules.iter().map(|r| &r.rule).min_by_key(|r| r.acks())).cloned()
}

/// The number of voters that count as reachable for the store's quorum. A healthy etcd provides a quorum
/// however many members are lost, and an unhealthy one provides none. With asynchronous replication, the wait
/// for the old primary's lease still depends on the members.
fn reachable_voters(state: &ClusterState, agents: usize, etcd: Option<&EtcdStatus>) -> usize {
    match etcd {
        Some(EtcdStatus { trouble: Some(_), .. }) => 0,
        Some(_) if state.settings.durability != Durability::Async => 2 * state.members.len(),
        Some(_) | None => agents,
    }
}

/// Describes why the current term began, and any data loss. The wording suits both an ongoing and a completed
/// change of primary.
#[must_use]
pub fn why(state: &ClusterState) -> String {
    use cluster::Reason as R;
    if let Some(epoch) = state.epoch().filter(|epoch| epoch.term == state.leadership.term) {
        return epoch.plan.purpose.to_string();
    }
    let over_rds = |step: &FleetChange| {
        matches!(
            step,
            FleetChange::Revoke { .. }
                | FleetChange::Ask { .. }
                | FleetChange::Abandon(_)
                | FleetChange::Elect { .. }
        )
    };
    let cluster::state::Leadership { leader, phase, .. } = &state.leadership;
    let elected = leader.as_ref().filter(|_| *phase != Phase::Revoking).map(|m| &m.node);
    let describe = |reason: &R| match reason {
        R::TermBegan { trigger, old_leader: Some(old) } => {
            Some(match (matches!(trigger, Trigger::HandedOver { .. }), elected == Some(old)) {
                (true, false) => format!("switchover from {old}"),
                (true, true) => format!("restart of {old} in place"),
                (false, false) => format!("failover from {old}: {trigger}"),
                (false, true) => format!("{old} re-elected: {trigger}"),
            })
        }
        R::TermBegan { trigger, old_leader: None } => Some(format!("election: {trigger}")),
        R::MayBeLost { leader, beyond, .. } => {
            Some(format!("commits on {leader} after {beyond} may be lost"))
        }
        R::Claimed { leader, .. } => Some(format!("cluster created on {leader}")),
        R::NewStoreForced { .. } | R::Standby(_) => Some(reason.to_string()),
        R::Rds(step) => over_rds(step).then(|| reason.to_string()),
        R::Elected { .. }
        | R::Opened { .. }
        | R::RuleBegan { .. }
        | R::RuleInForce { .. }
        | R::MemberAdded(_)
        | R::MemberLeaving(_)
        | R::MemberRemoved(_)
        | R::MemberJoined(_)
        | R::MemberStateChanged { .. }
        | R::ReinitAsked(_)
        | R::SwitchoverAsked { .. }
        | R::SwitchoverCancelled(_)
        | R::Paused
        | R::Resumed
        | R::SettingsChanged { .. }
        | R::TagsChanged { .. }
        | R::Maintenance { .. }
        | R::RestartAsked { .. }
        | R::Restarted(_)
        | R::RestartCancelled { .. }
        | R::ReloadAsked
        | R::Planned(_)
        | R::Unplanned { .. }
        | R::TokenCreated { .. }
        | R::TokenRevoked(_)
        | R::ClientsDisconnected { .. }
        | R::Invited(_)
        | R::Redeemed(_)
        | R::Operation(..)
        | R::EpochBegan(_)
        | R::Raised { .. }
        | R::Contested { .. }
        | R::Incident(_)
        | R::Backup(_) => None,
    };
    let events = state.history.iter().filter(|e| e.term == state.leadership.term);
    events.filter_map(|e| describe(&e.reason)).join("; ")
}

fn member(
    state: &ClusterState,
    node: &NodeId,
    m: &Member,
    (report, primary): (Option<&Report>, Option<&Report>),
    stalls: &Stalls,
    raft_voters: &[u64],
) -> MemberStatus {
    let id = MemberId::new(node.clone(), m.incarnation);
    let leads = state.leadership.leader.as_ref() == Some(&id) && state.leadership.phase != Phase::Revoking;
    let server = report.and_then(|r| r.server.as_ref());
    let role = match m.kind {
        Kind::Witness => "witness",
        Kind::WalWitness => "wal-witness",
        Kind::Data if leads => "leader",
        Kind::Data => "standby",
    };
    let progress = report.and_then(|r| r.progress.as_ref());
    let description = progress.map(|p| match p.percent {
        Some(percent) => format!("{} {percent} %: {}", p.what, p.detail),
        None => format!("{}: {}", p.what, p.detail),
    });
    let lag_bytes = server.zip(primary).and_then(|(server, primary)| lag_bytes(server, primary));
    let receiving = report.is_some_and(|r| missing_wal(state, r, stalls).is_none());
    let replay_lag_ms = server.zip(lag_bytes).and_then(|(s, lag)| replay_lag_ms(s, lag, receiving));
    let upstream = server.and_then(|s| s.upstream.as_ref()).filter(|up| !state.is_led_by(up));
    let tags = m.tags.named().into_iter().map(|(name, value)| (name.to_string(), value)).collect();
    MemberStatus {
        name: node.to_string(),
        role: role.to_string(),
        state: activity(m, report, leads).to_string(),
        timeline: server.map_or(0, |s| s.lineage.timeline.0),
        lsn: server.map_or(Lsn::ZERO, |s| s.end).to_string(),
        lag_bytes: if leads { Some(0) } else { lag_bytes },
        replay_lag_ms: if leads { Some(0) } else { replay_lag_ms },
        sync: state.current_term_rules().all(|r| r.rule.names(&id))
            && state.current_term_rules().next().is_some(),
        api: m.addresses.api.clone(),
        postgres: m.addresses.postgres.clone(),
        progress: description,
        standing: membership_state(&m.state).to_string(),
        trouble: server.and_then(|s| s.trouble.clone()).or_else(|| match &m.state {
            MemberState::Quarantined { why } => Some(why.clone()),
            MemberState::Registered
            | MemberState::Clone
            | MemberState::Catchup
            | MemberState::Voter
            | MemberState::Removed
            | MemberState::WrittenOff => None,
        }),
        tags,
        build: report.map(|r| r.build.clone()).unwrap_or_default(),
        maintenance: m.maintenance,
        store_voter: (!raft_voters.is_empty()).then(|| raft_voters.contains(&m.raft_id)),
        note: notes::description(m, server, upstream),
    }
}

/// Bytes of the primary's WAL that the standby has not received. `None` if either position is unknown, or if
/// the standby's WAL has diverged.
fn lag_bytes(standby: &ServerReport, primary: &Report) -> Option<u64> {
    let end = primary.leading.as_ref()?.end;
    let follows = standby.streaming.is_some()
        || primary.server.as_ref().is_some_and(|p| standby.lineage.can_follow(standby.end, &p.lineage));
    (follows && end > Lsn::ZERO && standby.end > Lsn::ZERO).then(|| end.bytes_past(standby.end))
}

/// The standby's replay lag, if known. A standby reports 0 when it has replayed all it received, or no commit
/// yet, so 0 is trusted only while it keeps up with the primary.
fn replay_lag_ms(standby: &ServerReport, lag_bytes: u64, receiving: bool) -> Option<u64> {
    let lacks = lag_bytes.saturating_add(standby.end.bytes_past(standby.replay));
    let current = receiving && lacks <= CURRENT_BYTES_MAX;
    (standby.replay_lag_ms > 0 || current).then_some(standby.replay_lag_ms)
}

fn membership_state(state: &MemberState) -> &'static str {
    match state {
        MemberState::Registered => "registered",
        MemberState::Clone => "rebuild",
        MemberState::Catchup => "catch-up",
        MemberState::Voter => "voter",
        MemberState::Removed => "removed",
        MemberState::Quarantined { .. } => "quarantined",
        MemberState::WrittenOff => "written-off",
    }
}

fn activity(m: &Member, report: Option<&Report>, leads: bool) -> &'static str {
    if matches!(m.state, MemberState::Quarantined { .. } | MemberState::WrittenOff) {
        return "quarantined";
    }
    let Some(report) = report else { return "unreachable" };
    match report.progress.as_ref().map(|p| p.what.as_str()) {
        Some("clone") => return "cloning",
        Some("rewind") => return "rewinding",
        Some(_) | None => {}
    }
    let Some(server) = &report.server else { return "running" };
    match server.state {
        ServerState::Empty if m.state == MemberState::Clone && server.trouble.is_none() => "cloning",
        ServerState::Empty | ServerState::Down => "stopped",
        ServerState::Primary if leads => "running",
        ServerState::Starting => "starting",
        ServerState::Primary | ServerState::Promoting => "catching-up",
        ServerState::Standby if server.streaming.is_some() && m.state == MemberState::Voter => "streaming",
        ServerState::Standby => "catching-up",
    }
}

#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod tests;
