//! Work that takes long on a large or busy cluster, imitated on a small one.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use api::Status;
use fault_matrix::fault::process::freeze;

use crate::backups::commands::stdout;
use crate::backups::repository::Repository;
use crate::backups::source::{MANUAL, backup, command, enable, quiet_cluster, sql};
use crate::harness::{TestCluster, run_test, tanist, try_local_sql, wait_until};
use crate::metrics::scrape;
use crate::proxy::client;

#[test]
fn switchover_waits_for_sessions_that_exit_slowly() {
    run_test(async {
        let cluster = TestCluster::begin("slow-exit", 3).await;
        let primary = cluster.leader().await;
        let mut sessions = Vec::new();
        for _ in 0..16 {
            let session = client(&cluster.stage.url_of(&primary)).await;
            let pid = session.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
            sessions.push((freeze(&[pid]), session));
        }
        let mut switchover = command(&cluster, &["switchover"]).spawn().unwrap();
        let is_stopping = || try_local_sql(&cluster, &primary, "").is_err_and(|why| !why.is_empty());
        wait_until(is_stopping, "the shutdown").await;
        let mut exits = tokio::time::interval(Duration::from_millis(500));
        for session in sessions {
            exits.tick().await;
            drop(session);
        }
        assert!(switchover.wait().unwrap().success());
        let log = cluster.agent_log(&primary);
        assert!(!log.contains("shutdown has stalled"), "{log}");
        let history = tanist(&cluster, &["history"]).to_lowercase();
        assert!(history.contains("switchover") && !history.contains("failover"), "{history}");
    });
}

#[test]
fn backup_resumes_after_a_switchover_and_copies_only_what_differs() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("resumed").await;
        // The first backup copies its files, and hangs as if it had not recorded its end yet.
        let held = std::path::Path::new(&repository.address).join("held");
        let script = format!(
            r#"case $* in *--annotation=*) [ -e {held:?} ] || {{
                cd {}/backup/* && mkdir saved && cp backup.info* saved && $real "$@"
                mv saved/* . && rm -r saved latest backup.history *F/backup.manifest
                touch {held:?} && exec sleep 600
            }} ;; esac"#,
            repository.address
        );
        wrap_pgbackrest(&cluster, &script).await;
        enable(&cluster, &repository, &MANUAL).await;
        let primary = cluster.leader().await;
        let run = |statement: &str| sql(&cluster, &primary, statement);
        for table in ["kept", "changed"] {
            run(&format!(
                "CREATE TABLE {table} WITH (fillfactor = 10, autovacuum_enabled = off) AS SELECT generate_series(1, 40000) n"
            ));
        }
        // Replay yields the same bytes only for pages that were logged whole.
        run("VACUUM (FULL, FREEZE) kept, changed");
        let copy_of = |table: &str| {
            let file = format!("*/{}.zst", run(&format!("SELECT pg_relation_filepath('{table}')")));
            let address = &repository.address;
            move || stdout(Command::new("find").args([address, "-path", &file, "-printf", "%p %T@"]))
        };
        let copies = [copy_of("kept"), copy_of("changed")];

        let mut taking = command(&cluster, &["backup", "now"]).stdout(Stdio::null()).spawn().unwrap();
        wait_until(|| held.exists(), "the files to be copied").await;
        wait_until(|| tanist(&cluster, &["status"]).contains("In progress: backup"), "the status").await;
        let runner = format!("{}: ", primary.name);
        let names_runner = |status: &Status| {
            status.operations.iter().flat_map(|one| &one.detail).any(|detail| detail.starts_with(&runner))
        };
        cluster.wait_until("the progress", names_runner).await;
        let page = scrape(&primary, "text/plain");
        let running =
            page.lines().find(|line| line.starts_with("tanist_operation_running") && line.ends_with(" 1"));
        assert!(running.is_some_and(|line| line.contains(r#"kind="backup""#)), "{page}");
        let before = copies.each_ref().map(|copy| copy());
        run("UPDATE changed SET n = 0 WHERE n = 1");
        cluster.hand_over().await;
        assert!(taking.wait().unwrap().success());
        assert_eq!(copies[0](), before[0]);
        assert_ne!(copies[1](), before[1]);
        backup(&cluster, &["verify"]).await;
    });
}

/// It mostly waits: listing the archive takes longer than one request may.
#[test]
fn restore_is_planned_however_long_the_archive_takes_to_list() {
    run_test(async {
        let mut cluster = TestCluster::begin("large-archive", 1).await;
        cluster.load.take().unwrap().finish().await;
        wrap_pgbackrest(&cluster, "case $* in *repo-ls*/00000001000001??) sleep 20 ;; esac").await;
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        enable(&cluster, &repository, &MANUAL).await;
        let label = backup(&cluster, &["now"]).await;
        let archive = stdout(Command::new("find").args([&repository.address, "-path", "*/archive/*/*-1"]));
        for number in 0..40 {
            fs::create_dir(format!("{archive}/00000001000001{number:02}")).unwrap();
        }
        assert!(tanist(&cluster, &["restore", "--in-place", "--to", &label, "--dry-run"]).contains(&label));
    });
}

/// Restarts the members with a pgBackRest that first runs `script`, in which `$real` is the program.
async fn wrap_pgbackrest(cluster: &TestCluster, script: &str) {
    let plan = &cluster.stage.plan;
    let real = stdout(Command::new("sh").args(["-c", "command -v pgbackrest"]));
    let wrapper = plan.dir.join("pgbackrest");
    fs::write(&wrapper, format!("#!/bin/sh\nreal={real}\n{script}\nexec $real \"$@\"\n")).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    let path = [("PATH".into(), format!("{}:{}", plan.dir.display(), std::env::var("PATH").unwrap()))];
    cluster.stage.stop_all();
    plan.nodes.iter().for_each(|node| cluster.stage.start_with(node, &path).unwrap());
    cluster.whole().await;
}
