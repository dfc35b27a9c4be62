//! The SQL that workloads are drawn from, by feature.
//!
//! In a template, `{a|b}` is a random choice, `{n}` a number below 100 and `{me}` the client's number. ` -> ` separates
//! statements that the client sends one after another, while other clients run in between. ` @ ` precedes each value of
//! a parameter.

pub struct Feature {
    pub name: &'static str,
    /// Statements that show the state that the feature changes.
    pub probes: &'static [&'static str],
    pub templates: &'static [&'static str],
}

/// The statement templates that every workload uses.
pub const BASIC: &[&str] = &[
    "SELECT id, n, note FROM items ORDER BY id, n, note",
    "SELECT sum(n) FROM items",
    "SELECT n FROM items WHERE id = $1 ORDER BY n @ {1|2|3}",
    "INSERT INTO items VALUES ({n}, {n}, current_user){| RETURNING id, note}",
    "UPDATE items SET n = n + 1 WHERE id = $1 @ {1|2|3}",
    "DELETE FROM items WHERE id = {n}",
];

pub const BEGIN: &str = "{BEGIN|BEGIN|START TRANSACTION}";
pub const END: &str =
    "{COMMIT|COMMIT|COMMIT|END|ROLLBACK|COMMIT AND CHAIN -> COMMIT|ROLLBACK AND CHAIN -> ABORT}";

/// Ways to begin a transaction with the feature `isolation`.
pub const BEGIN_ISOLATED: &[&str] = &[
    "BEGIN ISOLATION LEVEL {READ UNCOMMITTED|READ COMMITTED|REPEATABLE READ|SERIALIZABLE}{||, READ ONLY}",
    "START TRANSACTION ISOLATION LEVEL {REPEATABLE READ|SERIALIZABLE}",
    "BEGIN -> SET TRANSACTION {ISOLATION LEVEL REPEATABLE READ|ISOLATION LEVEL SERIALIZABLE|READ ONLY}",
    "BEGIN -> SET {|LOCAL }transaction_isolation = '{repeatable read|serializable}'",
    "BEGIN -> {SHOW work_mem|SET LOCAL work_mem = '2MB'|LOCK prices IN ACCESS SHARE MODE} -> \
     SET TRANSACTION ISOLATION LEVEL {REPEATABLE READ|SERIALIZABLE}",
    "BEGIN ISOLATION LEVEL REPEATABLE READ -> {SHOW work_mem|SAVEPOINT a|LOCK prices IN SHARE MODE} -> \
     SELECT sum(n) FROM items",
];

/// Startup parameters with the feature `startup`.
pub const STARTUP: &[&str] = &[
    "application_name=client{me}",
    "TimeZone={Asia/Tokyo|America/Lima}",
    "DateStyle={German|SQL, DMY|iso}",
    "client_encoding={LATIN1|SJIS|utf-8}",
    "extra_float_digits={0|3}",
    "options=-c {search_path=other,public|work_mem=3MB|role=alice|app.tenant=start{me}}",
    "options=-c default_transaction_isolation=serializable -c work_mem=5MB",
];

/// Statements that sleep until they are canceled or terminated.
pub const SLEEPS: &[&str] = &["SELECT pg_sleep(600)", "INSERT INTO prices SELECT 7, 7 FROM pg_sleep(600)"];

/// Statements whose meaning depends on the settings in effect when they are parsed.
pub const DEPENDS_ON_SETTINGS: &[&str] = &[
    "SELECT ('01/02/2020'::date - '2020-01-01'::date)",
    "SELECT extract(epoch FROM '2020-01-01 12:00'::timestamptz)",
    "SELECT length('a\\\\b')",
    "SELECT extract(epoch FROM '-1 2:00:00'::interval)",
    "SELECT 1 = NULL",
];

const WHO: &str = "SELECT current_user, session_user, current_setting('search_path')";
const SETTINGS: &str = "SELECT current_setting('work_mem'), current_setting('search_path'), \
    current_setting('application_name'), '2020-02-01 12:00+00'::timestamptz, 1 / 3::float8, \
    current_setting('random_page_cost'), current_setting('default_transaction_isolation')";
const CUSTOM: &str =
    "SELECT 'custom', current_setting('app.tenant', true), current_setting('app.email', true)";
const ADVISORY: &str = "SELECT objid, mode FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1, 2";

pub const FEATURES: &[Feature] = &[
    Feature {
        name: "isolation",
        probes: &["SHOW transaction_isolation", "SHOW transaction_read_only"],
        templates: &[
            "SET SESSION CHARACTERISTICS AS TRANSACTION \
             {ISOLATION LEVEL REPEATABLE READ|ISOLATION LEVEL SERIALIZABLE|READ ONLY|READ WRITE}",
            "SET default_transaction_isolation = '{read committed|repeatable read|serializable}'",
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            "UPDATE items SET n = n + 100 WHERE id = {1|2|3}",
        ],
    },
    Feature {
        name: "locks",
        probes: &[],
        templates: &[
            "LOCK {|TABLE }{items|prices} IN {ACCESS SHARE|SHARE|EXCLUSIVE|ACCESS EXCLUSIVE} MODE{| NOWAIT}",
            "SELECT id FROM items ORDER BY id FOR {UPDATE|SHARE}{| NOWAIT| SKIP LOCKED}",
        ],
    },
    Feature {
        name: "queues",
        probes: &["WITH w AS (TABLE items) SELECT md5(n::text) FROM w ORDER BY id"],
        templates: &[
            "WITH w AS (SELECT id FROM items WHERE id = {1|2} FOR UPDATE SKIP LOCKED) UPDATE items SET n = n + 1 FROM w WHERE items.id = w.id",
            "WITH w AS (DELETE FROM items WHERE id = {2|3} RETURNING id) SELECT id / {1|0} FROM w",
            "UPDATE items SET n = n + lib.announce() WHERE id = 1{| RETURNING n}",
        ],
    },
    Feature {
        name: "savepoints",
        probes: &[SETTINGS],
        templates: &[
            "SAVEPOINT {a|b}",
            "{RELEASE|ROLLBACK TO} {a|b}",
            "BEGIN -> SAVEPOINT a -> {SELECT 1 / 0|SET work_mem = '7MB'|DELETE FROM items} -> \
             {ROLLBACK TO|RELEASE} a -> COMMIT",
        ],
    },
    Feature {
        name: "settings",
        probes: &[SETTINGS, "SHOW {work_mem|search_path|TimeZone}"],
        templates: &[
            "SET {||SESSION |LOCAL }{work_mem = '{1|2|8}MB'|search_path = other, public|search_path = ''}",
            "SET {|LOCAL }{TIME ZONE 'Europe/Rome'|TIME ZONE -3|DateStyle = 'SQL, DMY'|SCHEMA 'other'}",
            "SET {application_name = 'it''s {me}'|extra_float_digits = -{1|5}|random_page_cost = 1.23456789}",
            "SELECT set_config('{work_mem', '6MB|search_path', 'other|TimeZone', 'Asia/Dubai}', {true|false})",
            "SELECT set_config($1, $2, false) @ work_mem @ {9|10}MB",
            "RESET {ALL|work_mem|search_path|TimeZone|DateStyle|application_name}",
            "SET {work_mem|search_path|TimeZone} TO DEFAULT",
            "DISCARD {ALL|PLANS}",
        ],
    },
    Feature {
        name: "custom",
        probes: &[CUSTOM],
        templates: &[
            "SET {||LOCAL }app.tenant = '{me}{n}'",
            "SET \"app\".\"email\" TO 'a{me}.b@example.com'",
            "SELECT set_config('app.tenant', 't{me}', {true|false})",
            "SELECT set_config($1, $2, false) @ app.tenant @ p{me}",
            "{|INSERT INTO prices }SELECT length(lib.enter('f{me}{n}'))",
            "RESET {app.tenant|ALL}",
            "SHOW app.tenant",
        ],
    },
    Feature {
        name: "dotted",
        probes: &[CUSTOM],
        templates: &[
            "<<300*SET app.email = 'u.n#@example.com'; >>SELECT 1 -> SET app.tenant = 'd{me}'",
            "SELECT set_config('app.email', md5(concat(ARRAY[<<300*'a.b#', >>''])), false) -> \
             SET app.tenant = 'v{me}'",
            "<<300*SET many.n# = 1; >>SET app.tenant = 'm{me}'",
        ],
    },
    Feature {
        name: "roles",
        probes: &[
            WHO,
            "SELECT current_setting('session_replication_role'), current_setting('log_statement')",
        ],
        templates: &[
            "SET {||LOCAL }ROLE {alice|bob|NONE}",
            "SELECT set_config('role', '{alice|bob}', false)",
            "SET {log_statement = 'ddl'|session_replication_role = replica} -> SET ROLE {alice|bob}",
            "SET SESSION AUTHORIZATION {alice|app} -> SELECT session_user -> RESET SESSION AUTHORIZATION",
            "{RESET ROLE|RESET ALL|DISCARD ALL}",
        ],
    },
    Feature {
        name: "functions",
        probes: &[WHO, "SELECT 'hidden', current_setting('geqo_seed'), current_setting('app.hidden', true)"],
        templates: &[
            "SELECT lib.become('{alice|bob|NONE}')",
            "SELECT lib.look_in('{other, public|public}')",
            "CALL lib.move_to('{Asia/Tokyo|Europe/Rome}')",
            "DO $$ BEGIN {SET ROLE alice|SET search_path = other, public|RESET ROLE}; END $$",
            "SELECT lib.{hide|reveal|reveal}({1|2}, '0.{me}')",
            "CALL lib.add_and_commit({n})",
        ],
    },
    Feature {
        name: "startup",
        probes: &[SETTINGS, WHO, CUSTOM],
        templates: &[
            "RESET {ALL|work_mem|search_path|TimeZone|DateStyle|ROLE|app.tenant|client_encoding}",
            "SET {work_mem = '1MB'|TimeZone = 'UTC'|search_path = public|DateStyle = 'MDY'}",
            "DISCARD ALL",
        ],
    },
    Feature {
        name: "encodings",
        probes: &["SELECT chr(233), current_setting('search_path')", "SELECT chr(34920)", CUSTOM],
        templates: &[
            "SET {client_encoding =|NAMES} '{LATIN1|SJIS|UTF8}'",
            "RESET client_encoding",
            "SET {search_path = \"é\", public|app.tenant = 'é{me}'|app.tenant = E'表'}",
            "INSERT INTO items VALUES ({n}, 0, '{é|表}')",
            "SELECT octet_length($1::text) @ {é|表}",
        ],
    },
    Feature {
        name: "prepared",
        probes: &["SELECT * FROM prices ORDER BY 1, 2"],
        templates: &[
            "INSERT INTO prices (id, amount) VALUES ($1, $2) @ {n} @ 1234567.89",
            "SELECT amount FROM prices WHERE amount <> $1 ORDER BY 1 @ 2",
            "ALTER TABLE prices ALTER amount TYPE {numeric|real|float8}",
            "ALTER TABLE prices {ADD extra int|DROP extra}",
            "SET search_path = {other, public|public}",
            "DEALLOCATE {ALL|s1}",
        ],
    },
    Feature {
        name: "analysis",
        probes: DEPENDS_ON_SETTINGS,
        templates: &[
            "SET {DateStyle = 'ISO, {DMY|MDY}'|TimeZone = '{UTC|Asia/Tokyo}'}",
            "SET {standard_conforming_strings = {on|off}|transform_null_equals = {on|off}}",
            "SET {|LOCAL }IntervalStyle = {sql_standard|postgres}",
        ],
    },
    Feature {
        name: "prepare",
        probes: &["EXECUTE q", "SELECT 'backend', pg_backend_pid(), count(*) FROM pg_prepared_statements"],
        templates: &["PREPARE q AS SELECT {me} -> EXECUTE q -> DEALLOCATE {q|ALL}"],
    },
    Feature {
        name: "cursors",
        probes: &["FETCH 1 FROM c", "SELECT name FROM pg_cursors WHERE name = 'c'"],
        templates: &[
            "BEGIN -> DECLARE c CURSOR FOR SELECT id FROM items ORDER BY 1 -> FETCH 2 FROM c -> COMMIT",
            "DECLARE c CURSOR WITH HOLD FOR SELECT id FROM items ORDER BY 1 -> FETCH c -> CLOSE {c|ALL}",
        ],
    },
    Feature {
        name: "advisory",
        probes: &[ADVISORY],
        templates: &[
            "SELECT pg_{|try_}advisory_lock{|_shared}({1|2}) -> SELECT pg_advisory_unlock_all()",
            "SELECT pg_try_advisory_lock(1) -> SELECT pg_advisory_unlock({1|1|2})",
            "SELECT {lib.claim({1|2})|* FROM lib.claimed|lib.run('SELECT lib.claim(2)')} -> SELECT lib.release()",
            "SELECT pg_try_advisory_xact_lock({1|2})",
        ],
    },
    Feature {
        name: "sequences",
        probes: &["SELECT lastval()", "SELECT currval('public.ids')"],
        templates: &[
            "SELECT {nextval('public.ids')|lib.next_id()}",
            "INSERT INTO orders DEFAULT VALUES -> SELECT lastval()",
            "DISCARD SEQUENCES",
        ],
    },
    Feature {
        name: "temporary",
        probes: &["SELECT * FROM scratch ORDER BY 1"],
        templates: &[
            "CREATE {TEMP|TEMPORARY} TABLE scratch AS SELECT {me} AS n -> INSERT INTO scratch VALUES ({n}) -> \
             {DROP TABLE scratch|DISCARD TEMP}",
            "BEGIN -> CREATE TEMP TABLE scratch (n int) ON COMMIT {DROP|DELETE ROWS} -> COMMIT",
            "{SELECT {me} AS n INTO TEMP scratch|CREATE TABLE pg_temp.scratch (n int)} -> DISCARD TEMP",
        ],
    },
    Feature {
        name: "listen",
        probes: &["SELECT pg_listening_channels() ORDER BY 1"],
        templates: &[
            "{LISTEN news|LISTEN news|CALL lib.subscribe()} -> SELECT 1 -> SELECT 2 -> UNLISTEN {news|*|sport}",
            "NOTIFY news, '{me}{n}'",
            "SELECT pg_notify('news', '{me}{n}')",
        ],
    },
    Feature {
        name: "copy",
        probes: &["COPY (SELECT * FROM items ORDER BY 1, 2, 3) TO STDOUT{| (FORMAT csv)}"],
        templates: &[],
    },
    Feature {
        name: "long",
        probes: &[WHO, ADVISORY, CUSTOM],
        templates: &[
            "SELECT length('<<{17000|70000}*x>>')",
            "SELECT length($1::text) @ <<{17000|70000}*x>>",
            "INSERT INTO prices SELECT length('<<{17000|17000|70000|70000|70000|1100000}*x>>')",
            "/* <<{17000|17000|70000|70000|70000|70000|70000|1100000}*x>> */ \
             {SET ROLE alice|SET search_path = other|SET app.tenant = 'l{me}'|SELECT pg_try_advisory_lock(3)}",
        ],
    },
    Feature {
        name: "errors",
        probes: &[],
        templates: &[
            "{SELECT 1 / 0|SELEC 1|SELECT * FROM missing|SET work_mem = 'much'|SET missing = 1}",
            "INSERT INTO items VALUES (1, 0, 'duplicate')",
            "SELECT 6 / (3 - id) FROM generate_series(1, 4) id",
            "SELECT $1::int @ none",
            "DO $$ BEGIN RAISE {WARNING|EXCEPTION} 'raised'; END $$",
            "{|/* nothing */|COMMIT|ROLLBACK|VACUUM prices}",
        ],
    },
    Feature { name: "cancel", probes: &[], templates: &[] },
    Feature { name: "terminate", probes: &[], templates: &[] },
    Feature { name: "pipelines", probes: &[], templates: &[] },
];
