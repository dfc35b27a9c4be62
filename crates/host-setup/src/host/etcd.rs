//! Checks that an etcd can take a new cluster.

use std::time::Duration;

use host_config::store::{StoreKind, StoreSection};

use super::HostError;
use agent::membership::open_store::access;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if etcd is unusable or already holds a cluster of that name.
pub(crate) fn require_unused_name(store: Option<&StoreSection>, cluster: &str) -> Result<(), HostError> {
    let Some(store) = store.filter(|s| s.kind == StoreKind::Etcd) else { return Ok(()) };
    store.check().map_err(|why| HostError::Refused(format!("TAN0002: invalid store settings: {why}")))?;
    let access = access(store);
    let look = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok::<_, std::io::Error>(runtime.block_on(store::etcd::find_cluster(&access, cluster, QUERY_TIMEOUT)))
    };
    // Use a separate thread, because `block_on` cannot run inside the caller's runtime.
    let looked = std::thread::scope(|scope| scope.spawn(look).join());
    let refused = |why: String| HostError::Refused(why);
    let found = looked.map_err(|_| refused("TAN0217: could not query etcd".into()))?;
    match found.map_err(|e| refused(format!("TAN0217: could not query etcd: {e}")))? {
        Ok(None) => Ok(()),
        Ok(Some(key)) => Err(refused(format!(
            "TAN0216: a cluster named '{cluster}' already exists in etcd key '{key}'. Join that \
             cluster, or choose another --cluster or --etcd-prefix"
        ))),
        Err(why) => Err(refused(why.to_string())),
    }
}
