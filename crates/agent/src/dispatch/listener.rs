//! What other agents say and ask: each word to whoever it is for.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::HostConfig;
use bytes::Bytes;
use cluster::NodeId;
use cluster::report::Report;
use failover::Event;
use peers::Kind as Word;
use store::Store;
use store::embedded::Wire;
use tokio::sync::{mpsc, oneshot};

use super::calls::Callee;
use super::{hba, verifier};
use crate::base::snapshot::Shared;
use crate::membership::join;
use crate::membership::other_store::Doorkeeper;
use crate::wal_transfer;

/// Serves them until the agent ends. What takes a while is answered beside the others.
pub(crate) async fn to_peers(
    mut incoming: mpsc::Receiver<peers::Incoming>,
    wire: Option<Wire>,
    (store, shared): (Store, Arc<Shared>),
    config: HostConfig,
    callee: Callee,
    events: mpsc::UnboundedSender<Event>,
) {
    let door = Doorkeeper::new(&config, store.clone(), callee.hands.site().guard.clone());
    let mut reports = Reports { door, events, unread: BTreeMap::new() };
    let config = Arc::new(config);
    while let Some(message) = incoming.recv().await {
        let (from, body) = (message.from, message.body);
        let (shared, config) = (shared.clone(), config.clone());
        match message.kind {
            Word::Raft => {
                if let Some(wire) = &wire {
                    wire.deliver(from, body);
                }
            }
            Word::Report => reports.take(&from, &body),
            Word::Request => {
                let store = store.clone();
                reply(message.answer, async move {
                    join::give_seat(&store, &config.cluster, &shared.picture(), from, &body).await
                });
            }
            Word::Wal => reply(message.answer, async move {
                let state = shared.picture().state.clone();
                wal_transfer::answer(config, &state, &from, &body).await
            }),
            Word::Call => {
                let callee = callee.clone();
                reply(message.answer, async move { callee.answer(&from, &body).await });
            }
            Word::Verifier => reply(message.answer, async move {
                match api::hba::Request::from_bytes(&body) {
                    Some(request) => hba::answer(&config, &shared.picture().state, &request).await,
                    None => verifier::answer(&config, &body).await,
                }
            }),
            // Answers come where the question was asked; subscribers are served below us.
            Word::Answer
            | Word::Watch
            | Word::Routes
            | Word::Drained
            | Word::LeaseAsk
            | Word::Lease
            | Word::Presence => {}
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

/// Heartbeats.
struct Reports {
    door: Doorkeeper,
    events: mpsc::UnboundedSender<Event>,
    /// Why somebody's could not be read when it was last tried.
    unread: BTreeMap<NodeId, String>,
}

impl Reports {
    fn take(&mut self, from: &NodeId, body: &[u8]) {
        match serde_json::from_slice::<Report>(body) {
            Ok(report) if report.member.node == *from => {
                if self.door.admits(&report) {
                    let _ = self.events.send(Event::Heard(Box::new(report)));
                }
            }
            Ok(_) => tracing::warn!(%from, "a report in another's name"),
            // It speaks several times a second; the same again is no news.
            Err(why) if self.unread.get(from) == Some(&why.to_string()) => {}
            Err(why) => {
                tracing::error!(%from, %why, "TAN0643: its reports can't be read by this build");
                self.unread.insert(from.clone(), why.to_string());
            }
        }
    }
}
