//! Tests whether a postmaster can start with proposed settings.
//!
//! A real postmaster runs in a directory that has a control file but no database. It loads its libraries and
//! certificates, allocates shared memory and creates its socket. It then exits for lack of `pg_hba.conf`,
//! before it starts any child (`PostmasterMain` in postmaster.c). It opens no TCP port and no log of the real
//! server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use os::sync::Mutex;
use os::{RunAs, durable};

use crate::blocking::off_loop;
use crate::command::temporary_server::Isolation;
use crate::command::{self, command};
use crate::config::capacity::MemoryScope;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::remove_tree;
use crate::quote::setting_line;
use crate::settings::shared_memory;

/// All trials share one directory. The blocking task holds the lock, because it outlives a canceled caller.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The trial needs a timeout, because a library may hang.
const LIMIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);

/// The real server may be running, so the trial gets little memory. `shared_memory` checks the proposed sizes.
const SMALL_MEMORY: [&str; 3] = ["--shared_buffers=16MB", "--wal_buffers=1MB", "--huge_pages=off"];
/// The file with the settings that the proposed ones replace.
const CURRENT_FILE: &str = "current.conf";
const CONTROL_FILE: &str = "global/pg_control";

/// Returns why the server of `pgdata` would not start with the settings `all`, whose names are lowercase. `current` has
/// the settings that they replace, if any.
pub async fn try_to_start(
    pg: &Instance,
    pgdata: PathBuf,
    all: &BTreeMap<String, String>,
    current: Option<&BTreeMap<String, String>>,
) -> Result<Option<String>> {
    let (directory, owner) = (pg.site.dir.dir().join("tried"), pg.site.run_as);
    let major = pg.site.programs.version.major();
    let (text, current) = (trial_config(all, &pgdata), current.map(|all| trial_config(all, &pgdata)));
    let (program, scope) = (pg.site.programs.path("postgres"), pg.config().memory_scope);
    let logs = log_directory(all).map(|logs| pgdata.join(logs));
    off_loop(move || {
        if let Some(logs) = logs.filter(|logs| !is_writable(logs, owner)) {
            return Ok(Some(format!("log_directory '{}' is not writable", logs.display())));
        }
        let control = durable::read_if_exists(&pgdata.join(CONTROL_FILE))?;
        let control =
            control.ok_or_else(|| Error::NotReady("the data directory is not initialized".to_string()))?;
        let _alone = ONE_AT_A_TIME.lock();
        remove_tree(&directory)?;
        durable::make_dir(&directory, 0o700, owner)?;
        for dir in ["global", "pg_notify", "pg_dynshmem", "pg_stat", "pg_stat_tmp"] {
            durable::make_dir(&directory.join(dir), 0o700, owner)?;
        }
        durable::replace(&directory.join(CONTROL_FILE), &control, owner)?;
        durable::replace(&directory.join("PG_VERSION"), format!("{major}\n").as_bytes(), owner)?;
        durable::replace(&directory.join("postgresql.conf"), text.as_bytes(), owner)?;
        let current_file = directory.join(CURRENT_FILE);
        if let Some(text) = &current {
            durable::replace(&current_file, text.as_bytes(), owner)?;
        }
        let verdict = run_trial(scope, current.is_some().then_some(current_file.as_path()), |options| {
            let mut postgres = command(&program, &[], owner, Path::new("/"));
            output_within(postgres.args(options).args(Isolation::Private.options()).arg("-D").arg(&directory))
        });
        remove_tree(&directory)?;
        verdict.map_err(|e| Error::ProgramFailed { program: "postgres", why: e.to_string() })
    })
    .await
}

fn trial_config(all: &BTreeMap<String, String>, pgdata: &Path) -> String {
    // Relative paths refer to the real data directory.
    let file = |name: &'static str| Some((name, pgdata.join(all.get(name).filter(|v| !v.is_empty())?)));
    let files: Vec<_> = ["ssl_dh_params_file", "ssl_crl_dir"].into_iter().filter_map(file).collect();
    let files = files.iter().filter_map(|(name, path)| Some((*name, path.to_str()?)));
    let lines = all
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .chain(files)
        .chain([("unix_socket_directories", ".")]);
    lines.map(|(name, value)| setting_line(name, value)).collect()
}

fn run_trial(
    scope: MemoryScope,
    current_file: Option<&Path>,
    postgres: impl Fn(&[&str]) -> std::io::Result<Output>,
) -> std::io::Result<Option<String>> {
    let show = |options: &[&str]| {
        let output = postgres(options).ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_string())
    };
    let current = |name: &str| show(&["-C", name, &format!("--config_file={}", current_file?.display())]);
    if let Some(why) = shared_memory::objection(scope, |name| show(&["-C", name]), current) {
        return Ok(Some(why));
    }
    let output = postgres(&SMALL_MEMORY)?;
    Ok((!reached_hba_loading(&output)).then(|| command::output_text(&output)))
}

/// Whether the trial start got as far as loading `pg_hba.conf`. PostgreSQL logs the file's name up to version
/// 15, and its path since 16.
fn reached_hba_loading(output: &Output) -> bool {
    let is_last = |line: &str| line.contains("FATAL:  could not load") && line.ends_with("pg_hba.conf");
    String::from_utf8_lossy(&output.stderr).lines().any(is_last)
}

fn output_within(postgres: &mut Command) -> std::io::Result<Output> {
    let mut child = postgres.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let began = Instant::now();
    while child.try_wait()?.is_none() {
        if began.elapsed() > LIMIT {
            child.kill()?;
        }
        std::thread::sleep(POLL);
    }
    child.wait_with_output()
}

/// The configured `log_directory`, if `logging_collector` is on.
fn log_directory(all: &BTreeMap<String, String>) -> Option<&str> {
    let collects = all.get("logging_collector").is_some_and(|value| cluster::policy::is_on(value));
    all.get("log_directory").filter(|_| collects).map(String::as_str)
}

/// Whether `owner` can write to the log directory or create it. PostgreSQL creates only the last component of
/// the path.
fn is_writable(logs: &Path, owner: RunAs) -> bool {
    let there = if logs.exists() { logs } else { logs.parent().unwrap_or(logs) };
    let args = ["-c".to_string(), r#"test -d "$0" && test -w "$0""#.to_string(), there.display().to_string()];
    command(Path::new("/bin/sh"), &args, owner, Path::new("/")).status().is_ok_and(|ended| ended.success())
}
