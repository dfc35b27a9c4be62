//! Lists and disconnects clients at the request of an agent, for `tanist clients`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use api::proxies::clients::{
    ClientAction, ClientFilter, ClientQuestion, ClientSession, LISTED_MAX, ProxyClients, ServerProcess,
};

use crate::auth::cluster_hba::{is_built_in_role, truncated};
use crate::base::control::ClientSignal;
use crate::client::info::ClientInfo;
use crate::pool::Pool;
use crate::pool::server_info::ServerInfo;
use crate::reactor::Reactor;

/// Runs until the proxy exits; does nothing without a cluster.
pub async fn answer_questions(reactor: Rc<Reactor>) {
    let Some(subscriber) = &reactor.subscriber else { return };
    let Some(mut questions) = subscriber.questions.lock().take() else { return };
    while let Some(message) = questions.recv().await {
        let Some(question) = ClientQuestion::from_bytes(&message.body) else { continue };
        if question.action == ClientAction::Disconnect {
            tracing::info!(target: "proxy::auth", "an operator disconnects the clients of {}", question.filter);
        }
        let parts = reactor.threads.call_all(move |reactor| on_thread(reactor, &question)).await;
        // Without an answer, the operator learns that clients may remain.
        if parts.len() == reactor.threads.count() {
            message.answer(combine(parts).to_bytes());
        }
    }
}

fn combine(parts: Vec<ProxyClients>) -> ProxyClients {
    let mut all = ProxyClients::default();
    for part in parts {
        all.clients.extend(part.clients);
        all.pooled.extend(part.pooled);
        all.abandoned.extend(part.abandoned);
    }
    all.omitted = all.clients.len().saturating_sub(LISTED_MAX);
    all.clients.truncate(LISTED_MAX);
    all
}

fn on_thread(reactor: &Reactor, ClientQuestion { action, filter }: &ClientQuestion) -> ProxyClients {
    let disconnects = *action == ClientAction::Disconnect;
    let servers: BTreeMap<_, _> =
        reactor.pooler.servers().into_iter().map(|server| (server.id, server)).collect();
    let mut answer =
        ProxyClients { pooled: servers.values().map(process).collect(), ..ProxyClients::default() };
    for client in reactor.frontend.clients.borrow().values() {
        let Some(mut session) =
            matching(filter, &client.info, &client.pool.key.user, &client.pool.dbname.borrow())
        else {
            continue;
        };
        if let Some(server) = servers.get(&client.info.server.get()) {
            session.pins = client.info.pins.get().iter().map(|pin| client.info.describe(pin)).collect();
            session.backend = Some(process(server));
            if disconnects {
                server.close_needed.set(true);
                answer.abandoned.push(process(server));
            }
        }
        if disconnects {
            client.control.give(ClientSignal::End);
        }
        answer.clients.push(session);
    }
    for console in reactor.consoles.borrow().values() {
        let Some(session) = matching(filter, &console.info, &console.user, "pgbouncer") else { continue };
        if disconnects {
            console.interrupt.notify_one();
            console.disconnect.notify_one();
        }
        answer.clients.push(session);
    }
    if disconnects {
        // The statement of a client that has already left can still be running.
        let is_selected = |pool: &Pool| selects(filter, &pool.key.user, &pool.dbname.borrow(), None);
        answer.abandoned.extend(servers.values().filter(|server| is_selected(&server.pool)).map(process));
        for pool in reactor.pooler.pools().iter().filter(|pool| is_selected(pool)) {
            // A login that is in progress is then checked again.
            pool.share.terminations.decide(|_| true);
            pool.share.access.retire();
            pool.share.access.expire();
            pool.close_idle();
        }
    }
    answer
}

fn selects(filter: &ClientFilter, role: &str, database: &str, address: Option<SocketAddr>) -> bool {
    !is_built_in_role(role) && filter.matches(truncated(role), truncated(database), address)
}

fn matching(filter: &ClientFilter, info: &ClientInfo, role: &str, database: &str) -> Option<ClientSession> {
    if !selects(filter, role, database, info.addresses.0) {
        return None;
    }
    Some(ClientSession {
        role: truncated(role).into(),
        database: truncated(database).into(),
        address: info.addresses.0,
        application: truncated(&info.application_name).into(),
        state: info.activity().into(),
        ..ClientSession::default()
    })
}

fn process(server: &Rc<ServerInfo>) -> ServerProcess {
    ServerProcess { server: server.address.to_string(), pid: server.pid }
}
