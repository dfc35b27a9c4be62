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

#[cfg(test)]
mod tests {
    use super::*;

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
