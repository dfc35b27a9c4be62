//! `/v1/clients` and `/v1/activity`: the clients of all proxies and servers, and their work. They need no quorum.
//!
//! The servers are asked before the proxies, so that a pooled connection which opens in between is not taken for a direct
//! session.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::endpoints::AccessRole;
use api::proxies::activity::{Costliest, SessionWork, root_blockers};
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
use agent::dispatch::clients::{ProxyOutcome, is_local_superuser};
use agent::rpc::{ClientsCall, PeerCall, ProxyId};

/// The most transactions that `/v1/activity` lists.
const TRANSACTIONS_MAX: usize = 100;

pub(crate) async fn search_clients(api: ApiState, request: Request<ClientFilter>) -> HttpResult<ClientList> {
    let filter: ClientFilter = request.body()?;
    let is_unfiltered = filter == ClientFilter::default();
    let survey = Survey::new(&api, ClientAction::List, filter)?;
    let costliest = async { if is_unfiltered { costliest(&api).await } else { Costliest::default() } };
    let (list, costliest) = tokio::join!(survey.run(), costliest);
    Ok(for_caller(ClientList { costliest, ..list }, &request))
}

/// This asks no proxy, so that its cost does not depend on the number of idle clients.
pub(crate) async fn show_activity(api: ApiState, request: Request) -> HttpResult<ClientList> {
    let mut survey = Survey::new(&api, ClientAction::List, ClientFilter::default())?;
    let (mut clients, costliest) = tokio::join!(survey.sessions(), costliest(&api));
    clients.retain(|session| session.work.is_some());
    clients.sort_by_key(|session| Reverse(session.work.as_ref().map(|work| work.age_s)));
    let mut list = ClientList {
        omitted: clients.len().saturating_sub(TRANSACTIONS_MAX),
        blockers: root_blockers(&works(&clients)),
        unreachable: survey.unreachable_members(),
        clients,
        costliest,
    };
    list.put_blockers_first();
    list.clients.truncate(TRANSACTIONS_MAX);
    Ok(for_caller(list, &request))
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
    let list = task.await.map_err(|why| conflict("TAN0860", &why.to_string(), "Repeat the request"))?;
    Ok(for_caller(ClientList { blockers: Vec::new(), ..list }, &request))
}

fn for_caller<B>(mut list: ClientList, request: &Request<B>) -> ClientList {
    if request.head.extensions.get() != Some(&AccessRole::Admin) {
        list.hide_statements();
    }
    list
}

fn works(sessions: &[ClientSession]) -> BTreeMap<ServerProcess, SessionWork> {
    sessions.iter().filter_map(|one| one.backend.clone().zip(one.work.clone())).collect()
}

async fn costliest(api: &ApiState) -> Costliest {
    let mut all = Costliest::default();
    for (node, outcome) in call_members(api, &api.shared.state(), |_| Some(ClientsCall::Costliest)).await {
        match outcome {
            Ok(answer) => all.merge(answer),
            Err(why) => all.note = Some(format!("Could not read the costliest statements of {node}: {why}")),
        }
    }
    all
}

async fn call_members<T: DeserializeOwned>(
    api: &ApiState,
    state: &ClusterState,
    call_for: impl Fn(&NodeId) -> Option<ClientsCall>,
) -> Vec<(NodeId, Result<T, String>)> {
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
    join_all(calls).await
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
        let mut sessions = self.sessions().await;
        let works = works(&sessions);
        sessions.retain(|one| self.question.filter.matches(&one.role, &one.database, one.address));
        if self.question.action == ClientAction::Disconnect {
            sessions.retain(|one| !is_local_superuser(one));
        }
        let mut list = ClientList { blockers: root_blockers(&works), ..ClientList::default() };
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
        list.unreachable.extend(self.unreachable_members());
        list.clients.sort_by_cached_key(|one| (one.role.clone(), one.database.clone(), one.address));
        list.put_blockers_first();
        list
    }

    /// The sessions of all servers. The filter is not applied, because a blocker may not match it.
    async fn sessions(&mut self) -> Vec<ClientSession> {
        let call_for = |_: &NodeId| Some(ClientsCall::Sessions(ClientFilter::default()));
        self.call_members::<Vec<ClientSession>>(call_for).await.concat()
    }

    fn unreachable_members(self) -> Vec<UnreachableHost> {
        let unreachable = |(node, error): (NodeId, String)| UnreachableHost {
            kind: "member".into(),
            name: node.to_string(),
            error,
        };
        self.failures.into_iter().map(unreachable).collect()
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
        let outcomes = call_members(&self.api, &self.state, call_for).await;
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
