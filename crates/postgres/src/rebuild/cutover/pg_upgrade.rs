//! Runs `pg_upgrade --link`, and explains its failures.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use itertools::Itertools as _;
use os::sync::Mutex;
use wal::control_file::ControlFile;

use super::private_server::{PrivateServer, PrivateSockets, isolation};
use crate::blocking::off_loop;
use crate::command::watchdog::{STALL_LIMIT, Watchdog};
use crate::command::{background, watched};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::programs::Programs;
use crate::rebuild::volumes::{entries, name_of};

const JOBS_MAX: usize = 8;
const OLD_OPTIONS: &str = "TANIST_OLD_OPTIONS";
const NEW_OPTIONS: &str = "TANIST_NEW_OPTIONS";
/// No server starts with this setting.
const UNKNOWN_SETTING: &str = "tanist_check_only";
/// How many lines of the output, and how many of the report files, are quoted in an error.
const LINES_MAX: usize = 8;
/// Overrides the defaults of roles and databases.
const SESSION_OPTIONS: &str =
    "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c role=none";

pub struct PgUpgrade<'a> {
    pub old: &'a Programs,
    pub old_data: &'a Path,
    pub new: &'a Programs,
    pub new_data: &'a Path,
    pub superuser: &'a str,
    /// The working directory, which must exist.
    pub work: &'a Path,
    /// Only checks the running local server.
    pub live_check: bool,
}

impl PgUpgrade<'_> {
    /// Dropping the future ends the program and its servers. The new files are not flushed.
    pub async fn run(&self, pg: &Instance) -> Result<()> {
        let (sockets, owner) = (PrivateSockets::create(pg)?, pg.site.run_as);
        let mut program = background(&self.new.path("pg_upgrade"), 0, owner);
        program.args(self.arguments(pg, &sockets)).current_dir(self.work).envs(self.server_options()?);
        program.env("PGOPTIONS", SESSION_OPTIONS).env("PGCTLTIMEOUT", STALL_LIMIT.as_secs().to_string());
        // The lines after the last successful step.
        let complaint = Mutex::new(Vec::new());
        let collect = |line: &str| {
            let mut lines = complaint.lock();
            if line.ends_with(" ok") || line == "ok" || line.starts_with("---") {
                lines.clear();
            } else if lines.len() < LINES_MAX && !line.contains(" -c ") {
                lines.push(line.split_whitespace().join(" "));
            }
            true
        };
        let status = match watched::run("pg_upgrade", program, &Watchdog::new(STALL_LIMIT), collect).await {
            Err(Error::ProgramFailed { why, .. }) => why,
            other => return other,
        };
        let (work, output) = (self.work.to_owned(), self.new_data.join("pg_upgrade_output.d"));
        let read = move || [findings(&output, 2), findings(&work, 0)].concat();
        let found = off_loop(move || Ok(owner.with_file_permissions(read))).await?;
        let said = found.into_iter().unique().take(LINES_MAX).chain([complaint.lock().join(" "), status]);
        let why = format!(
            "pg_upgrade failed: {}. Correct the cause, and run the upgrade again",
            said.filter(|part| !part.is_empty()).join("; ")
        );
        Err(Error::Cutover { code: "TAN1103", why })
    }

    /// The options of the two servers, as environment variables for the shell that `pg_ctl` runs. Releases of
    /// `pg_ctl` from before November 2021 cut their command off after 1,024 bytes.
    fn server_options(&self) -> Result<[(&'static str, String); 2]> {
        let (mut old, mut new) = (isolation(self.old), isolation(self.new));
        // A higher limit that waits for a restart would enter the WAL, and stop the standbys after a rollback.
        let limits = ControlFile::read(self.old_data)?.limits;
        old.extend([
            format!("max_connections={}", limits.max_connections),
            format!("max_wal_senders={}", limits.max_wal_senders),
            format!("max_prepared_transactions={}", limits.max_prepared_transactions),
            format!("max_locks_per_transaction={}", limits.max_locks_per_transaction),
        ]);
        // If the live server has just stopped, a check would start it writable.
        old.extend(self.live_check.then(|| format!("{UNKNOWN_SETTING}=on")));
        new.push("archive_mode=off".into());
        let join = |all: Vec<String>| all.iter().map(|one| format!("--{one}")).join(" ");
        Ok([(OLD_OPTIONS, join(old)), (NEW_OPTIONS, join(new))])
    }

    fn arguments(&self, pg: &Instance, sockets: &PrivateSockets) -> Vec<String> {
        // Paths may contain spaces, so they stay in the command. The backslash is for the shell of `pg_upgrade`.
        let options = |variable: &str, pgdata: &Path| {
            let paths = sockets.trust().into_iter().chain([format!("data_directory={}", pgdata.display())]);
            format!("\\${variable} {}", paths.map(|one| format!("-c '{one}'")).join(" "))
        };
        let jobs = std::thread::available_parallelism().map_or(1, usize::from).min(JOBS_MAX);
        let mut args = vec![
            "--link".to_string(),
            format!("--jobs={jobs}"),
            format!("--username={}", self.superuser),
            format!("--socketdir={}", sockets.dir.display()),
            format!("--old-bindir={}", self.old.bin_dir().display()),
            format!("--old-datadir={}", self.old_data.display()),
            format!("--old-port={}", if self.live_check { pg.port() } else { PrivateServer::PORT }),
            format!("--old-options={}", options(OLD_OPTIONS, self.old_data)),
            format!("--new-bindir={}", self.new.bin_dir().display()),
            format!("--new-datadir={}", self.new_data.display()),
            format!("--new-port={}", PrivateServer::PORT),
            format!("--new-options={}", options(NEW_OPTIONS, self.new_data)),
        ];
        args.extend(self.live_check.then(|| "--check".into()));
        args.extend(self.new.differences.upgrade_without_sync.then(|| "--no-sync".into()));
        args
    }
}

/// The objects that the report files in `dir` list, and the errors in its logs. Other lines of the logs may hold
/// passwords.
fn findings(dir: &Path, depth: u32) -> Vec<String> {
    let mut all = Vec::new();
    for path in entries(dir).unwrap_or_default() {
        let lines = File::open(&path)
            .into_iter()
            .flat_map(|file| BufReader::new(file).lines().map_while(|line| line.ok()));
        let error = |line: String| {
            ["ERROR:  ", "FATAL:  "].iter().find_map(|level| Some(line.split_once(level)?.1.to_string()))
        };
        if name_of(&path).ends_with(".txt") {
            all.extend(lines.take(LINES_MAX).map(|line| line.trim().to_string()));
        } else if name_of(&path).ends_with(".log") {
            // A live check begins with an attempt to start the running server.
            all.extend(
                lines.filter_map(error).filter(|line| !line.contains(UNKNOWN_SETTING)).take(LINES_MAX),
            );
        } else if depth > 0 {
            all.extend(findings(&path, depth - 1));
        }
    }
    all
}
