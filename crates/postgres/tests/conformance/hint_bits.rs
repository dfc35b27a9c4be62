//! `pg_rewind` can leave the hint bits of a standby's readers, and `wal::hint_bits` predicts when.

use test_support::wait_until;
use wal::{ScanStart, WalPosition};

use crate::harness::process;
use crate::harness::session::Session;
use crate::harness::{Harness, add_settings, conninfo, set, wait_until_caught_up, wait_until_streams};
use crate::real::TestServer;
use crate::rewind::rewind;

/// The deleted pages must stay dirty on the standby.
const SETTINGS: &str =
    "max_prepared_transactions = 1\nautovacuum = off\nbgwriter_lru_maxpages = 0\njit = off\nfsync = off";
/// A standby sets a hint bit only once the commit is below its minimum recovery point, which a `DROP` advances.
const DELETE: &str = "begin; delete from t; drop table obsolete";
const PREPARE: &str = "prepare transaction 'p'";
const COUNT: &str = "select count(*) from t";

/// Returns a primary with one row, and its standby.
fn begin(harness: &Harness) -> (TestServer, TestServer) {
    let primary = harness.primary("n1", SETTINGS);
    let standby = harness.standby("n2", &primary, SETTINGS);
    Session::open(&primary).sql("insert into t values ('kept'); create table obsolete ()");
    (primary, standby)
}

fn is_predicted(stopped: &TestServer, source: &cluster::Lineage, fork: cluster::Lsn) -> bool {
    let found = wal::scan_end(&stopped.pgdata, ScanStart::Redo).unwrap();
    let own = WalPosition {
        lineage: found.lineage,
        last_start: found.record.start,
        end: found.end,
        replay: found.end,
    };
    wal::hint_bits::may_survive_rewind(&stopped.pgdata, &own, source, fork).unwrap()
}

/// Runs `common` and `discarded` in one session, and rewinds a standby that has read the result to one that has
/// only `common`. Asserts that the row is then missing exactly if that was predicted, and returns whether it is.
fn loses_the_row(common: &[&str], discarded: &[&str]) -> bool {
    let harness = Harness::new();
    let (primary, mut reader) = begin(&harness);
    let successor = harness.standby("n3", &primary, SETTINGS);
    let session = Session::open(&primary);
    for statement in common {
        session.sql(statement);
    }
    // This commit flushes the WAL of the open transaction.
    Session::open(&primary).sql("create table common ()");
    wait_until_caught_up(&primary, &successor);
    set(&successor, "primary_conninfo", "");
    wait_until("no walreceiver", || process::find(&successor, "walreceiver").is_none());
    for statement in discarded {
        session.sql(statement);
    }
    wait_until_caught_up(&primary, &reader);
    assert_eq!(Session::open(&reader).sql(COUNT), "0");
    reader.stop_fast();
    successor.promote();
    Session::open(&successor).sql("checkpoint");

    let source = wal::scan_end(&successor.pgdata, ScanStart::Redo).unwrap().lineage;
    let is_predicted = is_predicted(&reader, &source, source.ancestors[0].end);
    let (ok, output) = rewind(&reader, &successor);
    assert!(ok && output.contains("Done!"), "{output}");
    // Hint bits do not count while their transaction is open.
    if common.contains(&PREPARE) {
        Session::open(&successor).sql("rollback prepared 'p'");
    }
    Session::open(&successor).sql("create table afterward ()");
    reader.configure();
    add_settings(&reader, SETTINGS);
    reader.start_standby(Some(&conninfo(&successor, "n2")));
    wait_until_streams(&successor, "n2");
    wait_until_caught_up(&successor, &reader);
    let is_lost = Session::open(&reader).sql(COUNT) == "0";
    assert_eq!(is_predicted, is_lost, "{common:?}, then {discarded:?}");
    is_lost
}

#[test]
fn discarded_commit_survives_a_rewind_only_if_its_transaction_spans_the_common_checkpoint() {
    test_support::require_postgres!(13, crate::harness::bin());
    for discarded in [&["commit"][..], &["commit", "checkpoint"]] {
        assert!(loses_the_row(&[DELETE, "checkpoint"], discarded));
        assert!(!loses_the_row(&["checkpoint", DELETE], discarded));
    }
}

#[test]
fn discarded_commit_of_a_prepared_transaction_survives_a_rewind_likewise() {
    test_support::require_postgres!(13, crate::harness::bin());
    assert!(loses_the_row(&[DELETE, PREPARE, "checkpoint"], &["commit prepared 'p'"]));
    assert!(!loses_the_row(&["checkpoint", DELETE, PREPARE], &["commit prepared 'p'"]));
}

#[test]
fn discarded_promotion_is_unsafe_only_if_it_aborted_a_transaction_that_spans_the_common_checkpoint() {
    test_support::require_postgres!(13, crate::harness::bin());
    for (statement, expected) in [(DELETE, true), (COUNT, false)] {
        let harness = Harness::new();
        let (primary, mut promoted) = begin(&harness);
        let session = Session::open(&primary);
        session.sql(statement);
        session.sql("checkpoint");
        wait_until_caught_up(&primary, &promoted);
        promoted.promote();
        promoted.stop_fast();
        let fork = wal::scan_end(&promoted.pgdata, ScanStart::Redo).unwrap().lineage.ancestors[0].end;
        assert_eq!(is_predicted(&promoted, &cluster::Lineage::initdb(), fork), expected);
    }
}
