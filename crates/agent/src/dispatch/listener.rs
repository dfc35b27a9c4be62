//! Receives the messages of other agents and passes each to its handler.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cluster::NodeId;
use cluster::report::Report;
use failover::ControllerEvent;
use host_config::HostConfig;
use peers::{FrameKind as MessageKind, Peers};
use store::Store;
use store::embedded::RaftInbox;
use tokio::sync::{mpsc, oneshot};

use super::calls::Dispatcher;
use super::{hba, verifier};
use crate::base::heartbeat;
use crate::base::snapshot::SharedSnapshot;
use crate::membership::other_store::ReportFilter;
use crate::membership::{follow, join};
use crate::wal_transfer;
use crate::wal_transfer::staged::ChunkRequest;

/// Handles peer messages until the agent exits. Slow requests run in separate tasks.
pub(crate) async fn serve_peers(
    mut incoming: mpsc::Receiver<peers::IncomingMessage>,
    inbox: Option<RaftInbox>,
    (store, shared): (Store, Arc<SharedSnapshot>),
    config: HostConfig,
    dispatcher: Dispatcher,
    events: mpsc::UnboundedSender<ControllerEvent>,
) {
    let filter = ReportFilter::new(&config, store.clone(), dispatcher.context.local.site().guard.clone());
    let peers = dispatcher.context.peers.clone();
    let mut reports =
        HeartbeatReceiver { filter, peers, store: store.clone(), events, parse_errors: BTreeMap::new() };
    let config = Arc::new(config);
    while let Some(message) = incoming.recv().await {
        let (from, body) = (message.from, message.body);
        let (shared, config) = (shared.clone(), config.clone());
        match message.kind {
            MessageKind::Raft => {
                if let Some(inbox) = &inbox {
                    inbox.deliver(from, body);
                }
            }
            MessageKind::Report => reports.take(&from, &body, &shared),
            MessageKind::Request => {
                let store = store.clone();
                reply(message.answer, async move {
                    join::answer_join(&store, &config.cluster, &shared.snapshot(), from, &body).await
                });
            }
            MessageKind::Wal => {
                let (local, witness) = (dispatcher.context.local.clone(), dispatcher.witness.clone());
                reply(message.answer, async move {
                    match serde_json::from_slice::<ChunkRequest>(&body) {
                        Ok(request) => request.answer(&local, &shared.state(), &from).await,
                        Err(_) => {
                            wal_transfer::answer(config, witness.as_deref(), &shared.state(), &from, &body)
                                .await
                        }
                    }
                });
            }
            MessageKind::Call => {
                let dispatcher = dispatcher.clone();
                reply(message.answer, async move { dispatcher.answer(&from, &body).await });
            }
            MessageKind::Renewal => {
                let dispatcher = dispatcher.clone();
                reply(message.answer, async move { dispatcher.renew_expired(&from, &body) });
            }
            MessageKind::Verifier => reply(message.answer, async move {
                match api::hba::HbaRequest::from_bytes(&body) {
                    Some(request) => {
                        hba::answer(&config, &shared.state(), &message.principal, &request).await
                    }
                    None => verifier::answer(&config, &shared.state(), &body).await,
                }
            }),
            // The `peers` crate delivers replies to their callers and serves subscribers itself.
            MessageKind::Answer
            | MessageKind::Watch
            | MessageKind::Routes
            | MessageKind::Drained
            | MessageKind::LeaseRequest
            | MessageKind::Lease
            | MessageKind::Relay
            | MessageKind::Question
            | MessageKind::Presence => {}
        }
    }
}

fn reply(to: Option<oneshot::Sender<Bytes>>, answer: impl Future<Output = Bytes> + Send + 'static) {
    tokio::spawn(async move {
        let answer = answer.await;
        if let Some(to) = to {
            let _ = to.send(answer);
        }
    });
}

struct HeartbeatReceiver {
    filter: ReportFilter,
    peers: Peers,
    store: Store,
    events: mpsc::UnboundedSender<ControllerEvent>,
    /// The last parse error for each member's reports.
    parse_errors: BTreeMap<NodeId, String>,
}

impl HeartbeatReceiver {
    fn take(&mut self, from: &NodeId, body: &[u8], shared: &SharedSnapshot) {
        match serde_json::from_slice::<Report>(body) {
            Ok(mut report) if report.member.node == *from => {
                if !self.filter.admits(&report) {
                    return;
                }
                follow::connect_if_ahead(&self.peers, &self.store.state(), &report);
                if heartbeat::expand(&mut report, &shared.snapshot()) {
                    let _ = self.events.send(ControllerEvent::Report(Box::new(report)));
                }
            }
            Ok(_) => tracing::warn!(%from, "ignoring a heartbeat that names another member"),
            // Reports arrive several times a second, so a repeated error is not logged.
            Err(why) if self.parse_errors.get(from) == Some(&why.to_string()) => {}
            Err(why) => {
                tracing::error!(%from, %why, "TAN0643: this version cannot parse the member's heartbeats");
                self.parse_errors.insert(from.clone(), why.to_string());
            }
        }
    }
}
