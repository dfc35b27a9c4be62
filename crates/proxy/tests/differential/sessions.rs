//! A session begins and ends as on PostgreSQL, and session mode removes the differences that the manual says it does.

use std::time::Duration;

use test_support::wait_until_within;

use crate::client::{Client, Reply};
use crate::harness::WAIT_TIMEOUT;
use crate::servers::{DATABASE, IN_SESSION_MODE, Servers};
use crate::workload::Request;

const BOTH_MODES: &[&str] = &[DATABASE, IN_SESSION_MODE];
const SETUP: &str = "CREATE USER clerk; CREATE ROLE auditor ROLE clerk; CREATE TABLE visits (id serial);
    GRANT ALL ON visits, visits_id_seq TO PUBLIC; ALTER ROLE clerk SET DateStyle = 'SQL, DMY';
    ALTER ROLE clerk SET session_preload_libraries = auto_explain; ALTER ROLE clerk SET auto_explain.log_verbose = 1";
const STATE: &str = "SELECT session_user, current_user, '01/02/03'::date, current_setting('application_name'),
    current_setting('auto_explain.log_verbose', true),
    current_setting('transaction_read_only'), current_setting('work_mem'), nullif(current_setting('app.site', true), '')";
const WRITE: &str = "INSERT INTO visits DEFAULT VALUES";

/// A port and a database name.
#[derive(Clone, Copy)]
struct Endpoint(u16, &'static str);

impl Endpoint {
    fn connect(self, user: &str, parameters: &[&str]) -> Client {
        let parameters: Vec<String> = parameters.iter().map(ToString::to_string).collect();
        Client::connect(self.0, user, self.1, &parameters).unwrap()
    }

    /// All replies of a session that runs `statements`, from its login to the end of its socket.
    fn session(self, user: &str, parameters: &[&str], statements: &[&str]) -> Vec<Reply> {
        let mut client = self.connect(user, parameters);
        // The server's notices at login are not forwarded.
        let mut replies = client.take_replies();
        replies.retain(|reply| !matches!(reply, Reply::Other(_)));
        if !client.closed {
            replies.extend(run(&mut client, statements));
            client.send_terminate();
            replies.extend(client.read_to_end());
        }
        replies
    }
}

fn run(client: &mut Client, statements: &[&str]) -> Vec<Reply> {
    for statement in statements {
        client.send(&[Request::Simple(vec![statement.to_string()])]);
        client.finish();
    }
    client.take_replies()
}

fn start() -> Servers {
    let mut servers = Servers::start();
    servers.admin.rows(SETUP);
    servers
}

#[track_caller]
fn compare(
    servers: &mut Servers,
    databases: &[&'static str],
    script: impl Fn(Endpoint, &mut Client) -> Vec<Reply>,
) {
    let expected = script(Endpoint(servers.postgres.port, DATABASE), &mut servers.admin);
    assert!(!expected.is_empty());
    for database in databases {
        assert_eq!(
            script(Endpoint(servers.proxy_port, database), &mut servers.admin),
            expected,
            "{database}"
        );
    }
}

/// Waits until new clients of the proxy see a change on the server, which takes up to a second.
fn wait_for_change(servers: &Servers, statements: &[&str]) {
    let through = |port, database| Endpoint(port, database).session("clerk", &["DateStyle=ISO"], statements);
    for database in BOTH_MODES {
        let is_same = || through(servers.proxy_port, database) == through(servers.postgres.port, DATABASE);
        assert!(wait_until_within(WAIT_TIMEOUT, Duration::from_millis(100), is_same), "{database}");
    }
}

#[test]
fn a_session_begins_with_the_same_state_from_every_source() {
    let mut servers = start();
    let long_name = format!("application_name={}", "n".repeat(70));
    for (user, parameters) in [
        ("postgres", &["session_authorization=clerk"][..]),
        ("postgres", &[]),
        ("postgres", &["transaction_read_only=on"]),
        ("postgres", &["role=auditor", "log_statement=ddl"]),
        ("postgres", &["options=-c datestyle=ISO,DMY", "DateStyle=ISO"]),
        ("postgres", &["options=-c datestyle=german -c datestyle=ymd"]),
        ("clerk", &[]),
        ("clerk", &["DateStyle=ISO"]),
        ("clerk", &["application_name=café"]),
        ("clerk", &[&long_name]),
        ("clerk", &["role=auditor"]),
    ] {
        compare(&mut servers, BOTH_MODES, |to, _| to.session(user, parameters, &[STATE, "RESET ALL", STATE]));
    }
    servers.admin.rows("REVOKE auditor FROM clerk");
    compare(&mut servers, BOTH_MODES, |to, _| to.session("clerk", &["role=auditor"], &[STATE]));

    servers.admin.rows("ALTER SYSTEM SET TimeZone = 'Asia/Tokyo'");
    servers.admin.rows("ALTER SYSTEM SET DateStyle = 'ISO, YMD'");
    let before = servers.admin.rows("SELECT pg_reload_conf(); SHOW TimeZone").pop();
    assert!(crate::servers::wait_until(WAIT_TIMEOUT, || servers.admin.rows("SHOW TimeZone").pop() != before));
    wait_for_change(&servers, &[]);

    if !servers.admin.rows("SELECT WHERE current_setting('server_version_num')::int >= 170000").is_empty() {
        settings_of_a_login_trigger_reach_every_client(&mut servers);
    }
}

fn settings_of_a_login_trigger_reach_every_client(servers: &mut Servers) {
    servers.admin.rows(
        "CREATE FUNCTION set_site() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.site', session_user, false)$$;
         CREATE FUNCTION greet() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
         AS $$BEGIN SET work_mem = '7MB'; SET log_statement = ddl; PERFORM set_site(); CREATE TEMP TABLE basket ();
         END$$;
         CREATE EVENT TRIGGER greet ON login EXECUTE FUNCTION greet()",
    );
    wait_for_change(servers, &[STATE]);
    for parameters in [&[][..], &["application_name=till"], &[]] {
        compare(servers, BOTH_MODES, |to, _| {
            to.session("clerk", parameters, &[STATE, WRITE, "SET app.site = 1", STATE])
        });
        compare(servers, &[IN_SESSION_MODE], |to, _| {
            to.session("postgres", parameters, &["TABLE basket", "INSERT INTO basket SELECT"])
        });
    }
    servers.admin.rows("ALTER ROLE clerk SET log_statement = ddl");
    wait_for_change(servers, &["SHOW log_statement"]);
}

#[test]
fn a_partial_date_style_is_completed_at_the_connection_limit() {
    let mut servers = start();
    // The proxy asks the server again for each set of parameters, and races with the exit of a refused backend.
    let session = |port, number: u32| {
        let parameters = ["DateStyle=ISO", &format!("app.number={number}")];
        Endpoint(port, DATABASE).session("clerk", &parameters, &[STATE])
    };
    let expected = session(servers.postgres.port, 0);
    servers.admin.rows("ALTER ROLE clerk CONNECTION LIMIT 1");
    for number in 1..=20 {
        assert_eq!(session(servers.proxy_port, number), expected, "session {number}");
    }
}

#[test]
fn a_session_ends_after_its_replies_and_leaves_nothing() {
    test_support::require_postgres!(14);
    let mut servers = start();
    for last in ["SELECT pg_sleep(0.05)", WRITE, "COMMIT", "SELECT 1 / 0"] {
        for request in [Request::Simple(vec![last.into()]), Request::unnamed(last)] {
            compare(&mut servers, BOTH_MODES, |to, _| {
                let mut client = to.connect("clerk", &[]);
                client.take_replies();
                client.send(std::slice::from_ref(&request));
                client.send_terminate();
                client.read_to_end()
            });
        }
    }
    for state in
        ["SELECT pg_advisory_lock(1); CREATE TEMP TABLE scratch (t text)", "BEGIN; LOCK visits"].repeat(5)
    {
        compare(&mut servers, BOTH_MODES, |to, admin| {
            to.session("clerk", &[], &[state]);
            run(
                admin,
                &[
                    "LOCK visits NOWAIT; SELECT pg_try_advisory_xact_lock(1), count(*) FROM pg_class WHERE relname = 'scratch'",
                ],
            )
        });
    }
    for seed in ["SET seed = 0.5", "SELECT set_config('seed', '0.5', false)"] {
        compare(&mut servers, BOTH_MODES, |to, _| {
            let seeded = to.session("clerk", &[], &[seed, "SELECT random()"]);
            to.session("clerk", &[], &[seed]);
            assert!(!seeded.contains(&to.connect("clerk", &[]).rows("SELECT random()")[0]));
            seeded
        });
    }
    for (modes, statement) in [
        (BOTH_MODES, "BEGIN; SET LOCAL idle_in_transaction_session_timeout = 1000"),
        (&[IN_SESSION_MODE], "SET idle_session_timeout = 1000"),
    ] {
        compare(&mut servers, modes, |to, _| {
            let mut client = to.connect("clerk", &[]);
            client.rows(statement);
            client.read_to_end()
        });
    }
}

#[test]
fn session_mode_keeps_what_transaction_mode_cannot() {
    compare(&mut start(), &[IN_SESSION_MODE], |to, admin| {
        admin.rows("TRUNCATE visits RESTART IDENTITY; ALTER ROLE clerk RESET work_mem");
        let mut client = to.connect("clerk", &[]);
        let hidden = "DO $$BEGIN EXECUTE reverse('7 = etis.ppa TES'); END$$";
        run(&mut client, &[WRITE, hidden]);
        let pid = client.rows("SELECT pg_backend_pid()");
        admin.rows("ALTER ROLE clerk SET work_mem = '9MB'");
        let has_changed =
            || to.connect("clerk", &[]).rows("SELECT WHERE current_setting('work_mem') = '9MB'").len() == 1;
        assert!(wait_until_within(WAIT_TIMEOUT, Duration::from_millis(100), has_changed));
        to.session("clerk", &[], &[WRITE]);
        assert_eq!(client.rows("SELECT pg_backend_pid()"), pid);
        let replies = run(&mut client, &["SELECT lastval()", "SELECT lastval()", STATE]);
        admin.rows("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'clerk'");
        [replies, client.read_to_end()].concat()
    });
}
