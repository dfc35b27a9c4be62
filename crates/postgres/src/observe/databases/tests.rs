//! Tests which databases a check enters, and when.

use super::*;

/// A server with 300 databases, which is checked every 6 s.
struct Fixture {
    check: DatabaseCheck,
    now: Instant,
    is_standby: bool,
    hints: Hints,
    /// The mismatch of the default collation of database 7.
    default: Option<ChangedCollation>,
    /// The error of a login to database 7.
    failure: Option<&'static str>,
    map_times: BTreeMap<u32, MapTimes>,
}

impl Fixture {
    fn new(is_standby: bool) -> Self {
        Self {
            check: DatabaseCheck::default(),
            now: Instant::now(),
            is_standby,
            hints: Hints { postmaster_pid: 1, ..Hints::default() },
            default: None,
            failure: None,
            map_times: BTreeMap::new(),
        }
    }

    /// Runs `count` checks, and returns the databases that they entered.
    fn reads(&mut self, count: usize) -> Vec<u32> {
        let mut all = Vec::new();
        for _ in 0..count {
            self.now += Duration::from_secs(6);
            let mut databases: BTreeMap<u32, Listed> = (0..300).map(|oid| (oid, Listed::default())).collect();
            databases.insert(
                7,
                Listed { name: "shop".into(), default: self.default.clone(), ..Listed::default() },
            );
            let server = Server { is_standby: self.is_standby, databases, ..Server::default() };
            self.check.take_hints(self.hints.clone());
            self.check.take_list(server, &self.map_times, self.now);
            for oid in self.check.due(self.now) {
                let database = self.check.databases.get_mut(&oid).unwrap();
                let collations = Vec::from_iter(database.listed.default.clone());
                let found = match self.failure {
                    Some(message) if oid == 7 => {
                        Err(Error::Sql { what: "log in", message: message.into(), sqlstate: "XX000".into() })
                    }
                    _ => Ok((Libraries::new(), Mismatch { collations, ..Mismatch::default() })),
                };
                database.record(found, self.now);
                all.push(oid);
            }
            self.check.note_backlog();
        }
        all
    }
}

#[test]
fn a_standby_reads_all_databases_after_each_start_and_then_a_few_in_turn() {
    let mut standby = Fixture::new(true);
    for _ in 0..2 {
        let first = standby.reads(2);
        assert!(standby.check.has_backlog());
        assert_eq!(first.into_iter().chain(standby.reads(1)).unique().count(), 300);
        assert!(!standby.check.has_backlog());
        let later = standby.reads(160);
        assert!(later.len() <= 160 * REREADS_MAX);
        assert_eq!(later.iter().unique().count(), 300);
        standby.hints.postmaster_pid += 1;
    }
    standby.reads(3);
    standby.map_times.insert(299, [None, Some((1, 1))]);
    assert!(standby.reads(1).contains(&299));
}

#[test]
fn a_sweep_begins_with_missing_and_recently_changed_files_and_confirms_a_refusal_at_once() {
    let mut standby = Fixture::new(true);
    standby.failure = Some("relation mapping file contains invalid data");
    standby.map_times = (0..299).map(|oid| (oid, [None, Some((1, 0))])).collect();
    standby.map_times.insert(7, [None, Some((2, 0))]);
    assert_eq!(standby.reads(1)[..2], [299, 7]);
    standby.reads(1);
    assert!(standby.check.has_backlog() && standby.check.databases[&7].refusal().is_some());
}

#[test]
fn a_primary_enters_a_database_only_after_a_sign_of_a_fault() {
    let mut primary = Fixture::new(false);
    assert!(primary.reads(20).is_empty() && !primary.check.has_backlog());
    primary.hints.suspects.insert(9);
    assert_eq!(primary.reads(20), [9]);
    primary.default = Some(ChangedCollation::default());
    assert_eq!(primary.reads(20), [7]);
    assert_eq!(primary.check.databases[&7].mismatch().collations.len(), 1);
    primary.default = None;
    assert_eq!(primary.reads(20), [7]);
    assert_eq!(primary.check.databases[&7].mismatch(), Mismatch::default());
}

#[test]
fn a_login_that_crashes_the_server_is_not_repeated_after_the_restart() {
    let mut standby = Fixture::new(true);
    standby.failure = Some("could not open critical system index 2662");
    assert!(standby.reads(3).contains(&7));
    standby.hints.postmaster_pid += 1;
    assert!(!standby.reads(50).contains(&7));
    assert!(standby.check.databases[&7].refusal().is_some());
    // A re-clone replaces the files.
    standby.failure = None;
    standby.map_times.insert(7, [Some((1, 1)); 2]);
    standby.reads(1);
    assert_eq!(standby.check.databases[&7].refusal(), None);
}
