//! The agent's HTTP API: `/v1/…`, and the health endpoints that people's tools
//! know from Patroni.
//!
//! `listener` accepts connections, and `access` decides who may use which route.

mod access;
mod cookie;
mod credentials;
mod dashboard;
mod listener;
mod origin;
mod patroni;
mod readiness;
mod reply;
mod v1;

use std::sync::Arc;
use std::time::Instant;

use api::{HostConfig, host_config};
use axum::Router;
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::{delete, get, post, put};
use guard::client::Client as Guard;
use peers::{Admission, Peers};
use store::Store;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::base::error::StartError;
use crate::base::snapshot::Shared;
use crate::dispatch::calls::Callee;
use crate::telemetry::stats::Meter;
use credentials::Credentials;
use reply::problem;
use v1::{
    certificates, diagnostics, drill, events, join_tokens, members, new_store, operations, rds, secrets,
    session, settings, site, stats, status, switchover, tags,
};

/// What handlers use.
#[derive(Clone)]
pub(crate) struct Desk {
    pub shared: Arc<Shared>,
    pub store: Store,
    pub config: Arc<HostConfig>,
    pub guard: Guard,
    pub peers: Peers,
    pub board: Arc<drill::Board>,
    pub crowd: Arc<events::Crowd>,
    pub meter: Arc<Meter>,
    pub callee: Callee,
    pub began: Instant,
    pub credentials: Arc<Credentials>,
}

/// Starts serving; returns once it listens.
///
/// # Errors
/// `Listen`.
pub(crate) async fn serve(
    config: &HostConfig,
    shared: Arc<Shared>,
    store: Store,
    callee: Callee,
    peers: Peers,
) -> Result<(), StartError> {
    let hands = callee.hands.clone();
    let guard = hands.site().guard.clone();
    let meter = Arc::new(Meter::new(config, hands, shared.clone(), store.clone()));
    let (board, crowd) = (Arc::default(), Arc::default());
    let config_of_desk = Arc::new(config.clone());
    let began = Instant::now();
    let credentials = Credentials::load(peers.identity().clone(), config.api.clone());
    let desk = Desk {
        shared,
        store,
        config: config_of_desk,
        guard,
        board,
        crowd,
        meter,
        callee,
        peers,
        began,
        credentials,
    };
    let (bound, listens) = oneshot::channel();
    let address = config.listen.api.clone();
    let unheard = |why: String| StartError::Listen { address: address.clone(), why };
    let runtime = Builder::new_current_thread().enable_all().build().map_err(|e| unheard(e.to_string()))?;
    runtime.spawn(desk.meter.clone().keep_ready());
    runtime.spawn(desk.credentials.clone().follow());
    let tls = desk.credentials.acceptor().map_err(|e| unheard(e.to_string()))?;
    let answering = answer(address.clone(), router(desk), tls, bound);
    let thread = std::thread::Builder::new().name("api".into()).spawn(move || runtime.block_on(answering));
    thread.map_err(|e| unheard(e.to_string()))?;
    let listens = listens.await.map_err(|e| unheard(e.to_string()))?;
    listens.map_err(|e| unheard(e.to_string()))
}

/// On a thread of its own: however many ask, and for however much, no heartbeat waits for them.
async fn answer(
    address: String,
    router: Router,
    tls: TlsAcceptor,
    bound: oneshot::Sender<std::io::Result<()>>,
) {
    let (mut doors, admission) = (JoinSet::new(), Admission::new(listener::CONNECTIONS_MAX));
    for one in host_config::each(&address) {
        let listener = match TcpListener::bind(one).await {
            Ok(listener) => listener,
            Err(why) => return drop(bound.send(Err(why))),
        };
        doors.spawn(listener::accept(listener, router.clone(), tls.clone(), admission.clone()));
    }
    let _ = bound.send(Ok(()));
    while let Some(ended) = doors.join_next().await {
        tracing::error!(?ended, "the API ended");
    }
}

fn router(desk: Desk) -> Router {
    let router = Router::new()
        .route("/v1/status", get(status::status))
        .route("/v1/history", get(status::history))
        .route("/v1/events", get(events::events))
        .route("/v1/checkup", get(diagnostics::checkup))
        .route("/v1/certificates", get(certificates::show))
        .route("/v1/certificates/rotate", post(certificates::rotate))
        .route("/v1/certificates/proxy/{name}", post(certificates::proxy))
        .route("/v1/secrets/rotate", post(secrets::rotate))
        .route("/v1/switchover", post(switchover::switchover).delete(switchover::cancel))
        .route("/v1/failover", post(switchover::failover))
        .route("/v1/rds/policy", put(rds::set_policy))
        .route("/v1/site/link", post(site::link))
        .route("/v1/site/follow", post(site::follow))
        .route("/v1/site/promote", post(site::promote))
        .route("/v1/pause", post(operations::pause))
        .route("/v1/resume", post(operations::resume))
        .route("/v1/reload", post(operations::reload))
        .route("/v1/restart", post(operations::restart).delete(operations::cancel_restart))
        .route("/v1/plans/{id}", delete(operations::unplan))
        .route("/v1/settings", get(settings::show).put(settings::put))
        .route("/v1/reinit/{node}", post(members::reinit))
        .route("/v1/members", post(members::add_member))
        .route("/v1/members/{node}", delete(members::remove_member))
        .route("/v1/members/{node}/tags", post(tags::set))
        .route("/v1/members/{node}/maintenance", post(operations::maintenance))
        .route("/v1/members/{node}/token", post(join_tokens::invite));
    // The layer holds for what stands before it.
    let router = patroni::verbs(router)
        .route_layer(from_fn_with_state(desk.clone(), readiness::wait))
        .route("/v1/store/new", post(new_store::found))
        .route("/v1/session", get(session::show).post(session::begin).delete(session::end))
        .route("/ui/{file}", get(dashboard::file))
        .route("/v1/vitals", get(stats::vitals))
        .route("/metrics", get(stats::metrics))
        .route("/v1/drill", get(drill::notice).put(drill::pin).post(drill::claim))
        .route("/v1/drill/fault", post(drill::fault))
        .route("/v1/drill/faults", get(drill::abilities));
    patroni::health_checks(router)
        .layer(from_fn_with_state(desk.clone(), rds::refuse_others))
        .route_layer(from_fn_with_state(policy(&desk), access::guard))
        .method_not_allowed_fallback(|| async {
            let what = "this path does not support this method";
            problem(StatusCode::METHOD_NOT_ALLOWED, "TAN0614", what, "See the Allow header")
        })
        .fallback(|| async {
            problem(StatusCode::NOT_FOUND, "TAN0614", "there is nothing at this path", "See /v1/status")
        })
        .with_state(desk)
}

fn policy(desk: &Desk) -> access::Policy {
    access::Policy {
        vault: desk.callee.secrets.vault.clone(),
        credentials: desk.credentials.clone(),
        require_tls: desk.config.api.require_tls,
        reads_need_token: desk.config.api.read_token_file.is_some(),
        health_checks: patroni::health_check_paths().collect(),
    }
}
