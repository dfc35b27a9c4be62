//! Tests the member states, problems and advice in `status`.

use std::collections::BTreeMap;
use std::time::Duration;

use assess::{Observed, status};
use cluster::backup::{Failure, JobState, Run, Success};
use cluster::command::{Kind, Member, MemberState};
use cluster::health::Stalls;
use cluster::report::{
    ArchiveReport, LeaderReport, Progress, Report, ServerReport, ServerState, StandbyProgress,
};
use cluster::state::{Leadership, Phase};
use cluster::{ClusterState, Lsn, MemberId, NodeId, Term, Time};
use documents::Status;
use documents::proxies::ProxyStatus;

fn node(name: &str) -> NodeId {
    NodeId::new(name).expect("a good name")
}

fn member(state: MemberState) -> Member {
    Member {
        incarnation: 1,
        raft_id: 2,
        nonce: 1,
        kind: Kind::Data,
        addresses: Default::default(),
        tags: Default::default(),
        state,
        ..Member::default()
    }
}

fn rebuilt_by(what: &str) -> (String, String) {
    let node = node("n2");
    let mut state = ClusterState::default();
    state.members.insert(node.clone(), member(MemberState::Clone));
    let server = ServerReport { state: ServerState::Down, ..ServerReport::default() };
    let progress = Progress { what: what.to_string(), percent: None, detail: "it runs".to_string() };
    let report = Report {
        server: Some(server),
        progress: Some(progress),
        ..Report::first(MemberId::new(node.clone(), 1))
    };
    let said = status(&Observed::of(&state, &BTreeMap::from([(node, (report, 0))]), &Stalls::default()));
    (said.members[0].state.to_string(), said.members[0].standing.to_string())
}

#[test]
fn status_distinguishes_a_rewinding_member_from_a_cloning_one() {
    assert_eq!(rebuilt_by("rewind"), ("rewinding".to_string(), "rebuild".to_string()));
    assert_eq!(rebuilt_by("clone"), ("cloning".to_string(), "rebuild".to_string()));
}

/// The write availability problem and its advice, for primary n1 in term 3, when only the members in `heard`
/// have reported.
fn write_availability_problem(phase: Phase, paused: bool, heard: &[&str]) -> String {
    let leader = Some(MemberId::new(node("n1"), 1));
    let state = ClusterState {
        members: ["n1", "n2", "n3"].map(|n| (node(n), member(MemberState::Voter))).into(),
        leadership: Leadership { term: Term(3), phase, leader, paused, ..Leadership::default() },
        ..ClusterState::default()
    };
    let report = |n: &str| {
        let leading = (n == "n1").then(LeaderReport::default);
        Report { leading, ..Report::first(MemberId::new(node(n), 1)) }
    };
    let reports = heard.iter().map(|n| (node(n), (report(n), 0))).collect();
    let all = status(&Observed::of(&state, &reports, &Stalls::default())).problems;
    let problem = all.into_iter().find(|p| p.code == "TAN0610").expect("the cluster is not writable");
    format!("{}. {}", problem.what, problem.advice)
}

#[test]
fn advice_for_an_unwritable_cluster_matches_the_cause() {
    let all = ["n1", "n2", "n3"];
    let cut_off = write_availability_problem(Phase::Open, false, &["n2"]);
    assert!(
        cut_off.starts_with("write availability is unknown: primary n1 (term 3) is unreachable"),
        "{cut_off}"
    );
    assert!(cut_off.contains("query another agent"), "{cut_off}");
    let missing = write_availability_problem(Phase::Revoking, false, &["n1", "n2"]);
    assert!(
        missing.starts_with("the cluster is not writable: a primary is being elected for term 3"),
        "{missing}"
    );
    assert!(missing.contains("bring n3 back") && missing.contains("--accept-loss"), "{missing}");
    let there = write_availability_problem(Phase::Elected, false, &all);
    assert!(!there.contains("bring") && there.contains("n1 was elected"), "all are reachable: {there}");
    let closed = write_availability_problem(Phase::Open, true, &all);
    assert!(closed.contains("is not accepting writes"), "{closed}");
    assert!(closed.contains("tanist resume") && !there.contains("tanist resume"), "{closed}");
}

#[test]
fn too_few_acknowledgments_and_a_read_only_default_are_reported() {
    let (leader, standby) = (MemberId::new(node("n1"), 1), MemberId::new(node("n2"), 1));
    let rule = cluster::SyncRule::new([standby].into(), 1).expect("a valid rule");
    let mode = cluster::Durability::Quorum;
    let mut state = ClusterState {
        leadership: Leadership {
            term: Term(3),
            phase: Phase::Open,
            leader: Some(leader.clone()),
            ..Leadership::default()
        },
        rules: vec![cluster::ActiveRule { term: Term(3), leader, rule_number: 1, rule, mode }],
        ..ClusterState::default()
    };
    let has = |state: &ClusterState, code| {
        status(&Observed::of(state, &BTreeMap::new(), &Stalls::default()))
            .problems
            .iter()
            .any(|p| p.code == code)
    };
    assert!(!has(&state, "TAN0647") && !has(&state, "TAN0781"));
    state.settings.acks = 2;
    state.settings.parameters.insert("default_transaction_read_only".into(), "True".into());
    assert!(has(&state, "TAN0647") && has(&state, "TAN0781"));
}

/// n1 is a writable primary at position 1000; n2 and n3 stream from it and have everything.
struct HealthyCluster {
    state: ClusterState,
    reports: BTreeMap<NodeId, (Report, u64)>,
    stalls: Stalls,
}

impl HealthyCluster {
    fn new() -> HealthyCluster {
        let (id, term, end) = (|name| MemberId::new(node(name), 1), Term(3), Lsn(1000));
        let rule = cluster::SyncRule::new([id("n2"), id("n3")].into(), 1).expect("one of two");
        let mode = cluster::Durability::Quorum;
        let state = ClusterState {
            members: ["n1", "n2", "n3"].map(|n| (node(n), member(MemberState::Voter))).into(),
            leadership: Leadership {
                term,
                phase: Phase::Open,
                leader: Some(id("n1")),
                ..Leadership::default()
            },
            rules: vec![cluster::ActiveRule { term, leader: id("n1"), rule_number: 1, rule, mode }],
            ..ClusterState::default()
        };
        let row = |name| StandbyProgress {
            member: id(name),
            streaming: true,
            sent: end,
            write: end,
            flush: end,
            replay: end,
            reply_age_ms: 0,
            replay_lag_ms: 0,
            replay_rate: 0,
        };
        let report = |name| {
            let leads = name == "n1";
            let state = if leads { ServerState::Primary } else { ServerState::Standby };
            let streaming = (!leads).then_some(term);
            let server = Some(ServerReport { state, streaming, end, replay: end, ..Default::default() });
            let standbys = vec![row("n2"), row("n3")];
            let leading =
                leads.then(|| LeaderReport { writable: true, end, standbys, ..LeaderReport::default() });
            (node(name), (Report { server, leading, ..Report::first(id(name)) }, 0))
        };
        HealthyCluster { state, reports: ["n1", "n2", "n3"].map(report).into(), stalls: Stalls::default() }
    }

    fn report(&mut self, name: &str) -> &mut Report {
        &mut self.reports.get_mut(&node(name)).expect("a member").0
    }

    fn server(&mut self, name: &str) -> &mut ServerReport {
        self.report(name).server.get_or_insert_default()
    }

    fn leading(&mut self) -> &mut LeaderReport {
        self.report("n1").leading.get_or_insert_default()
    }

    fn at(&mut self, seconds: u64) -> Status {
        self.stalls.observe(&self.state, &self.reports, Time(Duration::from_secs(seconds)));
        status(&self.observed())
    }

    fn observed(&self) -> Observed<'_> {
        Observed::of(&self.state, &self.reports, &self.stalls)
    }
}

fn problems(status: &Status) -> String {
    status.problems.iter().map(|p| format!("{}: {}. {}\n", p.code, p.what, p.advice)).collect()
}

fn lags(status: &Status) -> (Option<u64>, Option<u64>) {
    (status.members[1].lag_bytes, status.members[1].replay_lag_ms)
}

#[test]
fn a_standby_that_receives_no_wal_is_a_problem_and_its_delay_is_unknown() {
    let mut cluster = HealthyCluster::new();
    cluster.at(0);
    let idle = cluster.at(100);
    assert_eq!((problems(&idle).as_str(), lags(&idle)), ("", (Some(0), Some(0))));
    (cluster.leading().end, cluster.server("n3").end) = (Lsn(2000), Lsn(2000));
    assert_eq!(problems(&cluster.at(101)), "");
    let stalled = cluster.at(106);
    assert!(problems(&stalled).starts_with("TAN0612: n2 receives no WAL: its WAL stream has stalled"));
    assert_eq!((stalled.problems.len(), lags(&stalled)), (1, (Some(1000), None)));
    cluster.server("n2").end = Lsn(1001);
    assert_eq!(problems(&cluster.at(107)), "", "it is slow, and advances");
    cluster.server("n2").streaming = None;
    assert!(problems(&cluster.at(108)).contains("n2 receives no WAL: it is not streaming"));
    *cluster.server("n2") = ServerReport { state: ServerState::Starting, ..ServerReport::default() };
    assert_eq!(lags(&cluster.at(109)), (None, None));
}

#[test]
fn a_delayed_standby_need_not_stream_until_it_has_replayed_its_own_wal() {
    let mut cluster = HealthyCluster::new();
    cluster.state.members.get_mut(&NodeId::new("n2").unwrap()).unwrap().tags.delay_s = 3600;
    cluster.server("n2").streaming = None;
    cluster.server("n2").replay = Lsn(1);
    assert!(!problems(&cluster.at(100)).contains("TAN0612"));
    cluster.server("n2").replay = cluster.server("n2").end;
    assert!(problems(&cluster.at(101)).contains("TAN0612"));
}

#[test]
fn status_reports_stuck_commits_when_standbys_stop_acknowledging() {
    let mut cluster = HealthyCluster::new();
    cluster.leading().waiters = 3;
    for second in 0..20 {
        cluster.leading().standbys[0].flush = Lsn(1000 + second);
        assert!(cluster.at(second).writable, "a busy primary always has waiting commits");
    }
    let stuck = cluster.at(25);
    assert!(!stuck.writable && problems(&stuck).starts_with("TAN0626: commits are waiting"), "{stuck:?}");
    cluster.leading().waiters = 0;
    assert!(cluster.at(26).writable);
}

#[test]
fn advice_distinguishes_cloning_failed_unreachable_and_recovering_members() {
    let mut cluster = HealthyCluster::new();
    cluster.state.members.insert(node("n2"), member(MemberState::Clone));
    *cluster.server("n2") = ServerReport { state: ServerState::Empty, ..ServerReport::default() };
    let copying = Progress { what: "clone".into(), percent: Some(40), detail: "2 h left".into() };
    cluster.report("n2").progress = Some(copying.clone());
    let advancing = "TAN0612: n2 is not streaming yet (clone 40 %: 2 h left). no action is needed";
    assert!(problems(&cluster.at(0)).starts_with(advancing));
    cluster.report("n2").progress = None;
    cluster.server("n2").trouble = Some("could not open file \"./stray\": Permission denied".into());
    cluster.reports.remove(&node("n3"));
    let failed = problems(&cluster.at(1));
    assert!(failed.contains("n2 is stopped (could not open file \"./stray\""), "{failed}");
    assert!(failed.contains("n3 is unreachable. check that its host is up") && !failed.contains("reinit"));
    cluster.state.leadership.phase = Phase::Elected;
    cluster.report("n1").progress = Some(Progress { what: "recovery".into(), ..copying });
    assert!(cluster.at(2).problems[0].advice.ends_with("n1 makes progress (recovery 40 %: 2 h left)"));
}

#[test]
fn warnings_keep_their_code_and_their_remedy() {
    let mut cluster = HealthyCluster::new();
    cluster.server("n1").warnings =
        vec!["TAN0491: archiving fails: disk full. Fix archive_command.".into(), "no code".into()];
    let expected = "TAN0491: on n1, archiving fails: disk full. Fix archive_command\n\
                    TAN0675: on n1, no code. read its agent's log\n";
    assert_eq!(problems(&cluster.at(0)), expected);
}

#[test]
fn write_availability_is_unknown_if_the_primary_cannot_be_queried() {
    let mut cluster = HealthyCluster::new();
    cluster.report("n1").leading = None;
    cluster.server("n1").trouble = Some("too many clients already".into());
    let said = problems(&cluster.at(0));
    assert!(said.starts_with("TAN0610: write availability is unknown"), "{said}");
    assert!(said.contains("too many clients already"), "{said}");
}

#[test]
fn a_proxy_whose_clients_are_not_served_is_a_problem() {
    let cluster = HealthyCluster::new();
    let said = |proxy: ProxyStatus| {
        let proxies = [ProxyStatus { name: "app".into(), ..proxy }];
        problems(&status(&Observed { troubled_proxies: &proxies, ..cluster.observed() }))
    };
    let well = ProxyStatus::default;
    assert_eq!(said(ProxyStatus { held: 3, wait_ms: 900, ..well() }), "");
    assert!(said(ProxyStatus { held: 3, wait_ms: 9000, ..well() }).contains("held 3 of its clients"));
    assert!(said(ProxyStatus { waiting: 2, wait_ms: 9000, ..well() }).contains("2 of its clients waiting"));
    let cut_off = said(ProxyStatus { trouble: Some("timed out".into()), ..well() });
    assert!(cut_off.starts_with("TAN0676: proxy app") && cut_off.contains("timed out"), "{cut_off}");
}

const HOUR_MS: u64 = 3_600_000;

impl HealthyCluster {
    /// The last backup, archived segment and restore test are from hours 1, 2 and 3.
    fn with_backups() -> HealthyCluster {
        let mut cluster = HealthyCluster::new();
        let success = |at_ms| Success {
            run: 1,
            runner: node("n1"),
            label: "F".into(),
            at_ms,
            duration_ms: 7,
            details: None,
        };
        cluster.state.settings.backup.repository = "/backups".into();
        cluster.state.backups.backup.last_success = Some(success(HOUR_MS));
        cluster.state.backups.verify.last_success = Some(success(3 * HOUR_MS));
        cluster.archive().last_ms = Some(2 * HOUR_MS);
        cluster
    }

    fn archive(&mut self) -> &mut ArchiveReport {
        self.leading().archiving.get_or_insert_default()
    }

    fn at_hour(&mut self, hour: u64) -> Status {
        self.at(0);
        status(&Observed { now_ms: hour * HOUR_MS, ..self.observed() })
    }

    fn backup_codes(&mut self, hour: u64) -> String {
        let status = self.at_hour(hour);
        assert_eq!(status.why_unhealthy(), None, "backups do not affect health");
        status.problems.into_iter().map(|p| p.code).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn backup_summary_appears_only_with_a_repository() {
    let mut plain = HealthyCluster::new();
    assert_eq!(plain.at_hour(1000), plain.at(0));
    assert_eq!(serde_json::to_value(plain.at(0)).unwrap().get("backups"), None);
    let backups = HealthyCluster::with_backups().at_hour(4).backups.unwrap();
    let times = [backups.last_backup_ms, backups.last_archived_ms, backups.last_verified_ms];
    assert_eq!(times, [1, 2, 3].map(|hour| Some(hour * HOUR_MS)));
}

#[test]
fn backups_and_restore_tests_are_overdue_only_if_scheduled() {
    let mut cluster = HealthyCluster::with_backups();
    for (hour, codes) in [(0, ""), (37, ""), (38, "TAN1072"), (256, "TAN1072 TAN1074")] {
        assert_eq!(cluster.backup_codes(hour), codes, "hour {hour}");
    }
    cluster.state.backups.backup.last_success = None;
    assert_eq!(cluster.backup_codes(1000), "TAN1072");
    cluster.state.settings.backup.interval_s = 0;
    assert_eq!(cluster.backup_codes(1000), "");
}

#[test]
fn archiving_problem_is_reported_only_while_wal_is_pending() {
    let mut cluster = HealthyCluster::with_backups();
    for (hour, failing, megabytes, codes) in [
        (30, false, 0, ""),
        (30, false, 16, ""),
        (2, false, 64, ""),
        (3, false, 64, "TAN1076"),
        (2, false, 1024, "TAN1076"),
        (2, true, 16, "TAN1076"),
    ] {
        cluster.archive().failing = failing;
        cluster.archive().pending_bytes = megabytes << 20;
        assert_eq!(cluster.backup_codes(hour), codes, "hour {hour}, {megabytes} MB");
    }
    assert!(problems(&cluster.at_hour(2)).contains("16.0 MB"));
}

#[test]
fn status_attributes_missing_backups_to_a_pending_restart_for_archive_mode() {
    let mut cluster = HealthyCluster::with_backups();
    cluster.server("n2").pending_restart = vec!["archive_mode".into()];
    assert_eq!(cluster.backup_codes(4), "TAN1070");
    cluster.leading().archiving = None;
    assert_eq!(cluster.backup_codes(4), "TAN1070 TAN1076");
    cluster.server("n1").pending_restart = vec!["archive_mode".into()];
    assert_eq!(cluster.backup_codes(1000), "TAN1070");
}

#[test]
fn failed_backup_jobs_are_reported_after_one_retry() {
    let mut cluster = HealthyCluster::with_backups();
    let failed = |failures| JobState {
        run: Some(Run { id: 2, failures, ..Run::default() }),
        last_failure: Some(Failure { run: 2, runner: node("n1"), at_ms: 0, why: "disk full".into() }),
        failures,
        ..JobState::default()
    };
    cluster.state.backups.backup = failed(1);
    assert_eq!(cluster.backup_codes(4), "");
    cluster.state.backups.backup = failed(2);
    cluster.state.backups.verify = JobState { run: None, ..failed(3) };
    cluster.state.backups.broken_chain = Some("a segment is missing".into());
    assert_eq!(cluster.backup_codes(1000), "TAN1075 TAN1071 TAN1073");
}

#[test]
fn the_limit_on_proxies_is_reported_before_it_is_reached() {
    let cluster = HealthyCluster::new();
    let warnings = |count| {
        let proxies = vec![ProxyStatus::default(); count];
        status(&Observed { proxies: &proxies, proxies_max: 64, ..cluster.observed() }).problems
    };
    assert!(warnings(47).is_empty());
    assert_eq!(warnings(48)[0].code, "TAN0857");
}
