//! A trial start: whether a postmaster comes up with settings that are not agreed yet.
//!
//! It is a real one, in a folder that holds a control file and nothing else. It loads its libraries
//! and certificates, takes its shared memory and makes its socket; then it misses `pg_hba.conf` and
//! ends, before it has started any process (`PostmasterMain` in postmaster.c).
//!
//! Never listens on a port, and never writes into the logs of the server that runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use os::sync::Mutex;
use os::{RunAs, durable};

use crate::blocking::off_loop;
use crate::command::{self, command};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::remove_tree;
use crate::quote::setting_line;

/// There is one folder for it. Held by the work itself, which goes on when nobody waits for it any more.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// Longest that it may take: a library may hang.
const LIMIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);

/// What would reach beyond its folder, or keep us from reading how far it came.
const APART: [(&str, &str); 6] = [
    ("log_error_verbosity", "default"),
    ("log_min_messages", "warning"),
    ("listen_addresses", ""),
    ("unix_socket_directories", "."),
    ("logging_collector", "off"),
    ("log_destination", "stderr"),
];
const CONTROL_FILE: &str = "global/pg_control";

/// Why the server of `pgdata` would not start with `all`, which are named in lower case.
pub async fn try_to_start(
    pg: &Instance,
    pgdata: PathBuf,
    all: &BTreeMap<String, String>,
) -> Result<Option<String>> {
    let (folder, owner) = (pg.site.dir.dir().join("tried"), pg.site.run_as);
    let major = pg.site.programs.version.major();
    // Files are named from the data directory.
    let file = |name: &'static str| Some((name, pgdata.join(all.get(name).filter(|v| !v.is_empty())?)));
    let files: Vec<_> = ["ssl_dh_params_file", "ssl_crl_dir"].into_iter().filter_map(file).collect();
    let files = files.iter().filter_map(|(name, path)| Some((*name, path.to_str()?)));
    let lines = all.iter().map(|(name, value)| (name.as_str(), value.as_str())).chain(files).chain(APART);
    let text: String = lines.map(|(name, value)| setting_line(name, value)).collect();
    let args = ["-D".to_string(), folder.display().to_string()];
    let mut postgres = command(&pg.site.programs.path("postgres"), &args, owner, Path::new("/"));
    let logs = log_directory(all).map(|logs| pgdata.join(logs));
    off_loop(move || {
        if let Some(logs) = logs.filter(|logs| !can_be_filled(logs, owner)) {
            return Ok(Some(format!("log_directory '{}' is not writable", logs.display())));
        }
        let control = durable::read_if_there(&pgdata.join(CONTROL_FILE))?;
        let control =
            control.ok_or_else(|| Error::NotReady("the data directory is not initialized".to_string()))?;
        let _alone = ONE_AT_A_TIME.lock();
        remove_tree(&folder)?;
        durable::make_dir(&folder, 0o700, owner)?;
        for dir in ["global", "pg_notify", "pg_dynshmem", "pg_stat", "pg_stat_tmp"] {
            durable::make_dir(&folder.join(dir), 0o700, owner)?;
        }
        durable::replace(&folder.join(CONTROL_FILE), &control, owner)?;
        durable::replace(&folder.join("PG_VERSION"), format!("{major}\n").as_bytes(), owner)?;
        durable::replace(&folder.join("postgresql.conf"), text.as_bytes(), owner)?;
        let output = output_within(&mut postgres);
        remove_tree(&folder)?;
        let output = output.map_err(|e| Error::ProgramFailed { program: "postgres", why: e.to_string() })?;
        Ok((!came_to_the_end(&output)).then(|| command::output_text(&output)))
    })
    .await
}

/// Up to 15 it names the file, from 16 on its path.
fn came_to_the_end(output: &Output) -> bool {
    let is_last = |line: &str| line.contains("FATAL:  could not load") && line.ends_with("pg_hba.conf");
    String::from_utf8_lossy(&output.stderr).lines().any(is_last)
}

fn output_within(postgres: &mut Command) -> std::io::Result<Output> {
    let mut child = postgres.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let began = Instant::now();
    while child.try_wait()?.is_none() {
        if began.elapsed() > LIMIT {
            child.kill()?;
        }
        std::thread::sleep(POLL);
    }
    child.wait_with_output()
}

/// Where the server would collect its log, if it does.
fn log_directory(all: &BTreeMap<String, String>) -> Option<&str> {
    let collects = all.get("logging_collector").is_some_and(|value| cluster::policy::is_on(value));
    all.get("log_directory").filter(|_| collects).map(String::as_str)
}

/// PostgreSQL makes the last folder of the path itself, and no other.
fn can_be_filled(logs: &Path, owner: RunAs) -> bool {
    let there = if logs.exists() { logs } else { logs.parent().unwrap_or(logs) };
    let args = ["-c".to_string(), r#"test -d "$0" && test -w "$0""#.to_string(), there.display().to_string()];
    command(Path::new("/bin/sh"), &args, owner, Path::new("/")).status().is_ok_and(|ended| ended.success())
}
