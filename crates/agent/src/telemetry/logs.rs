//! Finds the logs of this host.

use std::path::{Path, PathBuf};
use std::process::Command;

use host_config::HostConfig;

#[derive(Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Location {
    File(PathBuf),
    Unit(&'static str),
}

impl Location {
    /// A command that prints the last lines of this log.
    #[must_use]
    pub fn viewer(&self, lines: u32, follow: bool) -> Command {
        let mut command;
        match self {
            Self::File(path) => {
                command = Command::new("tail");
                command.arg(format!("-n{lines}")).args(follow.then_some("-F")).arg(path);
            }
            Self::Unit(unit) => {
                command = Command::new("journalctl");
                command.args(["-u", *unit, "--no-pager"]).arg(format!("--lines={lines}"));
                command.args(follow.then_some("--follow"));
            }
        }
        command
    }
}

/// Locates the agent's log: a file in a playground, otherwise the journal if the host runs systemd.
#[must_use]
pub fn agent_log(host: &HostConfig) -> Option<Location> {
    let file = Some(host.data_dir.join("tanist.log")).filter(|path| path.exists());
    file.map(Location::File)
        .or_else(|| Path::new("/run/systemd/system").exists().then_some(Location::Unit("tanist")))
}

/// With `logging_collector`, PostgreSQL records the name of its log in `current_logfiles`.
#[must_use]
pub fn server_log(pgdata: &Path, stderr: PathBuf) -> Option<Location> {
    let current = std::fs::read_to_string(pgdata.join("current_logfiles")).unwrap_or_default();
    let collected = current.lines().find_map(|line| line.split_once(' ')).map(|(_, path)| pgdata.join(path));
    // Keep a path that we may not access, so that `tail` reports the error.
    collected.into_iter().chain([stderr]).find(|path| path.try_exists().unwrap_or(true)).map(Location::File)
}

/// Whether Tanist or systemd wrote this line of the agent's log. Hooks and PostgreSQL can write there too.
pub fn is_own_line(line: &str) -> bool {
    let mut message = line;
    // The journal puts the time, the host and the process first.
    if let Some((prefix, rest)) = line.split_once(": ")
        && prefix.ends_with(']')
        && !prefix.starts_with('{')
    {
        if prefix.ends_with(" systemd[1]") {
            return true;
        }
        message = rest;
    }
    if let Ok(entry) = serde_json::from_str::<serde_json::Value>(message) {
        return matches!(entry["source"].as_str(), Some("guard" | "agent" | "proxy"));
    }
    let words: Vec<_> = message.split_whitespace().skip_while(|time| time.ends_with('Z')).take(2).collect();
    match words[..] {
        ["guard:", _] => true,
        ["ERROR" | "WARN" | "INFO" | "DEBUG" | "TRACE", module] => module.contains("::"),
        ["error", code] => code.starts_with("TAN"),
        ["thread", _] => message.contains(" panicked at "),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_hooks_and_of_the_server_are_told_apart() {
        for (line, expected) in [
            ("2027-01-02T11:50:35.2Z  INFO agent::history: role postgres: added", true),
            ("Jan 02 11:50:35 db1 tanist[7]:  WARN proxy::login: refused", true),
            ("Jan 02 11:50:35 db1 tanist[7]: guard: started", true),
            ("Jan 02 11:50:35 db1 systemd[1]: tanist.service: Watchdog timeout", true),
            (r#"{"source":"agent","message":"[a]: b"}"#, true),
            (r#"{"source":"postgres","message":"guard: a"}"#, false),
            ("Jan 02 11:50:35 db1 postgres[9]: [3-1] STATEMENT: INFO a::b", false),
            ("Jan 02 11:50:35 db1 tanist[7]: + curl -H key", false),
            ("postgres: 2027-01-02 [9]: guard: a", false),
            ("INFO key: a", false),
        ] {
            assert_eq!(is_own_line(line), expected, "{line}");
        }
    }

    #[test]
    fn logging_collector_file_is_preferred_to_postgres_log() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("current_logfiles"), "stderr Monday 1.log\ncsvlog Monday 1.csv\n").unwrap();
        assert_eq!(server_log(dir.path(), at("postgres.log")), None);
        for name in ["postgres.log", "Monday 1.log"] {
            std::fs::write(at(name), "").unwrap();
            assert_eq!(server_log(dir.path(), at("postgres.log")), Some(Location::File(at(name))));
        }
    }
}
