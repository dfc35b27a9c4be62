//! The agent's HTTP API: `/v1/…`, and the health endpoints that people's tools
//! know from Patroni.
//!
//! `listener` accepts connections, and `access` decides who may use which route.

mod access;
mod certificates;
mod checkup;
mod cookie;
mod credentials;
mod drill;
mod events;
mod figures;
mod founding;
mod hosts;
mod informed;
mod listener;
mod marks;
mod origin;
mod patroni;
mod rds;
mod refusal;
mod secrets;
mod session;
mod settings;
mod standby;
mod tags;
mod ui;
mod upkeep;
mod verbs;

use std::sync::Arc;
use std::time::Instant;

use api::history::Entry;
use api::{HostConfig, host_config};
use axum::Json;
use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use guard::client::Client as Guard;
use peers::{Admission, Peers};
use serde::Deserialize;
use store::Store;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::calls::Callee;
use crate::shared::Shared;
use crate::vitals::Meter;
use credentials::Credentials;
pub(crate) use refusal::problem;

/// Most history entries in one answer.
pub const HISTORY_MAX: usize = 1000;

/// Why there is no API.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The address.
    #[error("TAN0608: the API can't listen on {address}: {why}. Is another agent running there?")]
    Listen {
        /// Where.
        address: String,
        /// What the system said.
        why: String,
    },
    /// The token.
    #[error(
        "TAN0609: the token file '{path}' can't be used: {why}. It must hold the token for changing verbs, mode 0600"
    )]
    Token {
        /// Which file.
        path: String,
        /// What is wrong.
        why: String,
    },
}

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
) -> Result<(), HttpError> {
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
    let unheard = |why: String| HttpError::Listen { address: address.clone(), why };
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
        .route("/v1/status", get(status))
        .route("/v1/history", get(history))
        .route("/v1/events", get(events::events))
        .route("/v1/checkup", get(checkup::checkup))
        .route("/v1/certificates", get(certificates::show))
        .route("/v1/certificates/rotate", post(certificates::rotate))
        .route("/v1/certificates/proxy/{name}", post(certificates::proxy))
        .route("/v1/secrets/rotate", post(secrets::rotate))
        .route("/v1/switchover", post(verbs::switchover).delete(verbs::cancel))
        .route("/v1/failover", post(verbs::failover))
        .route("/v1/rds/policy", put(rds::set_policy))
        .route("/v1/site/link", post(standby::link))
        .route("/v1/site/follow", post(standby::follow))
        .route("/v1/site/promote", post(standby::promote))
        .route("/v1/pause", post(upkeep::pause))
        .route("/v1/resume", post(upkeep::resume))
        .route("/v1/reload", post(upkeep::reload))
        .route("/v1/restart", post(upkeep::restart).delete(upkeep::cancel_restart))
        .route("/v1/plans/{id}", delete(upkeep::unplan))
        .route("/v1/settings", get(settings::show).put(settings::put))
        .route("/v1/reinit/{node}", post(verbs::reinit))
        .route("/v1/members", post(verbs::add_member))
        .route("/v1/members/{node}", delete(verbs::remove_member))
        .route("/v1/members/{node}/tags", post(tags::set))
        .route("/v1/members/{node}/maintenance", post(upkeep::maintenance))
        .route("/v1/members/{node}/token", post(hosts::invite));
    // The layer holds for what stands before it.
    let router = patroni::verbs(router)
        .route_layer(from_fn_with_state(desk.clone(), informed::wait))
        .route("/v1/store/new", post(founding::found))
        .route("/v1/session", get(session::show).post(session::begin).delete(session::end))
        .route("/ui/{file}", get(ui::file))
        .route("/v1/vitals", get(figures::vitals))
        .route("/metrics", get(figures::metrics))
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

async fn status(State(desk): State<Desk>) -> Response {
    let picture = desk.shared.aged();
    Json(desk.shared.status(&picture)).into_response()
}

#[derive(Deserialize)]
struct Since {
    since: Option<u64>,
}

async fn history(State(desk): State<Desk>, query: Result<Query<Since>, QueryRejection>) -> Response {
    let Ok(Query(q)) = query else {
        return problem(StatusCode::BAD_REQUEST, "TAN0616", "'since' is not a number", "Give a revision");
    };
    let picture = desk.shared.picture();
    let since = q.since.unwrap_or(0);
    let entries = picture.state.history.iter().filter(|e| e.revision > since).take(HISTORY_MAX);
    Json(entries.map(Entry::from).collect::<Vec<_>>()).into_response()
}
