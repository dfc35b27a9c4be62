//! Tests of the SQL classifier.

use super::*;

fn verb_of(text: &str) -> (StatementKind, bool) {
    let t = classify(text.as_bytes());
    (t.verb, t.is_multi_statement)
}

#[test]
fn statement_kind_is_recognized() {
    for (text, verb, is_multi_statement) in [
        ("", StatementKind::Empty, false),
        (" ; -- nothing\n ;", StatementKind::Empty, false),
        ("BEGIN", StatementKind::Begin, false),
        ("start transaction isolation level serializable;", StatementKind::Begin, false),
        ("/* c /* nested */ ; */ commit ;", StatementKind::Commit, false),
        ("END", StatementKind::Commit, false),
        ("COMMIT PREPARED 'x'", StatementKind::Other, false),
        ("rollback to savepoint a", StatementKind::Other, false),
        ("ROLLBACK WORK TO a", StatementKind::Other, false),
        ("abort", StatementKind::Rollback, false),
        ("insert into t values (';')", StatementKind::Write, false),
        ("insert into t values ($$;$$); commit", StatementKind::Write, true),
        ("select $a$ ; $b$ ; $a$, 'it''s;', E'\\';', \"a;b\", $1", StatementKind::Select, false),
        ("select 1; select 2", StatementKind::Select, true),
        ("; select 1", StatementKind::Select, false),
        ("(select 1)", StatementKind::Other, false),
    ] {
        assert_eq!(verb_of(text), (verb, is_multi_statement), "{text}");
    }
}

#[test]
fn state_that_outlives_a_transaction_is_detected() {
    assert!(classify(b"CREATE TEMP TABLE x ()").temporary);
    assert!(classify(b"create or replace temporary view v as select 1").temporary);
    assert!(classify(b"select 1 into temp x").temporary);
    assert!(classify(b"select 1 into local temp x").temporary);
    assert!(!classify(b"select temp from weather").temporary);
    assert!(!classify(b"create table x (a int, b int, c int, temp int)").temporary);
    assert!(classify(b"select 1; select pg_advisory_lock(1)").locks);
    assert!(!classify(b"select pg_advisory_xact_lock(1)").locks);
    assert!(classify(b"declare c cursor with hold for select 1").holds);
    assert!(classify(b"set search_path to a").sets);
    assert!(classify(b"select set_config('a.b', '1', false)").sets);
    assert!(!classify(b"update t set a = 1").sets);
    assert!(classify(b"commit and chain").chains);
    assert!(!classify(b"commit and no chain").chains);
}

#[test]
fn fast_path_agrees_with_the_full_classifier() {
    let words = [
        "a",
        "1",
        "$1",
        "*",
        "=",
        "(",
        ")",
        ",",
        ";",
        "'",
        "\"",
        "-",
        "/",
        "--",
        "/*",
        "*/",
        "$$",
        "$a$",
        "e'",
        "into",
        "temp",
        "LOCAL",
        "set_config",
        "pg_temp",
        "commit",
        "pg_advisory_lock",
        "$$$$set_config",
        "for",
        "update",
        "\n",
        "x",
    ];
    for (a, b, c) in words.iter().flat_map(|a| words.iter().flat_map(move |b| words.map(|c| (*a, *b, c)))) {
        for text in [alloc::format!("SELECT {a} {b} {c};"), alloc::format!("select{a}{b} {c}")] {
            assert_eq!(classify(text.as_bytes()), read(text.as_bytes()), "{text}");
        }
    }
}

#[test]
fn select_fast_path_is_not_taken_if_a_keyword_needs_the_full_classifier() {
    for word in SIGNIFICANT_WORDS.iter().map(|word| core::str::from_utf8(word).unwrap_or_default()) {
        for blank in [" ", ",", "\n", "."] {
            let text = alloc::format!("select x{blank}{word}{blank}y");
            assert!(plain::classify(text.as_bytes()).is_none(), "{text}");
            let text = alloc::format!("select x_{word}{blank}y{word}");
            assert!(plain::classify(text.as_bytes()).is_some(), "{text}");
        }
    }
}

#[test]
fn keyword_prefilter_passes_every_keyword_that_affects_classification() {
    for word in SIGNIFICANT_WORDS {
        assert!(may_be_significant(word) && may_be_significant(&word.to_ascii_uppercase()));
    }
    let sees =
        |text: &str, what: fn(StatementTraits) -> bool| assert!(what(classify(text.as_bytes())), "{text}");
    sees("update PG_SETTINGS set setting = 1", |t| t.sets);
    sees("select PG_TEMP.f()", |t| t.temporary);
    sees("prepare TRANSACTION 'x'", |t| t.ends);
    sees("rollback work TO x", |t| !t.ends);
    sees("set LOCAL a = 1", |t| !t.sets);
    sees("set CONSTRAINTS all deferred", |t| !t.sets);
}

#[test]
fn prepared_statement_names_are_found() {
    let found = |text: &'static str| prepared_name(text.as_bytes()).map(|r| &text[r]);
    assert_eq!(found("DEALLOCATE _pg3_0"), Some("_pg3_0"));
    assert_eq!(found("/* whose */ -- why\nEXECUTE x"), Some("x"));
    assert_eq!(found("; EXECUTE x"), Some("x"));
    assert_eq!(found("analyze; deallocate x"), None);
    assert_eq!(found("explain analyze; execute x"), None);
    assert_eq!(found(" deallocate prepare \"a b\";"), Some("a b"));
    assert_eq!(found("EXECUTE x(1, 2)"), Some("x"));
    assert_eq!(found("explain (costs off) execute x"), Some("x"));
    assert_eq!(found("DEALLOCATE ALL"), None);
    assert_eq!(found("delete from t"), None);
    assert_eq!(found("explain select 1"), None);
}

#[test]
fn statements_that_may_run_functions_or_triggers_are_detected() {
    for (text, may_run_code, calls) in [
        ("select a from t where b in (1, 2) and c = lower('X')", false, false),
        ("begin; set local a = 1; lock t; savepoint s; show a; commit", false, false),
        ("select a::varchar(10) from unnest(array[1]) as t(a)", false, false),
        ("select become('x')", true, true),
        ("select app.lower('x')", true, true),
        ("select 1; (select \"F\"())", true, true),
        ("call p()", true, true),
        ("insert into t (a) values (1)", true, false),
        ("fetch all from c", true, true),
        ("explain analyze create temp table t as select 1", true, true),
        ("create temp table t (a int) on commit drop", true, false),
        ("call p(); create temp table t (a int) on commit drop", true, true),
        ("notify a", false, false),
    ] {
        let traits = classify(text.as_bytes());
        assert_eq!((traits.may_run_code, traits.calls), (may_run_code, calls), "{text}");
    }
    assert!(classify(b"select 1 -- comment\r; set a = 1").sets && classify(b"\x0bset a = 1").sets);
}

#[test]
fn deallocate_can_be_retried_and_a_function_with_a_schema_cannot() {
    assert!(only_reads(b"DEALLOCATE pdo_stmt_00000001") && !only_reads(b"DEALLOCATE a; CALL p()"));
    assert!(only_reads(b"SELECT md5('a')") && !only_reads(b"SELECT shop.md5('a')"));
}

#[test]
fn the_fast_path_agrees_with_the_parser() {
    let endings = [
        "",
        ";",
        "s",
        " work",
        " t SET n = $1 * 2",
        " and chain",
        " prepared x",
        " pg_settings SET a = b",
        "; x",
    ];
    let mut fast = 0;
    for keyword in ["SELECT", "update", "Delete", "BEGIN", "commit", "copy", "show"] {
        for text in endings.map(|ending| alloc::format!("{keyword}{ending}")) {
            assert_eq!(classify(text.as_bytes()), read(text.as_bytes()), "{text}");
            fast += usize::from(plain::classify(text.as_bytes()).is_some());
        }
    }
    assert_eq!(fast, 20);
}
