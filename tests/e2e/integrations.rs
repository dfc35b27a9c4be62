//! Clients that connect through the distribution's HAProxy or PgBouncer.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use checker::CommitOutcome;
use drill::verdict::examine;
use os::RunAs;
use test_support::free_port;

use crate::harness::{TestCluster, run_test, tanist, try_tanist, wait_until};

/// A process that runs next to the cluster and is terminated when dropped.
pub struct SidecarProcess(Child);

impl SidecarProcess {
    /// Runs as the server's user, because PgBouncer refuses to run as root.
    pub fn start(program: &str, args: &[&str], log: &Path) -> SidecarProcess {
        let (out, err) = (File::create(log).unwrap(), File::options().append(true).open(log).unwrap());
        let mut command = Command::new(program);
        command.args(args).current_dir("/").stdin(Stdio::null()).stdout(out).stderr(err);
        RunAs::for_server().unwrap().apply(&mut command);
        SidecarProcess(command.spawn().unwrap())
    }
}

impl Drop for SidecarProcess {
    fn drop(&mut self) {
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(self.0.id().cast_signed()),
            nix::sys::signal::Signal::SIGTERM,
        );
        let _ = self.0.wait();
    }
}

/// Creates a directory that the integrations can write to.
pub fn integration_dir(cluster: &TestCluster) -> PathBuf {
    let dir = cluster.stage.plan.dir.join("beside");
    fs::create_dir(&dir).unwrap();
    RunAs::for_server().unwrap().own(&dir).unwrap();
    dir
}

pub fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    RunAs::for_server().unwrap().own(path).unwrap();
}

/// Starts `tanist steer` with the given configuration section and the certificate of the playground's proxy.
pub fn steer(cluster: &TestCluster, dir: &Path, section: &str) -> SidecarProcess {
    let proxy = fs::read_to_string(cluster.stage.plan.dir.join("proxy.toml")).unwrap();
    let table = proxy.split_once("[cluster]").unwrap().1.split_once("[pool]").unwrap().0;
    let config = dir.join("steer.toml");
    write(&config, &format!("[cluster]{table}{section}"));
    fs::set_permissions(&config, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    // Run as the current user, the only one that can read the key.
    let log = File::create(dir.join("steer.log")).unwrap();
    let mut command = Command::new(&cluster.stage.plan.binary);
    command.arg("steer").arg("--config").arg(config).stdin(Stdio::null()).stderr(log);
    SidecarProcess(command.spawn().unwrap())
}

/// The playground's write URL with another port.
fn at_port(cluster: &TestCluster, port: u16) -> String {
    let url = cluster.stage.document().write_url;
    let (front, back) = url.rsplit_once(':').unwrap();
    format!("{front}:{port}/{}", back.split_once('/').unwrap().1)
}

pub fn logs(dir: &Path) -> String {
    let all = fs::read_dir(dir).unwrap().flatten().map(|e| e.path());
    let logs = all.filter(|p| p.extension().is_some_and(|end| end == "log"));
    logs.map(|p| format!("{}:\n{}", p.display(), fs::read_to_string(&p).unwrap_or_default())).collect()
}

#[test]
fn haproxy_clients_reach_the_new_primary_after_a_switchover_and_a_failover() {
    run_test(async {
        let mut cluster = TestCluster::begin("haproxy", 3).await;
        let dir = integration_dir(&cluster);
        let (write_port, read_port) = (free_port(), free_port());
        let socket = dir.join("admin").display().to_string();
        let listeners = [format!("127.0.0.1:{write_port}"), format!("127.0.0.1:{read_port}")];
        let asked =
            ["export", "haproxy", "--write", &listeners[0], "--read", &listeners[1], "--socket", &socket];
        let config = dir.join("haproxy.cfg");
        write(&config, &tanist(&cluster, &asked));
        let path = config.display().to_string();
        let checked = Command::new("haproxy").args(["-c", "-f", &path]).output().unwrap();
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
        assert!(checked.stderr.is_empty(), "{}", String::from_utf8_lossy(&checked.stderr));
        let _haproxy = SidecarProcess::start("haproxy", &["-db", "-f", &path], &dir.join("haproxy.log"));
        // `tanist steer` logs an error if HAProxy is slow to start.
        wait_until(|| UnixStream::connect(&socket).is_ok(), "HAProxy's Runtime API").await;
        let section = format!("\n[haproxy]\nsocket = {socket:?}\nsection = \"playground_write\"\n");
        let steerer = steer(&cluster, &dir, &section);
        cluster.redirect_load(&at_port(&cluster, write_port), 200).await;
        let steer_log = || fs::read_to_string(dir.join("steer.log")).unwrap_or_default();
        wait_until(|| steer_log().contains("switched HAProxy to the primary"), "HAProxy to be told").await;
        let reads = at_port(&cluster, read_port);
        let recovering = |url: &str| {
            let out = Command::new("psql").args(["-XAt", "-c", "select pg_is_in_recovery()", url]).output();
            String::from_utf8_lossy(&out.unwrap().stdout).trim().to_string()
        };
        wait_until(|| recovering(&reads) == "t", "readers at a standby").await;

        cluster.hand_over().await;
        cluster.writes_flow().await;
        assert!(!steer_log().contains("TAN08"), "{}", logs(&dir));
        // HAProxy's health checks find the new primary without `tanist steer`.
        drop(steerer);
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

#[test]
fn pgbouncer_clients_see_no_errors_in_a_switchover_and_recover_after_a_failover() {
    run_test(async {
        let mut cluster = TestCluster::begin("pgbouncer", 3).await;
        let dir = integration_dir(&cluster);
        let port = free_port();
        let url = at_port(&cluster, port);
        let password = url.split_once("postgres:").unwrap().1.split_once('@').unwrap().0;
        let (include, users) = (dir.join("tanist.ini"), dir.join("users"));
        write(&include, &tanist(&cluster, &["export", "pgbouncer"]));
        write(&users, &format!("\"postgres\" \"{password}\"\n"));
        let ini = dir.join("pgbouncer.ini");
        write(
            &ini,
            &format!(
                "%include {}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\n\
                 auth_file = {}\nadmin_users = postgres\npool_mode = transaction\nserver_login_retry = 0.2\ntcp_user_timeout = 2000\n",
                include.display(),
                users.display()
            ),
        );
        let _pgbouncer =
            SidecarProcess::start("pgbouncer", &[&ini.display().to_string()], &dir.join("pgbouncer.log"));
        let console = format!("host=127.0.0.1 port={port} user=postgres password={password}");
        let section = format!("\n[pgbouncer]\nfile = {include:?}\nconsole = {console:?}\n");
        let _steerer = steer(&cluster, &dir, &section);
        let steer_log = || fs::read_to_string(dir.join("steer.log")).unwrap_or_default();
        wait_until(|| steer_log().contains("switched PgBouncer to the primary"), "PgBouncer to be moved")
            .await;
        cluster.redirect_load(&url, 200).await;
        for _ in 0..2 {
            cluster.hand_over().await;
            cluster.writes_flow().await;
        }
        cluster.whole().await;
        let history = cluster.load.take().unwrap().finish().await;
        let bad: Vec<_> =
            history.operations.iter().filter(|o| o.fate != CommitOutcome::Acknowledged).collect();
        assert!(bad.is_empty(), "not acknowledged through PgBouncer: {bad:?}\n{}", logs(&dir));
        let findings = examine(&cluster.stage, &history).await.unwrap();
        assert!(findings.is_clean(), "{findings:?}");

        cluster.load = Some(TestCluster::load(&url, 300));
        cluster.writes_flow().await;
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

pub fn haproxy_and_libpq_accept_the_exported_configuration(cluster: &TestCluster) {
    let dir = integration_dir(cluster);
    let config = dir.join("login.cfg");
    write(&config, &tanist(cluster, &["export", "haproxy", "--login", "haproxy_check"]));
    let checked = Command::new("haproxy").arg("-c").arg("-f").arg(&config).output().unwrap();
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
    let refused = try_tanist(cluster, &["export", "haproxy", "--login", "x; drop"]).unwrap_err();
    assert!(refused.contains("lower-case letters"), "{refused}");

    let password = cluster.stage.document().write_url.split_once("postgres:").unwrap().1.to_string();
    let password = password.split_once('@').unwrap().0;
    let recovering = |more: &[&str]| {
        let url = tanist(
            cluster,
            &[&["export", "libpq", "--user", "postgres", "--driver", "libpq"], more].concat(),
        );
        let asked = ["-XAt", "-c", "select pg_is_in_recovery()", url.trim()];
        let out = Command::new("psql").args(asked).env("PGPASSWORD", password).output().unwrap();
        format!("{}{}", String::from_utf8_lossy(&out.stdout).trim(), String::from_utf8_lossy(&out.stderr))
    };
    assert_eq!((recovering(&[]), recovering(&["--read"])), ("f".to_string(), "t".to_string()));
}
