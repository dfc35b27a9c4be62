//! Writes the certificates, passwords and API token of a declared host.

use host_config::HostConfig;
use os::{RunAs, durable};

use super::from_backup::Staged;
use crate::host::{HostError, SharedFiles, etcd, save_credentials};
use agent::membership::admit::AdmitGrant;
use agent::membership::first_commit;
use agent::security::secrets::read_token;

/// Writes the credentials and other files of a new cluster. The bootstrap file is written last, because it
/// commits this host to creating the cluster.
pub(super) fn create(config: &HostConfig, standbys: u32, restored: Option<Staged>) -> Result<(), HostError> {
    etcd::require_unused_name(config.store.as_ref(), &config.cluster)?;
    let (mut files, certificate, key) = SharedFiles::generate(config)?;
    if let Some(token) = operator_token(config)? {
        files.api_token = token;
    }
    let mut first = Vec::new();
    if let Some(Staged { secrets, settings }) = restored {
        files.secrets = secrets;
        first = serde_json::to_vec(&settings).expect("settings have only plain values");
    }
    save(config, &files, (&certificate, &key))?;
    if standbys > 0 {
        durable::replace(&first_commit::file(config), standbys.to_string().as_bytes(), RunAs::current())?;
    }
    if let Some(bootstrap) = &config.bootstrap {
        durable::replace(bootstrap, &first, RunAs::current())?;
    }
    Ok(())
}

/// Stores the credentials that this host received on admission.
pub(super) fn store(config: &HostConfig, grant: AdmitGrant, key: &str) -> Result<(), HostError> {
    if operator_token(config)?.is_some_and(|token| token != grant.api_token) {
        return Err(HostError::Declared(format!(
            "TAN0609: token file '{}' does not contain this cluster's token. Remove it, or unset TANIST_TOKEN_FILE",
            config.token_file.display()
        )));
    }
    let (files, certificate) = SharedFiles::granted(grant)?;
    save(config, &files, (&certificate, key))?;
    tracing::info!("admitted to the cluster");
    Ok(())
}

fn save(config: &HostConfig, files: &SharedFiles, pair: (&str, &str)) -> Result<(), HostError> {
    durable::make_dir(&config.data_dir.join("tls"), 0o755, RunAs::current())?;
    // An interrupted attempt to create a cluster may have left this file.
    durable::remove(&first_commit::file(config))?;
    durable::replace(&config.address_file(), config.address.as_bytes(), RunAs::current())?;
    save_credentials(config, files, pair)
}

/// The token in an existing file outside the data directory, which must not be overwritten.
fn operator_token(config: &HostConfig) -> Result<Option<String>, HostError> {
    let file = Some(&config.token_file).filter(|file| !file.starts_with(&config.data_dir) && file.exists());
    file.map(|file| read_token(file).map_err(|why| HostError::Declared(why.to_string()))).transpose()
}
