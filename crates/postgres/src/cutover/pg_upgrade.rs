//! Runs `pg_upgrade --link`.

use std::path::Path;

use itertools::Itertools as _;
use os::sync::Mutex;
use wal::control_file::ControlFile;

use super::findings::{LINES_MAX, findings, summarize};
use super::private_server::{PrivateServer, PrivateSockets, SMALL_MEMORY};
use crate::blocking::off_loop;
use crate::command::temporary_server::Isolation;
use crate::command::watchdog::{STALL_LIMIT, Watchdog};
use crate::command::{background, watched};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::programs::Programs;
use crate::sql::without_timeouts;

const JOBS_MAX: usize = 8;
const OLD_OPTIONS: &str = "TANIST_OLD_OPTIONS";
const NEW_OPTIONS: &str = "TANIST_NEW_OPTIONS";
/// No server starts with this setting.
const UNKNOWN_SETTING: &str = "tanist_check_only";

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
        program.args(self.arguments(pg, &sockets)?).current_dir(self.work).envs(self.server_options()?);
        // These override the defaults of roles and databases.
        let options = format!("{} -c lock_timeout=0 -c role=none", without_timeouts(self.old.differences));
        program.env("PGOPTIONS", options).env("PGCTLTIMEOUT", STALL_LIMIT.as_secs().to_string());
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
        let watchdog = Watchdog::with_servers(STALL_LIMIT, vec![self.old_data.into(), self.new_data.into()]);
        let status = match watched::run("pg_upgrade", program, &watchdog, collect).await {
            Err(Error::ProgramFailed { why, .. }) => why,
            other => return other,
        };
        let (work, output) = (self.work.to_owned(), self.new_data.join("pg_upgrade_output.d"));
        let read = move || [findings(&output, 2), findings(&work, 0)].concat();
        let found = off_loop(move || Ok(owner.with_file_permissions(read))).await?;
        // A live check begins with an attempt to start the running server, and a failure ends the other jobs.
        let is_cause =
            |line: &String| !line.contains(UNKNOWN_SETTING) && !line.contains("administrator command");
        let causes = found.into_iter().filter(is_cause).unique().take(LINES_MAX);
        let said = causes.chain([summarize(&complaint.lock()), status]);
        let said = said.filter(|part| !part.is_empty()).join("; ");
        let why = format!("pg_upgrade failed: {said}{}, and run the upgrade again", self.advice(&said));
        Err(Error::Cutover { code: "TAN1103", why })
    }

    fn advice(&self, said: &str) -> String {
        // A minor release can add such an option to the catalogs, from which it reaches the dump.
        if !said.contains("unrecognized parameter \"pg_") {
            return ". Correct the cause".into();
        }
        let [old, new] =
            [self.old.version, self.new.version].map(|it| format!("{}.{}", it.major(), it.0 % 10_000));
        format!(
            ". PostgreSQL {old} stores an option that {new} does not know, as happens if {new} was released earlier. \
             Install the latest minor release of PostgreSQL {}",
            self.new.version.major()
        )
    }

    /// The options of the two servers, as environment variables for the shell that `pg_ctl` runs. Releases of
    /// `pg_ctl` from before November 2021 cut their command off after 1,024 bytes.
    fn server_options(&self) -> Result<[(&'static str, String); 2]> {
        let mut old = Isolation::Passive { major: self.old.version.major() }.options();
        let mut new = Isolation::Passive { major: self.new.version.major() }.options();
        // A higher limit that waits for a restart would enter the WAL, and stop the standbys after a rollback.
        let limits = ControlFile::read(self.old_data)?.limits;
        old.extend([
            format!("--max_connections={}", limits.max_connections),
            format!("--max_wal_senders={}", limits.max_wal_senders),
            format!("--max_prepared_transactions={}", limits.max_prepared_transactions),
            format!("--max_locks_per_transaction={}", limits.max_locks_per_transaction),
        ]);
        // If the live server has just stopped, a check would start it writable.
        old.extend(self.live_check.then(|| format!("--{UNKNOWN_SETTING}=on")));
        new.push("--archive_mode=off".into());
        let join = |all: Vec<String>| format!("{} {SMALL_MEMORY}", all.join(" "));
        Ok([(OLD_OPTIONS, join(old)), (NEW_OPTIONS, join(new))])
    }

    fn arguments(&self, pg: &Instance, sockets: &PrivateSockets) -> Result<Vec<String>> {
        // Paths may contain spaces, so they stay in the command. The backslash is for the shell of `pg_upgrade`.
        let options = |variable: &str, programs: &Programs, pgdata: &Path| -> Result<String> {
            let mut paths = sockets.trust().to_vec();
            paths.push(format!("data_directory={}", pgdata.display()));
            paths.extend(sockets.upgrade_config(programs, pgdata, pg.site.run_as)?);
            Ok(format!("\\${variable} {}", paths.iter().map(|one| format!("-c '{one}'")).join(" ")))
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
            format!("--old-options={}", options(OLD_OPTIONS, self.old, self.old_data)?),
            format!("--new-bindir={}", self.new.bin_dir().display()),
            format!("--new-datadir={}", self.new_data.display()),
            format!("--new-port={}", PrivateServer::PORT),
            format!("--new-options={}", options(NEW_OPTIONS, self.new, self.new_data)?),
        ];
        args.extend(self.live_check.then(|| "--check".into()));
        args.extend(self.new.differences.upgrade_without_sync.then(|| "--no-sync".into()));
        Ok(args)
    }
}
