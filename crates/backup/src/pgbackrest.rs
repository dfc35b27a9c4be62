//! The command lines of pgBackRest, and how its commands are run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::report::Progress;
use failover::backup::SegmentRange;
use guard::tree;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::RunAs;
use os::sync::Mutex;
use postgres::command::watchdog::{STALL_LIMIT, Watchdog};
use postgres::command::watched;

use crate::error::{Error, Result};
use crate::process::{self, REQUEST_LIMIT, TRANSFER_LIMIT};

/// The first version with annotations.
const VERSION_MIN: (u32, u32) = (2, 41);
/// The first version that stops a restore or an expiry because a backup has a page with an invalid checksum.
const CHECKS_PAGES_SINCE: (u32, u32) = (2, 60);
pub(crate) const ERROR_BYTES_MAX: usize = 2000;
/// pgBackRest warns of these although it handles them, for example after every failover.
const ROUTINE_WARNINGS: [&str; 5] = [
    "resumable backup",
    "enabling delta checksum",
    "cannot be resumed",
    "cannot alter",
    "in backup manifest mapped to",
];

/// The kind of a progress report that carries a warning.
pub const WARNING: &str = "warning";

/// Receives the progress of a long operation.
pub type Report<'a> = &'a (dyn Fn(Progress) + Sync);

/// The directories that a listing has read, by path. Another listing can continue from them. The newest directories,
/// which still change, are never among them.
#[derive(Clone, Debug, Default)]
pub struct ListedDirectories(pub(crate) Arc<Mutex<BTreeMap<String, Vec<SegmentRange>>>>);

impl ListedDirectories {
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }
}

/// pgBackRest on this host, for one stanza. Call [`Self::configure`] before using the repository.
#[derive(Clone, Debug)]
pub struct Pgbackrest {
    pub program: PathBuf,
    /// A private directory for the configuration and the locks.
    pub dir: PathBuf,
    /// Empty until it is known.
    pub stanza: String,
    /// The server's user.
    pub run_as: RunAs,
    /// The output of `pgbackrest info` that [`Self::pin_info`] has stored.
    pub pinned_info: Option<String>,
    /// If set, listings of the archive use and extend it.
    pub listed: Option<ListedDirectories>,
}

impl Pgbackrest {
    /// Looks for the program in `PATH`. [`Self::check_version`] reports a missing one.
    #[must_use]
    pub fn new(dir: PathBuf, stanza: &str, run_as: RunAs) -> Self {
        let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin".into());
        let mut candidates = std::env::split_paths(&path).map(|dir| dir.join("pgbackrest"));
        let program = candidates.find(|file| file.is_absolute() && file.is_file());
        Self {
            program: program.unwrap_or_else(|| "pgbackrest".into()),
            dir,
            stanza: stanza.into(),
            run_as,
            pinned_info: None,
            listed: None,
        }
    }

    /// The program and the options of every command. With `--config`, it reads nothing in `/etc`.
    #[must_use]
    pub fn command_line(&self) -> Vec<String> {
        let mut words =
            vec![self.program.display().to_string(), format!("--config={}", self.config_file().display())];
        words.extend((!self.stanza.is_empty()).then(|| format!("--stanza={}", self.stanza)));
        words
    }

    /// The value of PostgreSQL's `archive_command`.
    #[must_use]
    pub fn archive_command(&self) -> String {
        format!("{} archive-push %p", process::quoted(&self.command_line()).replace('%', "%%"))
    }

    /// Checks that the program exists, is recent enough, and takes no options from the environment.
    pub async fn check_version(&self) -> Result<()> {
        let environment = postgres::command::environment();
        if let Some((name, _)) = environment.iter().find(|(name, _)| name.starts_with("PGBACKREST_")) {
            let why = format!(
                "{name} would override the backup settings; remove it from postgres.environment_file"
            );
            return Err(Error::Repository(why));
        }
        self.version().await.map(drop)
    }

    pub(crate) async fn version(&self) -> Result<(u32, u32)> {
        if !self.program.is_absolute() {
            return Err(Error::NotInstalled("it was not found in PATH".into()));
        }
        let mut command = process::background(&self.program, 0, self.run_as);
        command.arg("version");
        let printed = process::output(command, REQUEST_LIMIT).await.map_err(Error::NotInstalled)?;
        match version(&printed) {
            Some(found) if found >= VERSION_MIN => Ok(found),
            Some(_) | None => Err(Error::NotInstalled(format!("found '{}'", printed.trim()))),
        }
    }

    /// Tanist decides itself when a backup with invalid pages is restored or kept.
    pub(crate) async fn option_to_accept_invalid_pages(&self) -> Result<Option<&'static str>> {
        if self.version().await? < CHECKS_PAGES_SINCE {
            return Ok(None);
        }
        Ok(Some("--no-checksum-page-error"))
    }

    /// The file that [`Self::configure`] writes.
    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("pgbackrest.conf")
    }

    /// Ends the uploads of WAL, which outlive their server, and forgets their results. Blocks on local files.
    pub fn stop_uploads(&self) {
        kill_workers("--config", &self.config_file(), "archive-push");
        let _ = std::fs::remove_dir_all(self.spool());
    }

    pub(crate) fn spool(&self) -> PathBuf {
        self.dir.join("spool")
    }

    /// Runs a shell script in which `"$@"` is pgBackRest, and returns its output.
    pub(crate) async fn script(&self, script: &str, variables: &[(&str, &str)]) -> Result<String> {
        let mut command = process::background("/bin/sh".as_ref(), 0, self.run_as);
        command.args(["-ec", script, "sh"]).args(self.command_line()).envs(variables.iter().copied());
        process::output(command, TRANSFER_LIMIT).await.map_err(Error::Repository)
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = process::background(&self.program, 0, self.run_as);
        command.args(&self.command_line()[1..]).args(args);
        command
    }

    /// Runs a short command and returns its output.
    pub(crate) async fn request(&self, args: &[&str], limit: Duration) -> Result<String> {
        process::output(self.command(args), limit).await.map_err(Error::Repository)
    }
}

/// Kills the pgBackRest processes that run `command` with `option=path`. Asynchronous workers detach, so only
/// their command line identifies them.
pub(crate) fn kill_workers(option: &str, path: &Path, command: &str) {
    let words = [format!("\0{option}={}\0", path.display()), format!("\0{command}")];
    let is_ours = |pid: &i32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words.iter().all(|word| line.contains(word)) && tree::shares_path(*pid, path)
    };
    let began = Instant::now();
    let kill_all = || {
        tree::all_processes()
            .filter(is_ours)
            .flat_map(|pid| kill(Pid::from_raw(pid), Signal::SIGKILL))
            .count()
    };
    while kill_all() > 0 && began.elapsed() < tree::KILL_LIMIT {
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Runs a backup or restore command and reports its progress. It times out only when it stalls, because its
/// duration grows with the database.
pub(crate) async fn copy(name: &'static str, mut command: Command, report: Report<'_>) -> Result<()> {
    command.args(["--log-level-console=detail", "--log-level-stderr=off"]);
    let (watchdog, error, reported) =
        (Watchdog::new(STALL_LIMIT), Mutex::new(String::new()), Mutex::new(None));
    let ran = watched::run("pgbackrest", command, &watchdog, |line| {
        let mut error = error.lock();
        if line.contains("ERROR: ") || !(error.is_empty() || line.contains("INFO: ")) {
            if error.len() < ERROR_BYTES_MAX {
                error.extend([line, "\n"]);
            }
        } else if let Some((_, warning)) = line.split_once("WARN: ") {
            if !ROUTINE_WARNINGS.iter().any(|routine| warning.contains(routine)) {
                report(watched::progress(WARNING, None, warning));
            }
        } else if let Some(percent) = percent(line) {
            watchdog.set_waiting(false);
            if reported.lock().replace(percent) != Some(percent) {
                report(watched::progress(name, Some(percent), "copying files"));
            }
        } else if line.contains("INFO: ") {
            // Do not treat these waits as stalls, because pgBackRest applies its own timeouts to them.
            let waits = [
                ("backup begins after", "waiting for a checkpoint"),
                ("wait for all WAL", "archiving WAL"),
                ("check archive for", "archiving WAL"),
            ];
            let wait = waits.iter().find(|(words, _)| line.contains(words));
            watchdog.set_waiting(wait.is_some());
            if let Some((_, detail)) = wait {
                report(watched::progress(name, *reported.lock(), detail));
            }
        }
        true
    });
    ran.await.map_err(|cause| match process::summary(&error.lock()) {
        why if why.is_empty() => cause.into(),
        why => Error::Failed(name, why),
    })
}

fn version(printed: &str) -> Option<(u32, u32)> {
    let mut numbers = printed.strip_prefix("pgBackRest ")?.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn percent(line: &str) -> Option<u8> {
    line.rsplit_once("%)")?.0.rsplit(' ').next()?.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_and_progress_are_parsed() {
        assert_eq!(version("pgBackRest 2.45\n"), Some((2, 45)));
        assert_eq!(version("pgBackRest 2.54.2\n"), Some((2, 54)));
        assert_eq!(version("something else"), None);
        assert_eq!(
            percent("P01 DETAIL: backup file /d/1 (bundle 2/16, 448KB, 99.96%) checksum 90"),
            Some(99)
        );
        assert_eq!(percent("P00   INFO: backup command end"), None);
    }
}
