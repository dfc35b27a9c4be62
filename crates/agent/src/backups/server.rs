//! How the local server writes to the backup repository.

use backup::Pgbackrest;
use cluster::ClusterState;
use cluster::backup::BackupSettings;
use postgres::LocalServer;
use postgres::config::Archiving;

/// Holds the configuration and the locks of pgBackRest, in the node's directory.
const DIRECTORY: &str = "pgbackrest-agent";

/// pgBackRest for the cluster's stanza. Its command line does not depend on the repository.
pub(crate) fn pgbackrest(local: &LocalServer, state: &ClusterState) -> Pgbackrest {
    let site = local.site();
    Pgbackrest::new(site.dir.dir().join(DIRECTORY), &state.backup_stanza(), site.run_as)
}

/// What the server does with completed WAL under `settings`, which may be only proposed.
pub(crate) fn archiving(local: &LocalServer, state: &ClusterState, settings: &BackupSettings) -> Archiving {
    if !settings.is_enabled() {
        return if state.backups.stanza.is_empty() { Archiving::Unmanaged } else { Archiving::Stopped };
    }
    match local.pg.config().archiving {
        // The stanza never changes, so PATH is searched only once.
        known @ Archiving::Command(_) => known,
        Archiving::Unmanaged | Archiving::Stopped => {
            Archiving::Command(pgbackrest(local, state).archive_command())
        }
    }
}

/// Whether Tanist generated this `archive_command`.
pub(crate) fn is_managed_command(command: &str) -> bool {
    command == Archiving::DISCARD || command.contains(&format!("/{DIRECTORY}/"))
}
