//! Tests the metrics of a primary that exports every family, and generates the reference page from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::node_stats::{DiskStats, ReplicationStats, ServerStats, SlotStats};
use api::status::BackupSummary;
use cluster::backup::{Details, Run, Success};
use cluster::command::{Kind, Member, MemberState, Trigger};
use cluster::report::{
    ArchiveReport, CopyCondition, LeaderReport, Progress, Report, ServerReport, StandbyProgress,
};
use cluster::state::{HistoryEvent, Phase};
use cluster::{ActiveRule, ClusterState, Lsn, MemberId, NodeId, Position, Reason, SyncRule, Term, Timeline};
use itertools::Itertools;

use super::*;

const ALERTS: &str = include_str!("../../../../../packaging/prometheus/alerts.yml");

pub(crate) fn id(name: &str) -> MemberId {
    MemberId::new(NodeId::new(name).unwrap(), 1)
}

/// The start, election and opening of a term in which n2 takes over from n1.
pub(crate) fn leader_change(trigger: Trigger) -> [Reason; 3] {
    let planned = matches!(trigger, Trigger::HandedOver { .. });
    let position = Position::new(Term(1), Lsn(90));
    let (leader, rule) = (id("n2").node, SyncRule::leader_only());
    [
        Reason::TermBegan { trigger, old_leader: Some(id("n1").node) },
        Reason::Elected { leader: leader.clone(), position, evidence: Vec::new(), rule, planned },
        Reason::Opened { leader, timeline: Timeline(2), switch_lsn: Lsn(90) },
    ]
}

fn state() -> ClusterState {
    let mut state = ClusterState::default();
    for (i, name) in ["n1", "n2", "n3"].iter().enumerate() {
        let member = Member {
            incarnation: 1,
            raft_id: i as u64 + 1,
            kind: Kind::Data,
            state: MemberState::Voter,
            ..Member::default()
        };
        state.members.insert(NodeId::new(name).unwrap(), member);
    }
    (state.leadership.term, state.leadership.phase, state.leadership.leader) =
        (Term(2), Phase::Open, Some(id("n2")));
    let rule = SyncRule::new(BTreeSet::from([id("n1"), id("n3")]), 1).unwrap();
    let mode = state.settings.durability;
    state.rules.push(ActiveRule { term: Term(2), leader: id("n2"), rule_number: 1, rule, mode });
    let event = |(i, reason): (usize, Reason)| {
        let by = NodeId::new("n3").unwrap();
        HistoryEvent {
            requester: None,
            at_ms: 1_000 + 50 * i as u64,
            revision: i as u64 + 1,
            term: Term(2),
            by,
            reason,
        }
    };
    let missed = Trigger::Missed { by: BTreeSet::from([id("n2").node, id("n3").node]), silent_ms: 520 };
    state.history = leader_change(missed).into_iter().enumerate().map(event).collect();
    let success = Success {
        run: 1,
        runner: id("n2").node,
        label: "F".into(),
        at_ms: 1_000,
        duration_ms: 2_500,
        details: Some(Details { restore_ms: Some(1_500), ..Details::default() }),
    };
    state.settings.backup.repository = "/backups".into();
    state.backups.backup.last_success = Some(success.clone());
    state.backups.backup.run = Some(Run::default());
    state.backups.verify.last_success = Some(success);
    state
}

fn snapshot() -> Snapshot {
    let row = |member| StandbyProgress {
        member,
        streaming: true,
        sent: Lsn(100),
        write: Lsn(100),
        flush: Lsn(100),
        replay: Lsn(100),
        reply_age_ms: 10,
        replay_lag_ms: 0,
        replay_rate: 0,
    };
    let standbys = vec![row(id("n3"))];
    let archiving = Some(Box::new(ArchiveReport { last_ms: Some(1_000), ..ArchiveReport::default() }));
    let leading =
        LeaderReport { writable: true, end: Lsn(100), standbys, archiving, ..LeaderReport::default() };
    let jobs = vec![Progress { what: "backup".into(), percent: Some(40), detail: String::new() }];
    let own = Report { jobs, leading: Some(leading), up_ms: 60_000, ..Report::first(id("n2")) };
    let copy = Some(Box::new(CopyCondition { verified_ms: Some(1_000), ..CopyCondition::default() }));
    let standby =
        Report { server: Some(ServerReport { copy, ..ServerReport::default() }), ..Report::first(id("n3")) };
    let reports = [(own, 0), (standby, 40)].map(|(r, age)| (r.member.node.clone(), (r, age)));
    Snapshot { state: Arc::new(state()), reports: BTreeMap::from(reports), ..Snapshot::default() }
}

fn stats() -> NodeStats {
    let stream = |name: &str, flush_lag_bytes| ReplicationStats {
        name: name.to_string(),
        state: "streaming".to_string(),
        flush_lag_bytes,
        ..ReplicationStats::default()
    };
    let streams = vec![stream("n3", 0), stream("backup", 7), stream("backup", 9)];
    let slot =
        SlotStats { name: "tanist_n3_1".into(), wal_status: "reserved".into(), ..SlotStats::default() };
    let server = ServerStats { streams, slots: vec![slot], database_bytes: 7, ..ServerStats::default() };
    NodeStats {
        node: "n2".into(),
        server: Some(server),
        disk: Some(DiskStats::default()),
        ..NodeStats::default()
    }
}

fn whole(form: MetricsFormat) -> String {
    let expiries =
        &[api::certificates::FileExpiry { setting: "tls.cert".into(), ends_ms: 1, warn_from_ms: u64::MAX }];
    let proxy = ProxyStatus {
        expiries: expiries.into(),
        name: "app1".into(),
        clients: 40,
        held: 12,
        wait_ms: 300,
        ..Default::default()
    };
    let input =
        MetricsInput { cluster: "shop", snapshot: &snapshot(), stats: &stats(), proxies: &[proxy], expiries };
    page(&input, form)
}

#[test]
fn witness_exports_no_postgres_up_metric() {
    let mut snapshot = snapshot();
    let up = |snapshot: &Snapshot| {
        let stats = NodeStats { node: "n3".to_string(), ..NodeStats::default() };
        let text = page(
            &MetricsInput { cluster: "shop", snapshot, stats: &stats, proxies: &[], expiries: &[] },
            MetricsFormat::Text,
        );
        text.lines().find_map(|l| l.strip_prefix("tanist_postgres_up")).map(|l| l.ends_with(" 1"))
    };
    assert_eq!(up(&snapshot), Some(false));
    let state = Arc::make_mut(&mut snapshot.state);
    state.members.get_mut(&NodeId::new("n3").unwrap()).unwrap().kind = Kind::Witness;
    assert_eq!(up(&snapshot), None);
}

#[test]
fn backup_ages_are_in_seconds_and_absent_if_unknown() {
    let samples = |summary: &BackupSummary| {
        let mut page = MetricsPage::new("", MetricsFormat::Text, &[]);
        backups::write(&mut page, summary, 10_000);
        page.end().lines().filter(|line| !line.starts_with('#')).join(", ")
    };
    assert_eq!(samples(&BackupSummary::default()), "");
    let [last_backup_ms, last_archived_ms, last_verified_ms] = [1_000, 11_000, 7_500].map(Some);
    assert_eq!(
        samples(&BackupSummary {
            last_backup_ms,
            last_archived_ms,
            last_verified_ms,
            ..BackupSummary::default()
        }),
        "backup_age_seconds 9, backup_archive_age_seconds 0, backup_verify_age_seconds 2.5"
    );
}

/// The names of the labels in a family's samples, except those that every metric has.
fn labels(samples: &str) -> String {
    let sets = samples.lines().filter_map(|line| line.split_once('{'));
    let pairs = sets.flat_map(|(_, set)| set.split(',')).filter_map(|pair| pair.split_once('='));
    let names = pairs.map(|(name, _)| name).filter(|name| !["cluster", "node"].contains(name));
    names.unique().map(|name| format!("`{name}`")).join(", ")
}

/// Builds a row of the reference table from one metric family in Prometheus text format, given without its
/// leading `# HELP `.
fn reference_row(family: &str) -> String {
    let (help, kind, samples) = family.splitn(3, '\n').collect_tuple().unwrap();
    let (name, help) = help.split_once(' ').unwrap();
    let (_, kind) = kind.rsplit_once(' ').unwrap();
    assert!(!help.is_empty(), "{name} has no description");
    // A metric needs a sample so that its labels can be listed. These two are exempt, because they can be
    // absent and have no labels of their own.
    let may_be_absent = ["tanist_source_lag_bytes", "tanist_promotion_seconds"].contains(&name);
    assert!(!samples.is_empty() || may_be_absent, "{name} needs a sample in the fixture");
    format!("| `{name}` | {kind} | {} | {} |", labels(samples), reference_page::cell(help))
}

#[test]
fn reference_page_is_current() {
    let rows = whole(MetricsFormat::Text).split("# HELP ").skip(1).map(reference_row).join("\n");
    let header = "| Name | Type | Labels | Description |\n|---|---|---|---|";
    reference_page::check("metrics.md", &format!("{}\n{header}\n{rows}\n", include_str!("reference.md.in")));
}

#[test]
fn no_series_is_duplicated() {
    for form in [MetricsFormat::Text, MetricsFormat::OpenMetrics] {
        let text = whole(form);
        let mut seen = BTreeSet::new();
        for line in text.lines().filter(|l| !l.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok() && seen.insert(series.to_string()), "{line}");
            assert!(series.contains("{cluster=\"shop\",node=\"n2\""), "{line}");
        }
        assert!(seen.len() > 50, "{text}");
    }
}

#[test]
fn failover_is_exported_with_its_phase_durations() {
    let text = whole(MetricsFormat::Text);
    for said in [
        "role=\"leader\"} 1",
        "tanist_writable{cluster=\"shop\",node=\"n2\"} 1",
        "leader_changes{cluster=\"shop\",node=\"n2\",reason=\"missed\"} 1",
        "reason=\"missed\",from=\"n1\",to=\"n2\"} 1.1",
        "phase=\"silence\"} 0.52",
        "phase=\"election\"} 0.05",
        "phase=\"opening\"} 0.05",
        "stream_lag_bytes{cluster=\"shop\",node=\"n2\",standby=\"backup\",stage=\"flush\"} 9",
        "stream_lag_seconds{cluster=\"shop\",node=\"n2\",standby=\"n3\",stage=\"flush\"} 0",
        "heartbeat_age_seconds{cluster=\"shop\",node=\"n2\",member=\"n1\"} 60",
        "heartbeat_age_seconds{cluster=\"shop\",node=\"n2\",member=\"n3\"} 0.04",
    ] {
        assert!(text.contains(said), "{said} is not in\n{text}");
    }
}

/// The metric names in `text`, without the prefix `tanist_`.
fn named(text: &str) -> BTreeSet<&str> {
    let name = |rest: &&str| rest.find(|c: char| c != '_' && !c.is_ascii_lowercase()).unwrap_or(rest.len());
    text.split("tanist_").skip(1).map(|rest| &rest[..name(&rest)]).filter(|n| !n.is_empty()).collect()
}

#[test]
fn alerts_and_dashboard_use_metrics_that_exist() {
    let agent = whole(MetricsFormat::Text);
    let proxy = include_str!("../../../../../docs/reference/proxy-metrics.md");
    let has_row = |name: &str| proxy.contains(&format!("\n| `{name}` |"));
    let dashboard = include_str!("../../../../../packaging/grafana/tanist.json");
    for name in named(ALERTS).union(&named(dashboard)) {
        let exists = match name.strip_prefix("proxy_") {
            Some(short) => has_row(short) || has_row(&format!("tanist_{name}")),
            None => agent.contains(&format!("# TYPE tanist_{name} ")),
        };
        assert!(exists, "tanist_{name} does not exist");
    }
}

#[test]
fn the_manual_lists_every_alert() {
    let manual = include_str!("../../../../../docs/reference/alerts.md");
    let listed = manual.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let defined = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert_eq!(listed.collect_vec(), defined.collect_vec());
}
