//! Keeps this member's `verify::ledger::Ledger` on disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use host_config::HostConfig;
use os::{RunAs, durable};
use tokio::task::block_in_place;
use verify::ledger::Ledger;

use crate::base::context::AgentContext;
use crate::base::periodic::ROUND;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);

fn file(config: &HostConfig) -> PathBuf {
    config.data_dir.join("verification.json")
}

/// Starts with an empty ledger if the file is unusable, because the next verification finds any damage again.
pub(crate) fn load(config: &HostConfig) -> Ledger {
    let read = || -> Result<Ledger, String> {
        let bytes = durable::read_if_exists(&file(config)).map_err(|why| why.to_string())?;
        bytes.map_or(Ok(Ledger::default()), |bytes| {
            serde_json::from_slice(&bytes).map_err(|why| why.to_string())
        })
    };
    read()
        .inspect_err(|why| tracing::warn!(%why, "could not read the results of earlier verifications"))
        .unwrap_or_default()
}

pub(crate) async fn keep(context: Arc<AgentContext>) {
    let AgentContext { config, shared, .. } = &*context;
    let mut saved = shared.inbox.ledger.lock().clone();
    loop {
        shared.periodic.rest(ROUND).await;
        let current = {
            let mut ledger = shared.inbox.ledger.lock();
            if let Some(epoch) = shared.state().epoch().filter(|epoch| ledger.epoch != Some(epoch.id)) {
                ledger.epoch = Some(epoch.id);
                if !epoch.plan.purpose.is_upgrade() {
                    ledger.replace_copy(Vec::new());
                }
            }
            if *ledger == saved {
                continue;
            }
            ledger.clone()
        };
        let bytes = serde_json::to_vec(&current).unwrap_or_default();
        match block_in_place(|| durable::replace(&file(config), &bytes, RunAs::current())) {
            Ok(()) => saved = current,
            Err(why) => {
                tracing::warn!(%why, "could not store the results of verifications");
                shared.periodic.rest(RETRY_INTERVAL).await;
            }
        }
    }
}
