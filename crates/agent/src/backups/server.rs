//! How the local server writes to the backup repository.

use backup::Pgbackrest;
use cluster::ClusterState;
use cluster::backup::BackupSettings;
use postgres::LocalServer;
use postgres::config::Archiving;

/// Holds the configuration and the locks of pgBackRest, in the node's directory.
const DIRECTORY: &str = "pgbackrest-agent";
/// The time limit for archiving one file.
const PUSH_LIMIT_S: u32 = 600;

/// pgBackRest for the cluster's stanza. Its command line does not depend on the repository.
pub(crate) fn pgbackrest(local: &LocalServer, state: &ClusterState, settings: &BackupSettings) -> Pgbackrest {
    let site = local.site();
    Pgbackrest::new(site.dir.dir().join(DIRECTORY), &state.backup_stanza(settings), site.run_as)
}

/// What the server does with completed WAL segments under `settings`, which are either the current or
/// proposed settings.
pub(crate) fn archiving(local: &LocalServer, state: &ClusterState, settings: &BackupSettings) -> Archiving {
    if !settings.is_enabled() {
        return if state.backups.stanza.is_empty() { Archiving::Unmanaged } else { Archiving::Stopped };
    }
    match local.pg.config().archiving {
        // PATH is searched only when the stanza changes.
        Archiving::Command(known)
            if known.contains(&format!(" --stanza={} ", state.backup_stanza(settings))) =>
        {
            Archiving::Command(known)
        }
        Archiving::Command(_) | Archiving::Unmanaged | Archiving::Stopped => {
            let push = supervised(&pgbackrest(local, state, settings).archive_command(), PUSH_LIMIT_S);
            // PostgreSQL retries a file even after the agent has deferred or discarded it. pgBackRest would then wait
            // for an upload that never begins.
            Archiving::Command(format!("test -e pg_wal/archive_status/%f.ready && {push}"))
        }
    }
}

/// Whether Tanist generated this `archive_command`.
pub fn is_managed_command(command: &str) -> bool {
    command == Archiving::DISCARD || command.contains(&format!("/{DIRECTORY}/"))
}

/// Wraps `command` so that a hang, a crash or a missing program exits with status 1.
///
/// After a signal or a status above 125, PostgreSQL's archiver exits without counting a failure. While a
/// command hangs, the archiver does not load a new `archive_command`.
fn supervised(command: &str, limit_s: u32) -> String {
    format!("timeout --foreground -s KILL {limit_s} {command} || exit 1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_of_the_archive_command_has_status_1() {
        for (command, limit_s, status) in [
            ("true", 60, 0),
            ("/absent/pgbackrest", 60, 1),
            ("sh -c 'kill -9 $$'", 60, 1),
            ("tail -f /dev/null", 1, 1),
        ] {
            let ran =
                std::process::Command::new("/bin/sh").arg("-c").arg(supervised(command, limit_s)).output();
            assert_eq!(ran.unwrap().status.code(), Some(status), "{command}");
        }
    }
}
