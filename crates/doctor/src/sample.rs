//! A healthy cluster of three members, into which each test introduces one problem.

use std::collections::BTreeMap;

use api::FailoverReadiness;
use api::diagnostics::{
    Archiver, DatabaseDiagnostics, Diagnostics, LoginAttempt, ServerDiagnostics, ServerSetting,
};
use api::status::Standing;
use api::status::{Activity, MemberStatus, Role, Status};

use crate::{ClusterFacts, HostFacts};
use cluster::Problem;

const SETTINGS: [(&str, &str); 15] = [
    ("archive_mode", "on"),
    ("default_transaction_read_only", "off"),
    ("data_checksums", "on"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("max_connections", "200"),
    ("max_locks_per_transaction", "64"),
    ("max_prepared_transactions", "0"),
    ("max_slot_wal_keep_size", "4096"),
    ("max_wal_senders", "24"),
    ("max_wal_size", "1024"),
    ("max_worker_processes", "8"),
    ("synchronous_commit", "on"),
    ("wal_level", "replica"),
    ("wal_log_hints", "on"),
];

/// n1 is the primary, n2 and n3 are standbys, a proxy is connected, and WAL is archived.
pub fn healthy() -> ClusterFacts {
    let member = |name: &str| MemberStatus {
        name: name.to_string(),
        role: if name == "n1" { Role::Leader } else { Role::Standby },
        state: if name == "n1" { Activity::Running } else { Activity::Streaming },
        standing: Standing::Voter,
        lag_bytes: Some(0),
        replay_lag_ms: Some(0),
        postgres: format!("{name}:5432"),
        ..MemberStatus::default()
    };
    let status = Status {
        cluster: "shop".to_string(),
        leader: Some("n1".to_string()),
        writable: true,
        durability: "quorum".to_string(),
        members: ["n1", "n2", "n3"].map(member).to_vec(),
        outlook: FailoverReadiness {
            may_fail: 1,
            words: "Tolerates 1 host failure.".into(),
            ..FailoverReadiness::default()
        },
        ..Status::default()
    };
    let hosts = ["n1", "n2", "n3"].map(|name| (name.to_string(), host(name)));
    ClusterFacts { before: status.clone(), status, hosts: BTreeMap::from(hosts), silent: BTreeMap::new() }
}

fn host(name: &str) -> HostFacts {
    let value = |(name, value): (&str, &str)| {
        let (running, next) = (value.to_string(), value.to_string());
        let setting = ServerSetting { running, next, file: "/pgdata/tanist.conf".into(), pending: false };
        (name.to_string(), setting)
    };
    let server = ServerDiagnostics {
        version: 150_018,
        settings: SETTINGS.map(value).into(),
        archiver: Archiver { has_command: true, ..Archiver::default() },
        databases: vec![DatabaseDiagnostics { name: "app".to_string(), ..DatabaseDiagnostics::default() }],
        ..ServerDiagnostics::default()
    };
    let others = ["n1", "n2", "n3"].into_iter().filter(|n| *n != name);
    let login =
        |at: &str, role: &str| LoginAttempt { at: at.into(), role: role.into(), ..LoginAttempt::default() };
    let logins = others.flat_map(|at| ["tanist_replication", "tanist_rewind"].map(|role| login(at, role)));
    let checkup = Diagnostics {
        node: name.to_string(),
        asked_ms: 1_000_020,
        answered_ms: 1_000_080,
        agent: "0.1.0".to_string(),
        certificate_ends_ms: Some(u64::MAX),
        proxies: vec!["proxy-1".to_string()],
        free_bytes: Some(100 << 30),
        psql: "psql".to_string(),
        secrets: "/secrets".to_string(),
        programs: Some(150_018),
        server: Some(server),
        logins: logins.collect(),
        ..Diagnostics::default()
    };
    HostFacts { checkup, sent_ms: 1_000_000, received_ms: 1_000_100, repository: None }
}

impl ClusterFacts {
    pub fn host(&mut self, name: &str) -> &mut HostFacts {
        self.hosts.get_mut(name).expect("the member is in the sample")
    }

    pub fn server(&mut self, name: &str) -> &mut ServerDiagnostics {
        self.host(name).checkup.server.as_mut().expect("every sample member has a server")
    }

    /// Simulates an `ALTER SYSTEM SET` that has not taken effect yet.
    pub fn set(&mut self, name: &str, setting: &str, value: &str) {
        let setting = self.server(name).settings.get_mut(setting).expect("the setting is in the sample");
        setting.next = value.to_string();
        setting.file = "/pgdata/postgresql.auto.conf".to_string();
    }
}

/// Asserts that a check passes on a healthy cluster, reports `code` after `break_it`, and passes again after
/// `fix_it`.
#[track_caller]
pub fn fires(
    run: fn(&ClusterFacts) -> Vec<Problem>,
    code: &str,
    break_it: impl Fn(&mut ClusterFacts),
    fix_it: impl Fn(&mut ClusterFacts),
) -> Vec<Problem> {
    let mut facts = healthy();
    assert_eq!(run(&facts), [], "on a healthy cluster");
    break_it(&mut facts);
    let found = run(&facts);
    assert!(!found.is_empty() && found.iter().all(|f| f.code == code), "{found:?}");
    assert!(found.iter().all(|f| !f.what.is_empty() && !f.advice.is_empty()), "{found:?}");
    fix_it(&mut facts);
    assert_eq!(run(&facts), [], "once fixed");
    found
}

/// Like `fires`, for a check that fires while `item` is in the list that `list` selects.
#[track_caller]
pub fn fires_with<T: Clone>(
    run: fn(&ClusterFacts) -> Vec<Problem>,
    code: &str,
    list: impl Fn(&mut ClusterFacts) -> &mut Vec<T>,
    item: T,
) -> Vec<Problem> {
    fires(run, code, |f| list(f).push(item.clone()), |f| list(f).clear())
}
