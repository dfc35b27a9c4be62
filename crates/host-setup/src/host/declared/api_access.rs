//! Obtains the API token with the member secret, for a deployment job that has no member's files.

use std::path::Path;

use host_config::HostConfig;
use os::{RunAs, durable};

use super::HostError;
use agent::membership::admit::shared_secret::{ApiGrant, SeedRequest};

/// Writes `token` and `ca.crt` into `dir`, from the first seed that answers as a member.
pub async fn fetch(config: &HostConfig, dir: &Path) -> Result<(), HostError> {
    let (request, mut failures) = (SeedRequest::Api { cluster: config.cluster.clone() }, Vec::new());
    for seed in &config.seeds {
        match request.send::<ApiGrant>(config, seed).await {
            Ok(grant) => return Ok(save(&grant, dir)?),
            Err(why) => failures.push(format!("{seed}: {why}")),
        }
    }
    let why = if failures.is_empty() { "no seeds are declared".into() } else { failures.join("; ") };
    Err(HostError::Declared(format!(
        "TAN0637: could not obtain the API token ({why}). Check that the cluster is running this version, and \
         that TANIST_SEEDS and TANIST_SECRET_FILE match those of its members"
    )))
}

fn save(grant: &ApiGrant, dir: &Path) -> os::Result<()> {
    if !dir.is_dir() {
        durable::make_dir(dir, 0o700, RunAs::current())?;
    }
    durable::replace(&dir.join("ca.crt"), grant.authorities.as_bytes(), RunAs::current())?;
    durable::replace(&dir.join("token"), format!("{}\n", grant.token).as_bytes(), RunAs::current())
}
