//! Runs a PostgreSQL server that no client can reach and that archives nothing, beside the member's own.
//!
//! Trial starts, the initial SQL, major upgrades and restores all use it. A new major version is checked against
//! the two lists of settings here.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster::postgres_version::VersionFeatures;
use guard::{sys, tree};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::{RunAs, durable};
use tokio::process::Child;
use tokio::time::sleep;

use crate::error::{Error, Result};

const POLL: Duration = Duration::from_millis(10);
/// How many lines of a log are quoted in an error.
const LINES_MAX: usize = 4;

/// Keeps clients out, and the log readable.
const PRIVATE: [&str; 8] = [
    "listen_addresses=",
    "synchronous_standby_names=",
    "restart_after_crash=off",
    "logging_collector=off",
    "log_destination=stderr",
    "log_error_verbosity=default",
    "log_min_messages=warning",
    "lc_messages=C",
];

/// Keeps the server from acting on its own.
const PASSIVE: [&str; 7] = [
    "archive_command=",
    "max_worker_processes=0",
    "autovacuum=off",
    "huge_pages=off",
    "log_statement=none",
    "log_min_error_statement=panic",
    "jit=off",
];

/// How far a temporary server departs from its configuration.
#[derive(Clone, Copy, Debug)]
pub enum Isolation {
    /// The server runs as configured, with its background workers.
    Private,
    /// The server also runs no job, subscription or event trigger.
    Passive { major: u32 },
}

impl Isolation {
    /// The options of `postgres`. None contains a space. `archive_mode` is not among them, because without it a
    /// checkpoint in the member's own directory would remove WAL that waits to be archived.
    #[must_use]
    pub fn options(self) -> Vec<String> {
        let mut settings = PRIVATE.to_vec();
        if let Self::Passive { major } = self {
            let features = VersionFeatures::nearest(major);
            settings.extend(PASSIVE);
            if features.archive_library {
                settings.push("archive_library=");
            }
            if features.failover_slots {
                settings.push("synchronized_standby_slots=");
            }
            if features.settings_of_17 {
                settings.push("event_triggers=off");
            }
        }
        settings.iter().map(|setting| format!("--{setting}")).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// The server ends when its handle is dropped or this process exits.
    Owned,
    /// The server keeps running, so that another process can take it over.
    Detached,
}

/// The handle of the temporary server in one data directory. Its waits have no timeouts.
pub struct TemporaryServer {
    pgdata: PathBuf,
    log: PathBuf,
    run_as: RunAs,
    child: Option<(Child, Lifetime)>,
}

impl TemporaryServer {
    /// Starts nothing. The log may quote passwords, so it belongs in a private directory.
    #[must_use]
    pub fn new(pgdata: &Path, log: PathBuf, run_as: RunAs) -> Self {
        Self { pgdata: pgdata.to_owned(), log, run_as, child: None }
    }

    /// Adds the data directory and the isolating options to the command `postgres`, and runs it with an empty log.
    pub fn start(&mut self, mut postgres: Command, isolation: Isolation, lifetime: Lifetime) -> Result<()> {
        durable::replace(&self.log, b"", self.run_as)?;
        let open = || File::options().append(true).open(&self.log);
        let log = || self.run_as.with_file_permissions(open).map_err(Error::file("open", &self.log));
        postgres.arg("-D").arg(&self.pgdata).arg(format!("--data_directory={}", self.pgdata.display()));
        postgres.args(isolation.options()).arg("--archive_mode=off");
        sys::new_session(&mut postgres).stdout(log()?).stderr(log()?);
        if lifetime == Lifetime::Owned {
            sys::die_with_parent(&mut postgres, Signal::SIGQUIT);
        }
        let child =
            tokio::process::Command::from(postgres).spawn().map_err(Error::file("run", "postgres"))?;
        self.child = Some((child, lifetime));
        Ok(())
    }

    /// The running postmaster, which an earlier process may have started.
    pub fn postmaster(&mut self) -> Option<i32> {
        if let Some((child, _)) = &mut self.child {
            let _ = child.try_wait();
            return child.id()?.try_into().ok();
        }
        let pid: i32 = self.pid_file().lines().next()?.parse().ok()?;
        self.run_as.with_file_permissions(|| tree::pids(&self.pgdata)).into_iter().find(|own| *own == pid)
    }

    /// Waits until the server accepts connections. Returns false if it exits instead.
    pub async fn wait_until_ready(&mut self) -> bool {
        while self.postmaster().is_some() {
            if self.pid_file().lines().any(|line| line.trim() == "ready") {
                return true;
            }
            sleep(POLL).await;
        }
        false
    }

    /// Signals the postmaster and waits for its end. Returns whether it was started here and exited successfully.
    pub async fn shut_down(&mut self, signal: Signal) -> bool {
        self.signal(signal);
        while self.postmaster().is_some() {
            sleep(POLL).await;
        }
        let Some((child, _)) = &mut self.child else { return false };
        child.wait().await.is_ok_and(|status| status.success())
    }

    /// The lines of the log that say why the server did not start.
    #[must_use]
    pub fn start_failure(&self) -> String {
        let log = durable::text_if_exists(&self.log).unwrap_or_default();
        let mut search = CauseSearch::default();
        let causes: Vec<&str> = log.lines().filter_map(|line| search.read(line)).take(LINES_MAX).collect();
        if causes.is_empty() {
            "it exited or timed out without an error message".into()
        } else {
            causes.join("; ")
        }
    }

    fn pid_file(&self) -> String {
        fs::read_to_string(self.pgdata.join("postmaster.pid")).unwrap_or_default()
    }

    fn signal(&mut self, signal: Signal) {
        if let Some(pid) = self.postmaster() {
            // The postmaster may have just exited.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }
}

impl Drop for TemporaryServer {
    fn drop(&mut self) {
        if matches!(self.child, Some((_, Lifetime::Owned))) {
            self.signal(Signal::SIGQUIT);
        }
    }
}

/// Picks the causes of a failed start from a server's log. An invalid setting is named only at the level `LOG`.
#[derive(Default)]
pub(crate) struct CauseSearch {
    follows_cause: bool,
}

impl CauseSearch {
    pub fn read<'a>(&mut self, line: &'a str) -> Option<&'a str> {
        let (prefix, message) = line.split_once(":  ")?;
        self.follows_cause = match prefix.rsplit(|c: char| !c.is_ascii_uppercase()).next()? {
            "FATAL" | "PANIC" => true,
            // The message about an invalid authentication rule may quote a password, unlike its context.
            "LOG" if message == r#"invalid authentication method "radius""# => true,
            "LOG" => message.contains("parameter \"") || message.contains("configuration file"),
            "CONTEXT" => message.starts_with("line "),
            "DETAIL" => self.follows_cause,
            _ => false,
        };
        if self.follows_cause { Some(message.trim_end_matches('.')) } else { None }
    }
}
