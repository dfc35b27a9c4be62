//! The handles that the agent's services share.

use std::sync::Arc;

use host_config::HostConfig;
use peers::Peers;
use postgres::LocalServer;
use store::Store;
use tokio::runtime::Handle;

use super::snapshot::SharedSnapshot;

pub struct AgentContext {
    pub config: HostConfig,
    pub store: Store,
    pub local: Arc<LocalServer>,
    pub peers: Peers,
    pub shared: Arc<SharedSnapshot>,
    /// Runs work that may block, so that it delays no heartbeat.
    pub runtime: Handle,
}
