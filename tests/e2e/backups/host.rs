//! An empty host onto which a backup is restored, or which becomes a standby cluster.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use api::Status;
use host_config::HostConfig;
use nix::sys::signal::Signal;
use playground::layout::Plan;
use playground::processes::send;
use test_support::free_port;

use super::commands::{assert_fails, json, limited, paused_psql, psql, stdout};
use super::repository::Repository;
use crate::harness::wait_until;

pub struct Host<'a> {
    plan: &'a Plan,
    cluster: &'static str,
    dir: PathBuf,
    /// The API, peer and PostgreSQL ports.
    ports: [u16; 3],
    guard: Option<Child>,
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        if let Some(mut guard) = self.guard.take() {
            send(guard.id().try_into().unwrap(), Signal::SIGINT);
            let _ = guard.wait();
        } else {
            // The server of a paused restore outlives its command.
            let _ = self.conclude("--cancel").output();
        }
        test_support::remove_stamp_records(self.cluster, "n1", &self.data_dir());
    }
}

impl<'a> Host<'a> {
    pub fn new(plan: &'a Plan, name: &str) -> Self {
        let dir = plan.dir.join(name);
        fs::create_dir(&dir).unwrap();
        Self { plan, cluster: "playground", dir, ports: [(); 3].map(|()| free_port()), guard: None }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Builds a `tanist restore` command. The new cluster reuses its source's name, to test that keeping the
    /// two apart does not depend on the name.
    pub fn restore(&self, repository: &Repository, target: &str, flags: &[&str]) -> Command {
        let mut command = repository.command(self.plan, &["restore", "--to", target]);
        self.add_host_options(&mut command);
        command.args(flags);
        command
    }

    /// Creates the standby cluster `west`, which also reads WAL with `restore_command`.
    pub fn init_standby_cluster(&mut self, link: &Path, restore_command: &str) {
        self.cluster = "west";
        let mut command = limited(&self.plan.binary);
        command.args(["init", "--follow"]).arg(link);
        self.add_host_options(&mut command);
        stdout(&mut command);
        let config = fs::read_to_string(self.config()).unwrap();
        fs::write(self.config(), format!("{config}\n[replica]\nrestore_command = '{restore_command}'\n"))
            .unwrap();
    }

    fn add_host_options(&self, command: &mut Command) {
        command.args(["--cluster", self.cluster, "--name", "n1", "--address", "127.0.0.1", "--no-proxy"]);
        for (flag, port) in ["--api-port", "--peers-port", "--pg-port"].into_iter().zip(self.ports) {
            command.arg(flag).arg(port.to_string());
        }
        command.arg("--dir").arg(self.dir.join("etc")).arg("--data-dir").arg(self.data_dir());
        command.arg("--pg-bin").arg(&self.plan.pg_bin);
    }

    /// Builds the command that ends a paused restore. `flag` is `--resume` or `--cancel`.
    pub fn conclude(&self, flag: &str) -> Command {
        let mut command = limited(&self.plan.binary);
        command.args(["restore", flag, "--data-dir"]).arg(self.data_dir());
        command
    }

    /// The result of `sql` in a paused restore, which is then canceled.
    #[track_caller]
    pub fn query_at(&self, repository: &Repository, target: &str, flags: &[&str], sql: &str) -> String {
        let mut restore = repository.command(self.plan, &["restore", "--pause", "--to", target]);
        restore.args(flags).arg("--data-dir").arg(self.data_dir()).arg("--pg-bin").arg(&self.plan.pg_bin);
        let paused = json(restore);
        let result = stdout(&mut paused_psql(self.plan, &paused, sql));
        json(self.conclude("--cancel"));
        result
    }

    /// Checks that `restore` fails with `code` and changes no file on this host.
    #[track_caller]
    pub fn assert_refuses(&self, restore: Command, code: &str) {
        let before = self.files();
        assert_fails(restore, code);
        assert_eq!(self.files(), before, "after {code}");
    }

    /// The name, size and modification time of every file.
    pub fn files(&self) -> String {
        stdout(limited("find").arg(&self.dir).args(["!", "-type", "d", "-printf", "%P %s %T@\\n"]))
    }

    /// Runs `tanist run` and waits until the cluster is writable.
    pub async fn start(&mut self) {
        self.spawn();
        wait_until(|| self.status().is_some_and(|status| status.writable), "the restored cluster").await;
    }

    pub fn spawn(&mut self) {
        let log = File::create(self.dir.join("tanist.log")).unwrap();
        let mut run = Command::new(&self.plan.binary);
        run.args(["run", "--config"]).arg(self.config()).stdout(log.try_clone().unwrap()).stderr(log);
        self.guard = Some(run.current_dir("/").spawn().unwrap());
    }

    /// A `tanist` command for the restored cluster.
    pub fn tanist(&self) -> Command {
        let mut command = limited(&self.plan.binary);
        command.arg("--api").arg(format!("http://127.0.0.1:{}", self.ports[0]));
        command.arg("--token-file").arg(HostConfig::load(&self.config()).unwrap().token_file);
        command
    }

    pub fn status(&self) -> Option<Status> {
        serde_json::from_slice(&self.tanist().args(["status", "--json"]).output().unwrap().stdout).ok()
    }

    #[track_caller]
    pub fn sql(&self, sql: &str) -> String {
        stdout(&mut psql(self.plan, &self.data_dir().join("run"), self.ports[2], sql))
    }

    pub fn try_sql(&self, sql: &str) -> Option<String> {
        let output = psql(self.plan, &self.data_dir().join("run"), self.ports[2], sql).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
    }

    fn config(&self) -> PathBuf {
        self.dir.join("etc/tanist.toml")
    }
}
