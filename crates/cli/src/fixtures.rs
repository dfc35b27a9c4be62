//! Sample statuses and events for the tests of `status`, `history` and `top`.

use api::failover_readiness::FailoverReadiness;
use api::history::HistoryEntry;
use api::proxies::ProxyStatus;
use api::requests::Problem;
use api::status::{MemberStatus, Status, SyncStatus};

/// 2026-12-18 14:03:22 UTC.
pub const AT: u64 = 1_797_602_602_000;

const BEGAN: u64 = AT - 12_000;

fn member(name: &str, role: &str, state: &str, lag: u64) -> MemberStatus {
    MemberStatus {
        name: name.into(),
        role: role.into(),
        state: state.into(),
        lag_bytes: Some(lag),
        replay_lag_ms: Some(lag / 1000),
        sync: role == "standby",
        ..MemberStatus::default()
    }
}

/// Three nodes, n2 leads, nothing is wrong.
pub fn healthy() -> Status {
    Status {
        cluster: "shop".into(),
        term: 7,
        revision: 40,
        phase: "open".into(),
        leader: Some("n2".into()),
        since_ms: BEGAN,
        why: "n1 is to lead no longer: it handed over as planned; n2 took over as planned (0/5000148), heard from n1, n3; commits wait for any 1 of n1, n3".into(),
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
            words: "Any one host may fail: nothing lost, about 0.8 s away.".into(),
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

/// The same with n1 gone.
pub fn one_away() -> Status {
    let mut status = healthy();
    status.members[0] =
        MemberStatus { lag_bytes: None, replay_lag_ms: None, ..member("n1", "standby", "unreachable", 0) };
    status.problems = vec![Problem {
        code: "TAN0612".into(),
        what: "n1 is unreachable".into(),
        advice: "look at its host and its agent's log; 'tanist reinit NODE' makes its copy anew".into(),
    }];
    status.outlook = FailoverReadiness {
        words: "No host may fail now: one more, and writes stop until it is back.".into(),
        ..FailoverReadiness::default()
    };
    status
}

/// From the making of the cluster two days ago to the switchover just now.
pub fn events() -> Vec<HistoryEntry> {
    let event = |(revision, ago_ms, term, by, what): (u64, u64, u64, &str, &str)| HistoryEntry {
        at_ms: AT - ago_ms,
        term,
        revision,
        by: by.into(),
        what: what.into(),
    };
    let all = [
        (1, 172_900_000, 1, "n1", "n1 made the cluster, durability quorum"),
        (2, 172_899_000, 1, "n1", "n1 takes writes on timeline 1 from 0/1000000"),
        (
            30,
            9_000_000,
            6,
            "n2",
            "n3 is to lead no longer: the leader was silent for 520 ms, missed by n1, n2",
        ),
        (37, 12_900, 6, "n1", "a switchover to n2 was asked for"),
        (38, 12_500, 7, "n1", "n1 is to lead no longer: it handed over as planned"),
        (
            39,
            12_300,
            7,
            "n1",
            "n2 took over as planned (0/5000148), heard from n1, n3; commits wait for any 1 of n1, n3",
        ),
        (40, 12_000, 7, "n2", "n2 takes writes on timeline 7 from 0/5000148"),
    ];
    all.into_iter().map(event).collect()
}
