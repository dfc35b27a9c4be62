//! Sample statuses and events for the tests of `status`, `history` and `top`.

use api::failover_readiness::FailoverReadiness;
use api::history::HistoryEntry;
use api::proxies::ProxyStatus;
use api::status::{MemberStatus, Status, SyncStatus};
use cluster::Problem;

/// 2026-12-18 14:03:22 UTC.
pub const AT: u64 = 1_797_602_602_000;

const BEGAN: u64 = AT - 12_000;
const SWITCHOVER: &str = "switchover from n1 started: the primary shut down as planned";
const ELECTED: &str = "n2 elected as the switchover target (0/5000148) on reports from n1, n3; synchronous standbys: ANY 1 (n1, n3)";

/// Parses a role or a state, as it is in JSON.
pub fn word<T: serde::de::DeserializeOwned>(text: &str) -> T {
    serde_json::from_value(text.into()).unwrap()
}

fn member(name: &str, role: &str, state: &str, lag: u64) -> MemberStatus {
    MemberStatus {
        name: name.into(),
        role: word(role),
        state: word(state),
        lag_bytes: Some(lag),
        replay_lag_ms: Some(lag / 1000),
        sync: role == "standby",
        ..MemberStatus::default()
    }
}

/// A healthy cluster of three members, with n2 as the primary.
pub fn healthy() -> Status {
    Status {
        cluster: "shop".into(),
        term: 7,
        revision: 40,
        phase: "open".into(),
        leader: Some("n2".into()),
        since_ms: BEGAN,
        why: "switchover from n1".to_string(),
        writable: true,
        durability: "quorum".into(),
        sync: SyncStatus { names: vec!["n1".into(), "n3".into()], acks: 1 },
        members: vec![
            member("n1", "standby", "streaming", 12_288),
            member("n2", "leader", "running", 0),
            member("n3", "standby", "streaming", 0),
        ],
        outlook: FailoverReadiness {
            may_fail: 1,
            successor: Some("n3".into()),
            away_ms: Some(800),
            at_risk_bytes: 0,
            words: "Tolerates 1 host failure with no data loss; expected failover time 0.8 s.".into(),
        },
        proxies: vec![ProxyStatus {
            name: "app1".into(),
            listens: "10.0.0.9:6432".into(),
            clients: 40,
            active: 28,
            held: 12,
            wait_ms: 300,
            ..ProxyStatus::default()
        }],
        ..Status::default()
    }
}

/// The `healthy` cluster with n1 unreachable.
pub fn one_unreachable() -> Status {
    let mut status = healthy();
    status.members[0] =
        MemberStatus { lag_bytes: None, replay_lag_ms: None, ..member("n1", "standby", "unreachable", 0) };
    let advice = "check that its host is up and that Tanist runs there";
    status.problems = vec![Problem::new("TAN0612", "n1 is unreachable", advice).warning().on("n1")];
    status.outlook = FailoverReadiness {
        words: "Tolerates no host failure: the next one may stop writes until the host returns.".into(),
        ..FailoverReadiness::default()
    };
    status
}

/// Events from the cluster's creation two days ago to a recent switchover.
pub fn events() -> Vec<HistoryEntry> {
    let event = |revision, ago_ms: u64, term, by: &str, what: &str, summary: Option<&str>| HistoryEntry {
        restarted: None,
        requester: None,
        at_ms: AT - ago_ms,
        term,
        revision,
        by: by.into(),
        what: what.into(),
        summary: summary.map(Into::into),
        folded: summary.is_none(),
    };
    let created = "cluster created on n1 with durability quorum";
    let opened = "n1 accepts writes on timeline 1 from 0/1000000";
    let failover = "failover from n3 to n1 completed in 310 ms: PostgreSQL exited on n3";
    let switchover = "switchover from n1 to n2 completed in 900 ms";
    vec![
        event(1, 172_900_000, 1, "n1", created, Some(created)),
        event(2, 172_899_000, 1, "n1", opened, Some(opened)),
        event(30, 9_000_000, 6, "n1", "n1 accepts writes on timeline 6 from 0/4000000", Some(failover)),
        event(37, 12_900, 6, "n1", "switchover to n2 requested", None),
        event(38, 12_500, 7, "n1", SWITCHOVER, None),
        event(39, 12_300, 7, "n1", ELECTED, None),
        event(40, 12_000, 7, "n2", "n2 accepts writes on timeline 7 from 0/5000148", Some(switchover)),
    ]
}

/// Compares output with a file under `src`. With `TANIST_WRITE_FRAMES` set, writes the file first.
#[track_caller]
pub fn assert_frame(file: &str, output: &str) {
    let path = format!("{}/src/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("TANIST_WRITE_FRAMES").is_some() {
        std::fs::write(&path, format!("{output}\n")).expect("the file is writable");
    }
    let expected = std::fs::read_to_string(&path).expect("the file exists");
    assert_eq!(output, expected.trim_end_matches('\n'), "TANIST_WRITE_FRAMES=1 updates {file}\n{output}");
}
