//! `/v1/clients`: the clients of all proxies and servers. It needs no quorum.
//!
//! The servers are asked before the proxies, so that a pooled connection which opens in between is not taken for a direct
//! session.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::proxies::clients::{
    ClientAction, ClientFilter, ClientList, ClientQuestion, ClientSession, ProxyClients, ServerProcess,
    UnreachableHost,
};
use cluster::command::Change;
use cluster::{ClusterState, NodeId};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use crate::ApiState;
use crate::reply::{HttpResult, Request, bad_request, conflict, require_membership, submit};
use agent::base::requester;
use agent::dispatch::clients::ProxyOutcome;
use agent::rpc::{ClientsCall, PeerCall, ProxyId};

pub(crate) async fn search_clients(api: ApiState, request: Request<ClientFilter>) -> HttpResult<ClientList> {
    Ok(Survey::new(&api, ClientAction::List, request.body()?)?.run().await)
}

pub(crate) async fn disconnect_clients(
    api: ApiState,
    request: Request<ClientFilter>,
) -> HttpResult<ClientList> {
    let filter: ClientFilter = request.body()?;
    if filter == ClientFilter::default() {
        return Err(bad_request("the filter is empty", "Name a role, a database or an address"));
    }
    let survey = Survey::new(&api, ClientAction::Disconnect, filter.clone())?;
    let task = requester::spawn(async move {
        let list = survey.run().await;
        let count = (list.clients.len() + list.omitted) as u64;
        tracing::info!(count, unreachable = list.unreachable.len(), "disconnected the clients of {filter}");
        // Without a quorum, only the log has the record.
        let _ =
            submit(&api, Change::ClientsDisconnected { filter: format!("clients of {filter}"), count }).await;
        list
    });
    task.await.map_err(|why| conflict("TAN0860", &why.to_string(), "Repeat the request"))
}

struct Survey {
    api: ApiState,
    state: Arc<ClusterState>,
    question: ClientQuestion,
    /// The first error of each member.
    failures: BTreeMap<NodeId, String>,
}

impl Survey {
    fn new(api: &ApiState, action: ClientAction, filter: ClientFilter) -> HttpResult<Self> {
        require_membership(api)?;
        filter.check().map_err(|why| bad_request(why, "Nothing was changed"))?;
        let state = api.shared.state();
        if !state.exists() {
            return Err(conflict(
                "TAN0860",
                "this agent does not know the members yet",
                "Select another member with --api URL",
            ));
        }
        Ok(Self {
            api: api.clone(),
            state,
            question: ClientQuestion { action, filter },
            failures: BTreeMap::new(),
        })
    }

    async fn run(mut self) -> ClientList {
        let call = ClientsCall::Sessions(self.question.filter.clone());
        let sessions = self.call_members::<Vec<ClientSession>>(|_| Some(call.clone())).await.concat();
        let works: BTreeMap<_, _> =
            sessions.iter().filter_map(|one| one.backend.clone().zip(one.work.clone())).collect();
        let mut list = ClientList::default();
        let mut pooled = BTreeSet::new();
        let mut to_terminate = BTreeSet::new();
        for (ProxyId { name, .. }, outcome) in self.ask_proxies().await {
            match outcome {
                Ok(answer) => {
                    pooled.extend(answer.pooled.into_iter().map(|process| self.on_member(process)));
                    to_terminate.extend(answer.abandoned.into_iter().map(|process| self.on_member(process)));
                    list.omitted += answer.omitted;
                    for client in answer.clients {
                        let backend = client.backend.map(|process| self.on_member(process));
                        let work = backend.as_ref().and_then(|process| works.get(process)).cloned();
                        list.clients.push(ClientSession {
                            proxy: Some(name.clone()),
                            backend,
                            work,
                            ..client
                        });
                    }
                }
                Err(error) => list.unreachable.push(UnreachableHost { kind: "proxy".into(), name, error }),
            }
        }
        // The backends of an unreachable proxy count as direct, and their termination makes it check its clients.
        for session in sessions {
            let Some(process) = session.backend.clone() else { continue };
            if !pooled.contains(&process) {
                to_terminate.insert(process);
                list.clients.push(session);
            } else if self.question.filter.address.is_none() {
                // A proxy knows a renamed role only by its former name.
                to_terminate.insert(process);
            }
        }
        if self.question.action == ClientAction::Disconnect {
            self.terminate(&to_terminate).await;
        }
        for (node, error) in self.failures {
            list.unreachable.push(UnreachableHost { kind: "member".into(), name: node.to_string(), error });
        }
        let roots = list.root_blockers();
        list.clients.sort_by_cached_key(|one| {
            let blocked = one.backend.as_ref().and_then(|process| roots.get(process)).copied();
            (Reverse(blocked), one.role.clone(), one.database.clone(), one.address)
        });
        list
    }

    /// Every proxy subscribes to every agent, so the other members usually have nobody left to ask.
    async fn ask_proxies(&mut self) -> BTreeMap<ProxyId, Result<ProxyClients, String>> {
        let me = self.api.config.name.clone();
        let mut outcomes = BTreeMap::<ProxyId, Result<ProxyClients, String>>::new();
        for is_own_turn in [true, false] {
            let answered =
                outcomes.iter().filter(|(_, outcome)| outcome.is_ok()).map(|(id, _)| id.clone()).collect();
            let call = ClientsCall::Proxies { question: self.question.clone(), answered };
            let call_for =
                |node: &NodeId| if (*node == me) == is_own_turn { Some(call.clone()) } else { None };
            for (id, outcome) in self.call_members::<Vec<ProxyOutcome>>(call_for).await.into_iter().flatten()
            {
                // Of several members that reach a proxy, only the first finds clients to disconnect.
                let found = |outcome: &Result<ProxyClients, String>| {
                    outcome.as_ref().ok().map(|answer| (answer.clients.len(), answer.abandoned.len()))
                };
                if outcomes.get(&id).is_none_or(|known| found(known) < found(&outcome)) {
                    outcomes.insert(id, outcome);
                }
            }
        }
        outcomes
    }

    async fn terminate(&mut self, processes: &BTreeSet<ServerProcess>) {
        let call_for = |node: &NodeId| {
            let own = processes.iter().filter(|process| process.server == node.as_str());
            let pids: Vec<u32> = own.map(|process| process.pid).collect();
            if pids.is_empty() { None } else { Some(ClientsCall::Terminate(pids)) }
        };
        self.call_members::<bool>(call_for).await;
    }

    async fn call_members<T: DeserializeOwned>(
        &mut self,
        call_for: impl Fn(&NodeId) -> Option<ClientsCall>,
    ) -> Vec<T> {
        let Self { api, state, .. } = &*self;
        let mut calls = Vec::new();
        for (node, member) in &state.members {
            if member.has_membership()
                && let Some(call) = call_for(node)
            {
                calls.push(async move {
                    (node.clone(), api.dispatcher.call_member(state, node, &PeerCall::Clients(call)).await)
                });
            }
        }
        let outcomes = join_all(calls).await;
        let mut answers = Vec::new();
        for (node, outcome) in outcomes {
            match outcome {
                Ok(answer) => answers.push(answer),
                Err(why) => {
                    self.failures.entry(node).or_insert(why);
                }
            }
        }
        answers
    }

    /// Replaces a server's address with its member's name.
    fn on_member(&self, process: ServerProcess) -> ServerProcess {
        let mut members = self.state.members.iter();
        match members
            .find(|(_, member)| member.has_membership() && member.addresses.postgres == process.server)
        {
            Some((node, _)) => ServerProcess { server: node.to_string(), ..process },
            None => process,
        }
    }
}
