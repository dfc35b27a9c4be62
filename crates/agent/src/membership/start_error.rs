//! Tells the other members why this agent cannot start. They would otherwise know only that it is unreachable.

use std::time::Duration;

use host_config::HostConfig;
use peers::{Peers, PeersConfig, Subscribers};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::error::StartError;
use crate::rpc::{PeerCall, call_agent};
use crate::security::server_tls::own_identity;

/// The agent's exit, and with it its restart, is delayed by at most this long.
const LIMIT: Duration = Duration::from_millis(500);

/// Does nothing without a usable certificate.
pub async fn announce(config: &HostConfig, why: &StartError) {
    let Ok(identity) = own_identity(config) else { return };
    // The member's own port may be the cause.
    let wiring = PeersConfig { identity, listen: "127.0.0.1:0".into(), subscribers: Subscribers::default() };
    let Ok((peers, _incoming)) = Peers::start(wiring).await else { return };
    let mut calls = JoinSet::new();
    for address in config.agents_to_ask() {
        let (peers, call) = (peers.clone(), PeerCall::CannotStart(why.to_string()));
        calls.spawn(async move { call_agent::<bool>(&peers, &address, &call).await });
    }
    let _ = timeout(LIMIT, calls.join_all()).await;
}
