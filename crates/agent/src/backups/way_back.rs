//! Checks that the repository can restore the state that a major upgrade replaces.

use api::backups::EarlierWindow;
use backup::{Pgbackrest, Scope};
use cluster::ClusterState;
use failover::backup::{WayBack, kept_until_ms, recent_upgrades};

use super::service::{BackupResult, BackupService};
use crate::base::clock;

/// The label of the backup from which the current state can be restored, or why there is none.
pub(crate) async fn before_upgrade(service: &BackupService) -> Result<String, String> {
    let state = service.store.state();
    if !state.settings.backup.is_enabled() {
        return Err("Tanist takes no backups of this cluster".into());
    }
    let read = async { service.coverage(&service.configured().await?, Scope::All).await };
    let coverage = read.await.map_err(|why| why.to_string())?;
    let backup = coverage.usable().next_back().ok_or("the repository has no usable backup")?;
    match coverage.broken_chain().or(state.backups.broken_chain.clone()) {
        Some(why) => Err(why),
        None => Ok(backup.label.clone()),
    }
}

/// The ways back from the recent upgrades, each with its description for the API.
pub(super) async fn after_upgrades(
    pgbackrest: &Pgbackrest,
    state: &ClusterState,
) -> BackupResult<Vec<(WayBack, EarlierWindow)>> {
    let upgrades: Vec<_> = recent_upgrades(&state.epochs, clock::unix_ms()).collect();
    let mut all = Vec::new();
    for (major, epoch) in upgrades {
        let Some(way) = pgbackrest.catalog_of(Some(major), Scope::All).await?.way_back(epoch) else {
            continue;
        };
        let window = EarlierWindow {
            postgres_major: major,
            backup: way.backup.label.clone(),
            from_ms: way.backup.stopped_ms,
            upgraded_ms: epoch.at_ms,
            complete: way.is_complete,
            kept_until_ms: kept_until_ms(epoch),
            restore_arguments: restore_arguments(state, &pgbackrest.stanza, &way.backup.label),
        };
        all.push((way, window));
    }
    Ok(all)
}

fn restore_arguments(state: &ClusterState, stanza: &str, label: &str) -> Vec<String> {
    let settings = &state.settings.backup;
    let options = [
        ("--repository", settings.repository.as_str()),
        ("--credentials-file", &settings.credentials_file),
        ("--key-file", &settings.key_file),
        ("--options-file", &settings.options_file),
        ("--stanza", stanza),
        ("--backup", label),
        ("--to", "latest"),
        ("--cluster", &state.cluster),
    ];
    let given = options.into_iter().filter(|(_, value)| !value.is_empty());
    given.flat_map(|(name, value)| [name.to_string(), value.to_string()]).collect()
}
