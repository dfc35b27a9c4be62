//! The calls that a coordinator makes to the members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterState, NodeId};
use futures_util::future::join_all;
use itertools::Itertools as _;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::dispatch::calls::Dispatcher;
use crate::rpc::{PeerCall, SecretsCall};

const QUERY_LIMIT: Duration = Duration::from_secs(3);

pub struct Members<'a> {
    pub dispatcher: &'a Dispatcher,
    pub state: Arc<ClusterState>,
    /// If set, members refuse a call once the step that began at this revision has ended.
    pub step_revision: Option<u64>,
}

impl<'a> Members<'a> {
    pub fn of(dispatcher: &'a Dispatcher) -> Self {
        Self { dispatcher, state: dispatcher.context.store.state(), step_revision: None }
    }

    pub fn me(&self) -> &NodeId {
        &self.dispatcher.context.config.name
    }

    pub fn names(&self) -> Vec<NodeId> {
        self.state
            .members
            .iter()
            .filter(|(_, member)| member.has_membership())
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// Calls `nodes` concurrently.
    pub async fn call<T: DeserializeOwned>(
        &self,
        nodes: Vec<NodeId>,
        call: PeerCall,
    ) -> BTreeMap<NodeId, Result<T, String>> {
        // Queries time out before the API client does, so that the error can name a frozen member. Calls that
        // change files get no such timeout.
        let is_query =
            matches!(call, PeerCall::Here | PeerCall::Certificate | PeerCall::Secrets(SecretsCall::Standing));
        let limit = if is_query { QUERY_LIMIT } else { Duration::MAX };
        let call = &match self.step_revision {
            Some(step_revision) => PeerCall::InStep { step_revision, call: Box::new(call) },
            None => call,
        };
        let calls = nodes.into_iter().map(|node| async move {
            let answer = timeout(limit, self.dispatcher.call_member(&self.state, &node, call)).await;
            (node, answer.unwrap_or_else(|_| Err(format!("no response within {limit:?}"))))
        });
        join_all(calls).await.into_iter().collect()
    }

    /// Returns every member's answer, or an error that names the members that gave none.
    pub async fn ask_all<T: DeserializeOwned>(&self, call: PeerCall) -> Result<BTreeMap<NodeId, T>, String> {
        require_all(self.call(self.names(), call).await)
    }

    pub async fn tell(&self, nodes: Vec<NodeId>, call: PeerCall) -> Result<(), String> {
        require_all::<bool>(self.call(nodes, call).await).map(drop)
    }
}

fn require_all<T>(answers: BTreeMap<NodeId, Result<T, String>>) -> Result<BTreeMap<NodeId, T>, String> {
    let named = answers
        .into_iter()
        .map(|(node, answer)| answer.map_err(|why| format!("{node}: {why}")).map(|value| (node, value)));
    let (values, errors): (_, Vec<_>) = named.partition_result();
    if errors.is_empty() { Ok(values) } else { Err(errors.join("; ")) }
}
