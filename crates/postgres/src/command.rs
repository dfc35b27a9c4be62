//! Runs PostgreSQL's programs as the server's user, in a clean environment.
//!
//! Secrets are never passed directly: programs read them from files.

pub(crate) mod script;
pub mod temporary_server;
pub mod watchdog;
pub mod watched;

use std::collections::BTreeMap;
use std::ffi::CString;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use guard::sys;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Gid, Pid, getgrouplist};
use os::sync::Mutex;
use os::{RunAs, last_lines};

use crate::error::{Error, Result};

const PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// The default environment of every program and of the postmaster. The C locale keeps messages identical on all
/// hosts. `PG*`, `HOME` and `LD_*` are not inherited, because they could change how a program connects.
const ENVIRONMENT: [(&str, &str); 4] = [("PATH", PATH), ("LC_ALL", "C"), ("LANG", "C"), ("TZ", "UTC")];

/// The operator's variables. Like the process's own environment, they are fixed at its start.
static CONFIGURED: OnceLock<BTreeMap<String, String>> = OnceLock::new();

/// Groups of environment variables that child processes inherit. None holds a secret.
const INHERITED: [&[&str]; 6] = [
    // `nss_wrapper` provides a user name for a user ID that has no passwd entry.
    &["LD_PRELOAD", "NSS_WRAPPER_PASSWD", "NSS_WRAPPER_GROUP"],
    // A drill shifts a member's clock with libfaketime. PostgreSQL must see the same time, as on a real host.
    &["LD_PRELOAD", "FAKETIME_TIMESTAMP_FILE", "FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_NO_CACHE"],
    // These let pgBackRest access S3 with a Kubernetes pod's AWS identity, including from `archive_command`.
    &["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    // These name the CA of an LDAP directory.
    &["LDAPTLS_CACERT"],
    &["LDAPTLS_CACERTDIR"],
];

/// Adds `variables` to the environment of all programs. Only the first call has an effect.
pub fn configure_environment(mut variables: BTreeMap<String, String>) {
    if let Some(path) = variables.get_mut("PATH") {
        *path = format!("{path}:{PATH}");
    }
    let _ = CONFIGURED.set(variables);
}

/// `ENVIRONMENT`, each `INHERITED` group whose variables are all set in this process, and the operator's variables.
/// A later entry overrides an earlier one.
#[must_use]
pub fn environment() -> Vec<(String, String)> {
    let mut all = environment_with(|name| std::env::var(name).ok());
    all.extend(CONFIGURED.get().cloned().unwrap_or_default());
    all
}

/// The values of the operator's variables, which may be secrets.
pub fn configured_values() -> impl Iterator<Item = &'static str> {
    CONFIGURED.get().into_iter().flat_map(BTreeMap::values).map(String::as_str)
}

/// Removes the variables and the arguments of an operator's program from its `output`, which other members will
/// show. Paths, flags and short words remain.
pub(crate) fn without_secrets(mut output: String, args: &[String]) -> String {
    let mut values: Vec<&str> = configured_values().collect();
    for arg in args {
        values.push(arg);
        values.extend(arg.split_once('=').map(|(_, value)| value));
    }
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    for value in values {
        if value.len() >= 8 && !value.starts_with(['/', '-']) {
            output = output.replace(value, "[hidden]");
        }
    }
    output
}

fn environment_with(own: impl Fn(&str) -> Option<String>) -> Vec<(String, String)> {
    let group = |names: &[&str]| -> Option<Vec<_>> {
        names.iter().map(|name| Some((name.to_string(), own(name)?))).collect()
    };
    let fixed = ENVIRONMENT.map(|(name, value)| (name.to_string(), value.to_string()));
    fixed.into_iter().chain(INHERITED.into_iter().filter_map(group).flatten()).collect()
}

/// Builds a command that runs as `run_as`, with [`environment`] and no stdin.
#[must_use]
pub fn command(program: &Path, args: &[String], run_as: RunAs, cwd: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(environment()).current_dir(cwd).stdin(Stdio::null());
    sys::run_as(&mut command, run_as, &groups(run_as));
    command
}

/// The groups that a login of this user would have. They are looked up once, so that a directory service that
/// hangs later cannot delay a failover.
pub(crate) fn groups(user: RunAs) -> Vec<u32> {
    static KNOWN: Mutex<BTreeMap<u32, Vec<u32>>> = Mutex::new(BTreeMap::new());
    if user.is_current() {
        return Vec::new();
    }
    let look_up = || {
        let found = getgrouplist(&CString::new(user.name()?).ok()?, user.gid.into()).ok()?;
        Some(found.into_iter().map(Gid::as_raw).collect())
    };
    KNOWN.lock().entry(user.uid).or_insert_with(|| look_up().unwrap_or_default()).clone()
}

/// A command with a niceness `nice` above the server's. A child would otherwise inherit the agent's priority
/// and its protection from the OOM killer, which would then choose the member's server first.
#[must_use]
pub fn background(program: &Path, nice: i32, run_as: RunAs) -> Command {
    let nice = nice + guard::cgroup::priority::server_nice();
    let step = (nice - rustix::process::getpriority_process(None).unwrap_or(0)).max(0);
    let script = format!("echo 500 2>/dev/null >/proc/self/oom_score_adj; exec nice -n {step} \"$@\"");
    let mut command = shell(&script, run_as);
    command.arg(program);
    command
}

/// Arguments that the caller adds become `$1` and so on.
#[must_use]
pub fn shell(script: &str, run_as: RunAs) -> Command {
    command(Path::new("/bin/sh"), &["-c", script, "sh"].map(String::from), run_as, Path::new("/"))
}

/// Runs the command to completion; a failure includes its last lines of output. Dropping the future kills the
/// process group, so that a canceled clone cannot keep writing. The program also dies with this process.
pub async fn run(name: &'static str, command: Command) -> Result<Output> {
    let output = output(name, command).await?;
    if output.status.success() {
        return Ok(output);
    }
    Err(Error::ProgramFailed { program: name, why: last_lines(&output) })
}

/// Like [`run`], but the caller checks the exit status.
pub async fn output(name: &'static str, mut command: Command) -> Result<Output> {
    let failed = |e: std::io::Error| Error::ProgramFailed { program: name, why: e.to_string() };
    sys::die_with_parent(&mut command, Signal::SIGKILL);
    sys::new_session(&mut command).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = tokio::process::Command::from(command).spawn().map_err(failed)?;
    let group = child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw);
    let mut group_guard = ProcessGroupGuard(group);
    let output = child.wait_with_output().await.map_err(failed)?;
    group_guard.0 = None;
    Ok(output)
}

/// Kills the process group of an unfinished program when dropped.
pub(crate) struct ProcessGroupGuard(pub(crate) Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may have just exited.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// The FATAL and HINT messages of a failed server, without timestamps and pids.
#[must_use]
pub fn output_text(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let said = |line: &str| {
        ["FATAL:  ", "HINT:  "].iter().find_map(|w| line.split_once(w)).map(|(_, s)| s.trim().to_string())
    };
    let all: Vec<String> =
        text.lines().filter_map(said).map(|s| s.trim_end_matches('.').to_string()).collect();
    if all.is_empty() { last_lines(output) } else { all.join(". ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_removed_from_output() {
        let args = ["hush-one", "--key=hush-two", "/srv/backups", "main"].map(String::from);
        assert_eq!(without_secrets(args.join(" "), &args), "[hidden] --key=[hidden] /srv/backups main");
    }

    #[test]
    fn child_processes_inherit_ld_preload_only_with_the_variables_of_a_known_library() {
        let preload = ("LD_PRELOAD".to_string(), String::new());
        assert!(environment_with(|_| Some(String::new())).contains(&preload));
        assert!(!environment_with(|name| (name == "LD_PRELOAD").then(String::new)).contains(&preload));
    }
}
