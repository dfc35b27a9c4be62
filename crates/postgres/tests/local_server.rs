//! Tests `LocalServer` against a real server: its persistent connections, reloads and promotions.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod real;

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use cluster::report::ServerState;
use cluster::{Lsn, MemberId, SyncRule, Term, Timeline};
use guard::tree;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use postgres::PromoteParams;
use postgres::RunAs;
use postgres::layout::{SYNC_CONF, UPSTREAM_CONF};
use real::TestServer;
use real::local_server::attach;
use test_support::{pg_bin, temp_dir_on_disk, wait_until};
use wal::history;

fn agent_sessions(server: &TestServer) -> Vec<String> {
    let pids = server.sql(
        "select pid || ' ' || state || ' ' || coalesce(backend_xmin::text, 'no snapshot') \
         from pg_stat_activity where application_name = 'tanist' order by pid",
    );
    pids.lines().map(ToString::to_string).collect()
}

fn slots(server: &TestServer) -> String {
    server.sql("select string_agg(slot_name, ' ' order by slot_name) from pg_replication_slots")
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_reuses_its_two_connections_and_reopens_them_after_a_server_restart() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    let local = attach(dir.path(), &server).await;
    let mut wanted: BTreeMap<MemberId, Lsn> = BTreeMap::new();
    wanted.insert("n2_1".parse().unwrap(), Lsn::ZERO);
    wanted.insert("n3_1".parse().unwrap(), Lsn::ZERO);
    local.keep_slots(&wanted).await.unwrap();
    let probe = local.prober.probe().await;
    assert!(probe.server.state == ServerState::Primary && probe.server.sysid != 0, "{probe:?}");
    assert_eq!(slots(&server), "tanist_n2_1 tanist_n3_1");
    wait_until("an idle server", || agent_sessions(&server).iter().all(|l| l.ends_with("idle no snapshot")));
    let first = agent_sessions(&server);
    assert_eq!(first.len(), 2);
    wanted.remove(&"n3_1".parse().unwrap());
    for _ in 0..20 {
        local.keep_slots(&wanted).await.unwrap();
        assert_eq!(local.prober.probe().await.server.state, ServerState::Primary);
    }
    assert_eq!(slots(&server), "tanist_n2_1");
    wait_until("the same two", || agent_sessions(&server) == first);

    // The connections do not delay a fast shutdown, and the first calls after a restart succeed.
    server.stop_fast();
    assert!(local.keep_slots(&wanted).await.is_err());
    server.start_standby(None);
    local.keep_slots(&wanted).await.unwrap();
    let probe = local.prober.probe().await;
    assert_eq!((probe.server.state, probe.server.trouble.clone()), (ServerState::Standby, None), "{probe:?}");
    assert_eq!(probe.server.end, server.replayed());
    // The connections survive a promotion and do not delay it.
    let before = agent_sessions(&server);
    assert_eq!(before.len(), 2);
    server.promote();
    let probe = local.prober.probe().await;
    assert_eq!(probe.server.state, ServerState::Primary);
    assert_eq!(probe.leading.unwrap().end, probe.server.end);
    local.keep_slots(&wanted).await.unwrap();
    let pids =
        |all: Vec<String>| all.iter().map(|l| l.split(' ').next().unwrap().to_string()).collect::<Vec<_>>();
    assert_eq!(pids(agent_sessions(&server)), pids(before));
}

/// Otherwise the next action could read the result of the canceled query.
#[tokio::test(flavor = "multi_thread")]
async fn connection_of_a_canceled_action_is_closed() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    let local = attach(dir.path(), &server).await;
    let mut wanted: BTreeMap<MemberId, Lsn> = BTreeMap::new();
    for i in 0..10 {
        wanted.insert(format!("n{i}_1").parse().unwrap(), Lsn::ZERO);
        let action = local.keep_slots(&wanted);
        let _ = tokio::time::timeout(Duration::from_micros(300 * i), action).await;
    }
    local.keep_slots(&wanted).await.unwrap();
    assert_eq!(slots(&server).split(' ').count(), 10);
    wait_until("canceled connections to close", || agent_sessions(&server).len() == 1);
}

/// The override was removed but the reload failed. The next call must reload although the file is clean.
#[tokio::test(flavor = "multi_thread")]
async fn failed_reload_after_removing_overrides_is_retried() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    let local = attach(dir.path(), &server).await;
    // The first call always reloads, because the previous agent may have died before doing so.
    assert!(local.settings.revert_overrides().await.unwrap());
    assert!(!local.settings.revert_overrides().await.unwrap());
    server.sql("alter system set synchronous_standby_names = 'x'");
    server.sql("select pg_reload_conf()");
    let names = || server.sql("show synchronous_standby_names");
    wait_until("the override", || names() == "x");
    local.settings.revert_overrides().await.unwrap_err();
    assert!(!server.pgdata_text("postgresql.auto.conf").contains("synchronous_standby_names"));
    assert_eq!(names(), "x", "on disk only");
    assert!(local.settings.revert_overrides().await.unwrap());
    wait_until("the reload", || names().is_empty());
    assert!(!local.settings.revert_overrides().await.unwrap());
}

/// Kills the server that the fake guard started.
struct ServerCleanup(std::path::PathBuf);

impl Drop for ServerCleanup {
    fn drop(&mut self) {
        tree::kill_all(&self.0);
    }
}

/// The standby has switched to the history of an abandoned promotion. It must be promoted from the timeline
/// of its own WAL, on which it was elected.
#[tokio::test(flavor = "multi_thread")]
async fn promotion_discards_abandoned_timelines() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    server.sql("create table t(v text)");
    server.stop_fast();
    server.start_standby(None);
    let local = attach(dir.path(), &server).await;
    let _ended = ServerCleanup(server.pgdata.clone());
    let (owner, pg_wal) = (RunAs::for_server().unwrap(), server.pgdata.join("pg_wal"));
    for (parent, timeline) in [(1, 2), (2, 3)] {
        let parent = Timeline(parent);
        let grown = history::extend(
            history::read(&pg_wal, parent).unwrap().as_deref(),
            parent,
            Lsn(0x3_0000_0000),
            history::PROMOTED,
        );
        history::install(&pg_wal, Timeline(timeline), &grown, owner).unwrap();
    }
    wait_until("it to follow them", || server.log().contains("new target timeline is 3"));
    let order = PromoteParams { timeline: Timeline(6), rule: SyncRule::leader_only(), base: Lsn::ZERO };
    local.promoter.promote(order, |_| async { Ok(()) }).await.unwrap();
    let lineage = history::lineage(&pg_wal, Timeline(6)).unwrap();
    assert!(!lineage.contains(Timeline(2)) && !lineage.contains(Timeline(3)), "{lineage:?}");
    let probe = local.prober.probe().await.server;
    assert_eq!((probe.state, probe.lineage.timeline), (ServerState::Primary, Timeline(6)));
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_succeeds_after_the_standby_file_was_removed() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start_standby(None);
    let local = attach(dir.path(), &server).await;
    let files = ["standby.signal", "recovery.conf"];
    assert!(files.iter().any(|name| std::fs::remove_file(server.pgdata.join(name)).is_ok()));
    let params = PromoteParams { timeline: Timeline(3), rule: SyncRule::leader_only(), base: Lsn::ZERO };
    local.promoter.promote(params, |_| async { Ok(()) }).await.unwrap();
    assert_eq!(server.sql("select pg_is_in_recovery()"), "f");
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_is_refused_if_the_wal_ends_before_the_elected_position() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start_standby(None);
    let local = attach(dir.path(), &server).await;
    let end = local.scanner.wal_end().await.unwrap().end;
    let params = |base| PromoteParams { timeline: Timeline(3), rule: SyncRule::leader_only(), base };

    let refusal = local.promoter.promote(params(Lsn(end.0 + 8)), |_| async { Ok(()) }).await.unwrap_err();
    assert!(refusal.to_string().contains("TAN0455"), "{refusal}");
    assert_eq!(server.sql("select pg_is_in_recovery()"), "t");

    local.promoter.promote(params(end), |_| async { Ok(()) }).await.unwrap();
    assert_eq!(server.sql("select pg_is_in_recovery()"), "f");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_start_does_not_hide_why_the_last_clone_failed() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start_standby(None);
    let local = attach(dir.path(), &server).await;
    local.lifecycle.kill_tree().await.unwrap();
    local.failures.note_rebuild(Some(&postgres::Error::BadAnswer("a checksum is wrong".into())));
    std::fs::remove_dir_all(server.pgdata.join("pg_notify")).unwrap();
    local.lifecycle.start_without_upstream().await.unwrap_err();
    let trouble = local.prober.probe().await.server.trouble.unwrap();
    assert!(trouble.contains("pg_notify") && trouble.contains("a checksum is wrong"), "{trouble}");
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_and_first_quorum_write_reuse_the_probe_connection() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    let conf = server.pgdata_text("postgresql.conf") + "log_connections = on\n";
    std::fs::write(server.pgdata.join("postgresql.conf"), conf).unwrap();
    server.start();
    server.sql("create table t(v text)");
    server.stop_fast();
    server.start_standby(None);
    let local = attach(dir.path(), &server).await;
    // The first probe does not wait for a slow login.
    local.prober.probe().await;
    assert_eq!(local.prober.probe().await.server.trouble, None);
    let connections = || server.log().matches("connection received").count();
    let before = connections();

    let rule = SyncRule::leader_only();
    let params = PromoteParams { timeline: Timeline(3), rule: rule.clone(), base: Lsn::ZERO };
    let validate = |next_xid: u64| async move {
        assert_ne!(next_xid, 0);
        Ok(())
    };
    local.promoter.promote(params, validate).await.unwrap();
    let first = local.sync.opening_barrier(&rule, test_support::WAIT_TIMEOUT).await.unwrap();
    let absent = SyncRule::new(["n2_1".parse().unwrap()].into(), 1).unwrap();
    let unproven = local.sync.opening_barrier(&absent, Duration::ZERO).await;
    assert!(matches!(unproven, Err(postgres::Error::Hung { .. })), "{unproven:?}");
    assert_eq!(local.prober.probe().await.server.state, ServerState::Primary);
    assert_eq!(connections(), before);

    server.sql("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'tanist'");
    wait_until("the end of the probe's session", || agent_sessions(&server).is_empty());
    local.prober.probe().await;
    assert!(local.sync.opening_barrier(&rule, test_support::WAIT_TIMEOUT).await.unwrap() > first);
    assert!(connections() > before);
}

async fn wait_until_the_upstream_is_cleared(server: &TestServer) {
    while !server.sql("show primary_conninfo").is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clearing_primary_conninfo_of_a_disconnected_standby_defers_the_reload() {
    test_support::require_postgres!(13);
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    let conf = format!("{}include '{UPSTREAM_CONF}'\n", server.pgdata_text("postgresql.conf"));
    let upstream =
        format!("primary_conninfo = 'host={0} passfile=''{0}/repl-t1.pass'''\n", dir.path().display());
    let rule = postgres::quote::setting_line("synchronous_standby_names", postgres::config::NOBODY);
    for (name, text) in [
        ("postgresql.conf", conf),
        (UPSTREAM_CONF, upstream),
        (SYNC_CONF, rule),
        ("standby.signal", String::new()),
    ] {
        std::fs::write(server.pgdata.join(name), text).unwrap();
        RunAs::for_server().unwrap().own(&server.pgdata.join(name)).unwrap();
    }
    server.start();
    assert_eq!(
        server.sql("show primary_conninfo").split('\'').find_map(postgres::layout::term_of_passfile),
        Some(Term(1))
    );
    let local = attach(dir.path(), &server).await;
    let began = Instant::now();
    local.follower.cut().await.unwrap();
    assert!(!server.pgdata_text(UPSTREAM_CONF).contains("repl-t1.pass"));
    tokio::time::timeout(test_support::WAIT_TIMEOUT, wait_until_the_upstream_is_cleared(&server))
        .await
        .unwrap();
    assert!(began.elapsed().as_millis() >= 250, "the reload was not deferred");
}

/// PostgreSQL 15 overlooks about one in a hundred of these restarts. The logins keep its postmaster busy at the moment
/// when the previous walreceiver exits.
#[tokio::test(flavor = "multi_thread")]
async fn probe_wakes_a_postmaster_that_has_overlooked_the_request_for_a_walreceiver() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    if server.major() < 13 {
        return; // A reload does not restart the walreceiver.
    }
    server.start_standby(None);
    let local = attach(dir.path(), &server).await;
    assert_eq!(local.prober.probe().await.server.state, ServerState::Standby);
    let socket = server.dir.join(format!(".s.PGSQL.{}", server.port));
    for round in 0..300 {
        let missing = format!("{}/{round}", server.dir.display());
        let conf = format!("primary_conninfo = 'host={missing}'\nwal_retrieve_retry_interval = 3\n");
        std::fs::write(server.pgdata.join("postgresql.auto.conf"), conf).unwrap();
        kill(Pid::from_raw(server.pid()), Signal::SIGHUP).unwrap();
        wait_until_logged(&server, &local, &format!("host={missing}\"")).await;
        let _login = UnixStream::connect(&socket).unwrap();
        wait_until_logged(&server, &local, &format!("{missing}/.s.PGSQL")).await;
    }
}

/// Probes the server meanwhile. Gives up before the startup process would repeat its request for a walreceiver.
async fn wait_until_logged(server: &TestServer, local: &postgres::LocalServer, text: &str) {
    let began = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(2)).await;
        if server.log().contains(text) {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(8), "the server has not logged {text}");
        local.prober.probe().await;
    }
}

async fn wait_until_a_session_is_blocked(server: &TestServer) {
    while server.sql("select count(*) from pg_locks where not granted") == "0" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn password_verifiers_reach_neither_the_server_log_nor_the_statistics() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    let verbose = "log_statement = all\nlog_min_duration_statement = 0\nshared_preload_libraries = pg_stat_statements\n";
    std::fs::write(server.pgdata.join("postgresql.auto.conf"), verbose).unwrap();
    server.start();
    server.sql("create extension pg_stat_statements");
    let local = attach(dir.path(), &server).await;
    local.roles.ensure_roles().await.unwrap();

    // Run `ensure_roles` again while holding a lock that makes its statements time out.
    let holder = postgres::sql::SqlConnection::connect(&local.pg.site.dir, server.port).await.unwrap();
    holder.run("lock", "BEGIN; ALTER ROLE tanist_monitor CONNECTION LIMIT 5").await.unwrap();
    let watch = async {
        wait_until_a_session_is_blocked(&server).await;
        server.sql("select query from pg_stat_activity")
    };
    let (failed, activity) = tokio::join!(
        local.roles.ensure_roles(),
        tokio::time::timeout(postgres::sql::ANSWER_LIMIT * 10, watch)
    );
    assert!(failed.unwrap_err().to_string().contains("lock timeout"));

    assert!(server.log().contains("create extension"), "other statements are logged");
    for seen in [activity.unwrap(), server.log(), server.sql("select query from pg_stat_statements")] {
        assert!(!seen.contains("SCRAM-SHA-256$"), "{seen}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn preparing_for_a_switchover_begins_a_new_wal_segment_only_if_much_of_the_old_one_is_used() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    let local = attach(dir.path(), &server).await;
    let segment = || server.lsn("pg_current_wal_insert_lsn()").0 >> 20;
    for (bytes, new_segments) in [(100_000, 0), (600_000, 1)] {
        server.sql("select pg_switch_wal()");
        server.sql(&format!("select pg_logical_emit_message(true, 'x', repeat('y', {bytes}))"));
        let before = segment();
        local.pg.prepare(|_| ()).await.unwrap();
        assert_eq!(segment() - before, new_segments, "after {bytes} bytes");
    }
}

/// The WAL that a rewind discards is saved only if the data is known to be the cluster's.
#[tokio::test(flavor = "multi_thread")]
async fn data_is_identified_before_the_server_accepts_connections() {
    let dir = temp_dir_on_disk();
    let mut server = TestServer::initdb(&pg_bin(), dir.path(), "n1", 1);
    server.start();
    let sysid = server.sql("SELECT system_identifier FROM pg_control_system()");
    let written = server.lsn("pg_current_wal_lsn()");
    server.stop_fast();
    server.make_standby(None);
    std::fs::write(server.pgdata.join("postgresql.auto.conf"), "hot_standby = off").unwrap();
    server.spawn();
    wait_until("recovery", || server.log().contains("entering standby mode"));
    let local = attach(dir.path(), &server).await;
    let _ended = ServerCleanup(server.pgdata.clone());
    assert!(server.try_sql("SELECT 1").is_err());
    let data = local.prober.identify_data().await.unwrap();
    assert_eq!((data.sysid.to_string(), data.lineage.timeline), (sysid, Timeline(1)));
    assert!(data.end > written);
}
