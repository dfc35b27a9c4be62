//! `/v1/status`: who leads, since when and why, what is wrong and what to do.
//!
//! A pure picture of what is agreed and reported; made the same way on every
//! agent, from that agent's knowledge.

use std::collections::BTreeMap;

use cluster::command::{Kind, Member, MemberState};
use cluster::rds::Policy;
use cluster::rds::seen::Panel;
use cluster::rds::step::Step;
use cluster::report::{Report, ServerState};
use cluster::state::Phase;
use cluster::{ClusterState, Durability, Lsn, MemberId, NodeId};
use serde::{Deserialize, Serialize};

use crate::notes;
use crate::outlook::{Outlook, outlook};
use crate::problems::{
    few_acks, is_one_zone, no_etcd, no_majority, old_store, one_copy, one_zone, problems, read_only, stall,
};
use crate::proxies::ProxyStatus;
use crate::standby::{self, SourceStatus};
use crate::upkeep::{PlanStatus, planned};
use crate::verbs::Problem;

pub use crate::routes::REPORT_AGE_MS_MAX;

/// The document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Name of the cluster.
    pub cluster: String,
    /// The current term.
    pub term: u64,
    /// Counts the changes of what is agreed: of two documents the higher is newer.
    pub revision: u64,
    /// `open`, `elected` or `revoking`; in a standby cluster `following`.
    pub phase: String,
    /// Who leads (while revoking: nobody).
    pub leader: Option<String>,
    /// Since when the phase lasts, Unix milliseconds.
    pub since_ms: u64,
    /// Why the current term began, in one sentence.
    pub why: String,
    /// Whether the leader takes writes, and standbys enough reply that commits are
    /// acknowledged.
    pub writable: bool,
    /// What an acknowledgement promises.
    pub durability: String,
    /// The commit rule in force; while it changes, the weaker of the two.
    pub sync: Sync,
    /// Commits wait for nobody although the mode says otherwise when it can.
    pub degraded: bool,
    /// Automatic failover is off.
    pub paused: bool,
    /// A planned switchover: to whom, if named.
    pub switchover: Option<String>,
    /// The cluster that this one follows, if it is a standby cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceStatus>,
    /// What was lost when it last ceased to be one, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted: Option<String>,
    /// What the answering agent waits for, in words.
    pub waiting: Option<String>,
    /// Everybody.
    pub members: Vec<MemberStatus>,
    /// What is wrong now, and what to do.
    pub problems: Vec<Problem>,
    /// What the next failure would cost; empty while no writes are taken.
    #[serde(default)]
    pub outlook: Outlook,
    /// Proxies that follow the answering agent, as they last told.
    #[serde(default)]
    pub proxies: Vec<ProxyStatus>,
    /// Whose servers are still to be restarted, in this order.
    #[serde(default)]
    pub restarts: Vec<String>,
    /// What is to be done later, the next first.
    #[serde(default)]
    pub plans: Vec<PlanStatus>,
    /// The etcd that keeps what is agreed; none where the members do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdStatus>,
    /// The policy of a cluster over RDS, whose members without `api` are its instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rds: Option<Policy>,
}

/// How the answering agent fares with the cluster's etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdStatus {
    /// Why nothing can be agreed now, if so: a code, and what it means.
    pub trouble: Option<String>,
}

/// A commit rule, as people say it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sync {
    /// Who may acknowledge.
    pub names: Vec<String>,
    /// How many must.
    pub acks: u32,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// `leader`, `standby`, `witness`, or `wal-witness` for one that keeps WAL.
    pub role: String,
    /// What it is doing.
    pub state: String,
    /// The timeline its server is on.
    pub timeline: u32,
    /// End of its WAL.
    pub lsn: String,
    /// How much of the leader's WAL it lacks; `None` while that can't be told.
    pub lag_bytes: Option<u64>,
    /// How old what it shows is; `None` while that can't be told.
    pub replay_lag_ms: Option<u64>,
    /// Whether it may acknowledge commits.
    pub sync: bool,
    /// Where it is.
    pub api: String,
    /// Where its PostgreSQL is.
    pub postgres: String,
    /// Long work, in words.
    pub progress: Option<String>,
    /// Its standing, as agreed; `rebuild` while it is rewound or cloned, which `state` tells apart.
    pub standing: String,
    /// What is wrong with its server, in words.
    pub trouble: Option<String>,
    /// What it may do.
    pub tags: BTreeMap<String, String>,
    /// The version of Tanist that it runs; empty while that can't be told.
    #[serde(default)]
    pub build: String,
    /// An operator works on it: nobody is alarmed by its absence.
    #[serde(default)]
    pub maintenance: bool,
    /// What else is worth knowing, in words: maintenance, what sort of replica it is, what waits
    /// for a restart. Empty for a member like any other.
    #[serde(default)]
    pub note: String,
}

impl MemberStatus {
    /// Whether it counts towards a majority: it has joined, and is not of a second site.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.standing != "registered" && !self.tags.contains_key("no_vote")
    }
}

/// How many of those who vote are heard, and how many they are, if that is no majority.
#[must_use]
pub fn minority(members: &[MemberStatus]) -> Option<(usize, usize)> {
    let voters = || members.iter().filter(|m| m.votes());
    let (heard, all) = (voters().filter(|m| m.state != "unreachable").count(), voters().count());
    (all > 0 && heard <= all / 2).then_some((heard, all))
}

/// The picture of one agent, whose own report is among `reports` with age 0.
#[must_use]
pub fn status(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
    waiting: Option<String>,
    etcd: Option<&EtcdStatus>,
) -> Status {
    let mut status = of_members(state, reports, waiting, etcd);
    if let Some(panel) = Panel::of(state, reports) {
        crate::status_over_rds::complete(&mut status, &panel);
    }
    status
}

fn of_members(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
    waiting: Option<String>,
    etcd: Option<&EtcdStatus>,
) -> Status {
    let fresh = |n: &NodeId| reports.get(n).filter(|(_, age)| *age < REPORT_AGE_MS_MAX).map(|(r, _)| r);
    let leader = state.ctl.leader.as_ref().filter(|_| state.ctl.phase != Phase::Revoking);
    let leads = leader.and_then(|l| fresh(&l.node)).and_then(|r| r.leading.as_ref());
    let open = state.ctl.phase == Phase::Open && leads.is_some_and(|l| l.writable);
    let stalled = leads.filter(|_| open).and_then(|l| stall(state, l));
    let writable = open && stalled.is_none();
    let end = leads.map(|l| l.end);
    let rule = weakest_rule(state);
    let names = rule.iter().flat_map(|r| r.standbys()).map(|m| m.node.to_string()).collect();
    let acks = rule.as_ref().map_or(0, cluster::Rule::acks);
    let present = state.members.iter().filter(|(_, m)| m.state != MemberState::Removed);
    let members: Vec<MemberStatus> = present.map(|(n, m)| member(state, n, m, fresh(n), end)).collect();
    let several = members.iter().filter(|m| !m.role.ends_with("witness")).count() > 1;
    let lonely = acks == 0 && state.settings.durability != Durability::Async && several;
    // WAL without a base is no second copy ((g), C-15).
    let data = |m: &MemberId| state.member(m).is_some_and(|m| m.kind == Kind::Data);
    let baseless = acks > 0 && several && !rule.iter().flat_map(|r| r.standbys()).any(data);
    let agents = state.members.iter().filter(|(n, m)| m.votes() && fresh(n).is_some()).count();
    let heard = who_agrees(state, agents, etcd);
    let leader_heard = leader.is_some_and(|l| fresh(&l.node).is_some());
    let mut problems = problems(state, (open, leader_heard), lonely, &members);
    problems.extend(stalled);
    if let Some(cause) = old_store(state, reports.keys().filter_map(fresh)) {
        // All else follows from it, and to wait or to copy a member anew would be bad advice.
        problems = vec![cause];
    }
    problems.extend(etcd.and_then(|e| e.trouble.as_deref()).map(no_etcd));
    let needs_votes = writable && etcd.is_none() && state.rds.is_none();
    problems.extend(minority(&members).filter(|_| needs_votes).map(no_majority));
    problems.extend(baseless.then(one_copy));
    problems.extend(few_acks(state, acks).into_iter().chain(read_only(state)));
    let near = rule.as_ref().zip(leader).filter(|(r, l)| is_one_zone(state, r, l));
    problems.extend(near.map(|(_, l)| one_zone(state, l)));
    let troubled = members.iter().any(|m| m.role == "leader" && m.trouble.is_some());
    let foresee = |leads| if troubled { Outlook::unknown() } else { outlook(state, leads, heard) };
    let status = Status {
        cluster: state.cluster.clone(),
        term: state.ctl.term.0,
        revision: state.revision,
        phase: phase(state.ctl.phase).to_string(),
        leader: leader.map(|l| l.node.to_string()),
        since_ms: state.ctl.since_ms,
        why: why(state),
        writable,
        durability: state.settings.durability.to_string(),
        sync: Sync { names, acks },
        degraded: lonely || baseless || near.is_some(),
        paused: state.ctl.paused,
        switchover: state
            .ctl
            .target
            .as_ref()
            .map(|t| t.to.as_ref().map_or("anybody".to_string(), ToString::to_string)),
        waiting,
        members,
        problems,
        outlook: leads.filter(|_| writable).map(foresee).unwrap_or_default(),
        restarts: state.restarts().into_iter().map(ToString::to_string).collect(),
        plans: planned(state),
        etcd: etcd.cloned(),
        ..Status::default()
    };
    standby::amend(status, state, reports)
}

/// While one rule replaces another a commit may have obeyed either: what holds is the weaker one.
/// Until somebody is elected, those of the term before bind.
fn weakest_rule(state: &ClusterState) -> Option<cluster::Rule> {
    let own = state.own_rules().map(|r| &r.rule).min_by_key(|r| r.acks());
    own.or_else(|| state.rules.iter().map(|r| &r.rule).min_by_key(|r| r.acks())).cloned()
}

/// How many members count as heard where a majority of them has to agree. An etcd that answers stands for all
/// of them, however many are lost; without it nobody can be elected. In async the time that an election waits
/// rests on the members themselves.
fn who_agrees(state: &ClusterState, agents: usize, etcd: Option<&EtcdStatus>) -> usize {
    match etcd {
        Some(EtcdStatus { trouble: Some(_) }) => 0,
        Some(_) if state.settings.durability != Durability::Async => 2 * state.members.len(),
        Some(_) | None => agents,
    }
}

fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Open => "open",
        Phase::Elected => "elected",
        Phase::Revoking => "revoking",
    }
}

/// Why the current term is led as it is: its newest telling event.
#[must_use]
pub fn why(state: &ClusterState) -> String {
    use cluster::Reason as R;
    let over_rds = |step: &Step| {
        matches!(step, Step::Revoke { .. } | Step::Ask { .. } | Step::Abandon(_) | Step::Elect { .. })
    };
    let telling = |r: &R| {
        matches!(r, R::Claimed { .. } | R::TermBegan { .. } | R::Elected { .. } | R::Standby(_))
            || matches!(r, R::Rds(step) if over_rds(step))
    };
    let mine = state.history.iter().filter(|e| e.term == state.ctl.term && telling(&e.reason));
    let all: Vec<String> = mine.map(|e| e.reason.to_string()).collect();
    all.join("; ")
}

fn member(
    state: &ClusterState,
    node: &NodeId,
    m: &Member,
    report: Option<&Report>,
    end: Option<Lsn>,
) -> MemberStatus {
    let id = MemberId::new(node.clone(), m.incarnation);
    let leads = state.ctl.leader.as_ref() == Some(&id) && state.ctl.phase != Phase::Revoking;
    let server = report.and_then(|r| r.server.as_ref());
    let role = match m.kind {
        Kind::Witness => "witness",
        Kind::WalWitness => "wal-witness",
        Kind::Data if leads => "leader",
        Kind::Data => "standby",
    };
    let progress = report.and_then(|r| r.progress.as_ref());
    let in_words = progress.map(|p| match p.percent {
        Some(percent) => format!("{} {percent} %: {}", p.what, p.detail),
        None => format!("{}: {}", p.what, p.detail),
    });
    let tags = m.tags.named().into_iter().map(|(name, value)| (name.to_string(), value)).collect();
    MemberStatus {
        name: node.to_string(),
        role: role.to_string(),
        state: doing(m, report, leads).to_string(),
        timeline: server.map_or(0, |s| s.lineage.timeline.0),
        lsn: server.map_or(Lsn::ZERO, |s| s.end).to_string(),
        lag_bytes: if leads { Some(0) } else { end.zip(server).map(|(end, s)| end.bytes_past(s.end)) },
        replay_lag_ms: if leads { Some(0) } else { end.and(server).map(|s| s.replay_lag_ms) },
        sync: state.own_rules().all(|r| r.rule.names(&id)) && state.own_rules().next().is_some(),
        api: m.addresses.api.clone(),
        postgres: m.addresses.postgres.clone(),
        progress: in_words,
        standing: standing(&m.state).to_string(),
        trouble: server.and_then(|s| s.trouble.clone()).or_else(|| match &m.state {
            MemberState::Quarantined { why } => Some(why.clone()),
            _ => None,
        }),
        tags,
        build: report.map(|r| r.build.clone()).unwrap_or_default(),
        maintenance: m.maintenance,
        note: notes::in_words(
            m,
            server,
            server.and_then(|s| s.upstream.as_ref()).filter(|up| !state.is_led_by(up)),
        ),
    }
}

fn standing(state: &MemberState) -> &'static str {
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

fn doing(m: &Member, report: Option<&Report>, leads: bool) -> &'static str {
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
        ServerState::Empty if m.state == MemberState::Clone => "cloning",
        ServerState::Empty | ServerState::Down => "stopped",
        ServerState::Primary if leads => "running",
        ServerState::Starting => "starting",
        ServerState::Primary | ServerState::Promoting => "catching-up",
        ServerState::Standby if server.streaming.is_some() && m.state == MemberState::Voter => "streaming",
        ServerState::Standby => "catching-up",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::report::{Leading, ServerReport, StandbyProgress};
    use cluster::{ActiveRule, Rule, Term};
    use std::collections::BTreeSet;

    fn id(name: &str) -> MemberId {
        MemberId::new(NodeId::new(name).unwrap(), 1)
    }

    /// What status says where n1 leads, commits wait for one of n2 and n3, and these replied
    /// so many milliseconds ago.
    fn said(replies: &[(&str, u64)]) -> Status {
        said_with(replies, None)
    }

    fn said_with(replies: &[(&str, u64)], etcd: Option<&EtcdStatus>) -> Status {
        let (state, reports) = led(replies);
        status(&state, &reports, None, etcd)
    }

    fn led(replies: &[(&str, u64)]) -> (ClusterState, BTreeMap<NodeId, (Report, u64)>) {
        let rule = Rule::new(BTreeSet::from([id("n2"), id("n3")]), 1).unwrap();
        let mut state = ClusterState::default();
        (state.ctl.term, state.ctl.phase, state.ctl.leader) = (Term(1), Phase::Open, Some(id("n1")));
        let mode = state.settings.durability;
        state.rules.push(ActiveRule { term: Term(1), leader: id("n1"), sub: 1, rule, mode });
        let row = |(name, reply_age_ms): &(&str, u64)| StandbyProgress {
            member: id(name),
            streaming: true,
            sent: Lsn::ZERO,
            write: Lsn::ZERO,
            flush: Lsn::ZERO,
            replay: Lsn::ZERO,
            reply_age_ms: *reply_age_ms,
            replay_lag_ms: 0,
        };
        let standbys = replies.iter().map(row).collect();
        let leading = Leading { writable: true, standbys, ..Leading::default() };
        let report = Report { leading: Some(leading), ..Report::first(id("n1")) };
        (state, BTreeMap::from([(id("n1").node, (report, 0))]))
    }

    #[test]
    fn where_an_etcd_agrees_no_majority_of_members_is_needed() {
        let replies = [("n2", 10), ("n3", 10)];
        let etcd = EtcdStatus { trouble: None };
        assert_eq!(said_with(&replies, Some(&etcd)).problems, []);
        let lost = EtcdStatus { trouble: Some("TAN0217: no endpoint answers".into()) };
        let said = said_with(&replies, Some(&lost));
        assert_eq!((said.writable, said.outlook.may_fail), (true, 0), "the leader goes on");
        assert_eq!(said.problems[0].code, "TAN0217");
        assert!(said.problems[0].what.ends_with("no endpoint answers"), "{said:?}");
    }

    #[test]
    fn a_leader_that_writes_without_a_majority_is_told_of_and_a_second_site_makes_none() {
        let (mut state, mut reports) = led(&[("n2", 10), ("n3", 10)]);
        for (raft_id, name) in (1..).zip(["n1", "n2", "n3", "n4", "n5"]) {
            let mut member =
                Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
            member.tags.no_vote = raft_id > 3;
            state.members.insert(id(name).node, member);
        }
        let mut told_with = |name: &str, etcd| {
            reports.insert(id(name).node, (Report::first(id(name)), 0));
            let said = status(&state, &reports, None, etcd);
            assert!(said.writable);
            said.problems.into_iter().find(|p| p.code == "TAN0649").map(|p| p.what)
        };
        let etcd = EtcdStatus::default();
        assert_eq!(told_with("n4", Some(&etcd)), None);
        assert!(told_with("n5", None).unwrap().contains("1 of 3"));
        assert_eq!(told_with("n2", None), None);
    }

    #[test]
    fn while_a_leader_is_chosen_the_rule_is_that_of_the_term_before() {
        let rule = Rule::new(BTreeSet::from([id("n2"), id("n3")]), 1).unwrap();
        let mut state = ClusterState::default();
        (state.ctl.term, state.ctl.phase) = (Term(2), Phase::Revoking);
        let mode = state.settings.durability;
        state.rules.push(ActiveRule { term: Term(1), leader: id("n1"), sub: 1, rule, mode });
        let said = status(&state, &BTreeMap::new(), None, None);
        assert_eq!((said.sync.acks, said.degraded), (1, false));
    }

    #[test]
    fn a_leader_without_a_server_is_heard_all_the_same() {
        let mut state = ClusterState::default();
        (state.ctl.term, state.ctl.phase, state.ctl.leader) = (Term(1), Phase::Open, Some(id("n1")));
        let first = |reports| status(&state, &reports, None, None).problems[0].what.clone();
        let heard = first(BTreeMap::from([(id("n1").node, (Report::first(id("n1")), 0))]));
        assert!(heard.starts_with("no writes are taken: n1 leads"), "{heard}");
        let silent = first(BTreeMap::new());
        assert!(silent.starts_with("whether writes are taken is not known"), "{silent}");
    }

    #[test]
    fn nothing_is_promised_of_a_leader_that_runs_by_another_rule() {
        let (mut state, mut reports) = led(&[("n2", 10), ("n3", 10)]);
        let leader = Member { incarnation: 1, state: MemberState::Voter, ..Member::default() };
        state.members.insert(id("n1").node, leader);
        assert_ne!(status(&state, &reports, None, None).outlook, Outlook::unknown());
        let server = ServerReport { trouble: Some("TAN0420: …".into()), ..ServerReport::default() };
        reports.values_mut().for_each(|(report, _)| report.server = Some(server.clone()));
        let said = status(&state, &reports, None, None);
        assert!(said.problems[0].what.contains("TAN0420") && said.outlook == Outlook::unknown(), "{said:?}");
    }

    #[test]
    fn a_leader_whose_commits_nobody_acknowledges_is_not_writable() {
        let code = |s: &Status| s.problems.first().map(|p| p.code.clone());
        let well = said(&[("n2", 900), ("n3", 9_000)]);
        assert!(well.writable && code(&well).is_none(), "{well:?}");
        for stalled in [said(&[]), said(&[("n2", 9_000)])] {
            assert!(!stalled.writable, "{stalled:?}");
            assert_eq!(code(&stalled).as_deref(), Some("TAN0626"));
            assert!(stalled.problems[0].what.contains("1 more of n2, n3"), "{:?}", stalled.problems);
        }
    }
}
