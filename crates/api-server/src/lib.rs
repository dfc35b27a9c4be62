//! The agent's HTTP API: `/v1/…` and the Patroni-compatible endpoints.
//!
//! [`serve`] starts it on a thread of its own. `listener` accepts connections, `access` authorizes requests, and
//! `v1` and `patroni` hold the handlers, which share an `ApiState`. `dashboard` serves the files of `crates/agent/ui`.
#![forbid(unsafe_code)]
#![allow(clippy::result_large_err)] // errors are HTTP responses, which are moved only once

mod access;
mod audit;
mod caller;
mod cookie;
mod credentials;
mod dashboard;
mod idempotent;
mod listener;
mod origin;
mod patroni;
mod readiness;
mod reply;
mod v1;

use std::sync::Arc;
use std::time::Instant;

use api::readable::Staleness;
use axum::Router;
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use guard::client::Client as Guard;
use host_config::HostConfig;
use os::sync::Mutex;
use peers::{Admission, Peers};
use store::Store;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use agent::base::context::AgentContext;
use agent::base::error::StartError;
use agent::base::snapshot::SharedSnapshot;
use agent::dispatch::calls::Dispatcher;
use agent::security::secrets::SecretStore;
use agent::telemetry::stats::StatsCollector;
use credentials::ApiCredentials;
use reply::problem;
use v1::{drill, events, rds, stats};

#[derive(Clone)]
pub(crate) struct ApiState {
    pub shared: Arc<SharedSnapshot>,
    pub store: Store,
    pub config: Arc<HostConfig>,
    pub guard: Guard,
    pub peers: Peers,
    pub drill: Arc<drill::DrillStatus>,
    pub subscribers: Arc<events::EventSubscribers>,
    pub stats: Arc<StatsCollector>,
    pub dispatcher: Dispatcher,
    pub began: Instant,
    /// When a health check last found this standby streaming.
    pub staleness: Arc<Mutex<Staleness<Instant>>>,
    pub credentials: Arc<ApiCredentials>,
}

impl ApiState {
    fn tokens(&self) -> caller::Tokens {
        caller::Tokens { secrets: self.secret_store().clone(), store: self.store.clone() }
    }

    fn secret_store(&self) -> &Arc<SecretStore> {
        &self.dispatcher.secrets.secret_store
    }
}

/// Starts serving; returns once it listens.
pub async fn serve(dispatcher: Dispatcher) -> Result<(), StartError> {
    let context = dispatcher.context.clone();
    let AgentContext { config, store, local, peers, shared, .. } = &*context;
    let api = ApiState {
        guard: local.site().guard.clone(),
        stats: Arc::new(StatsCollector::new(config, local.clone(), shared.clone(), store.clone())),
        began: Instant::now(),
        credentials: ApiCredentials::load(peers.identity().clone(), config.api.clone()),
        config: Arc::new(config.clone()),
        staleness: Arc::default(),
        drill: Arc::default(),
        subscribers: Arc::default(),
        shared: shared.clone(),
        store: store.clone(),
        dispatcher,
        peers: peers.clone(),
    };
    let (bound, listens) = oneshot::channel();
    let address = config.listen.api.clone();
    let listen_error = |why: String| StartError::Listen { address: address.clone(), why };
    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(|e| listen_error(e.to_string()))?;
    runtime.spawn(api.stats.clone().record_history());
    runtime.spawn(api.credentials.clone().follow(api.shared.clone()));
    let tls = api.credentials.acceptor().map_err(|e| listen_error(e.to_string()))?;
    let answering = answer(address.clone(), router(api), tls, bound);
    let thread = std::thread::Builder::new().name("api".into()).spawn(move || runtime.block_on(answering));
    thread.map_err(|e| listen_error(e.to_string()))?;
    let listens = listens.await.map_err(|e| listen_error(e.to_string()))?;
    listens.map_err(|e| listen_error(e.to_string()))
}

/// Runs on its own thread, so that API load cannot delay a heartbeat.
async fn answer(
    address: String,
    router: Router,
    tls: TlsAcceptor,
    bound: oneshot::Sender<std::io::Result<()>>,
) {
    let (mut listeners, admission) = (JoinSet::new(), Admission::new(listener::CONNECTIONS_MAX));
    for one in host_config::split_addresses(&address) {
        let listener = match TcpListener::bind(one).await {
            Ok(listener) => listener,
            Err(why) => return drop(bound.send(Err(why))),
        };
        listeners.spawn(listener::accept(listener, router.clone(), tls.clone(), admission.clone()));
    }
    let _ = bound.send(Ok(()));
    while let Some(ended) = listeners.join_next().await {
        tracing::error!(?ended, "API listener stopped");
    }
}

fn router(api: ApiState) -> Router {
    let router = v1::routes(|endpoint| endpoint.waits);
    // A route layer applies only to the routes that were added before it.
    let router = patroni::action_routes(router)
        .route_layer(from_fn_with_state(api.clone(), readiness::wait))
        .merge(v1::routes(|endpoint| !endpoint.waits))
        .route("/ui/{file}", get(dashboard::file))
        .route("/metrics", get(stats::metrics));
    patroni::health_checks(router)
        .layer(from_fn_with_state(api.clone(), rds::refuse_unsupported))
        .route_layer(from_fn_with_state(policy(&api), access::guard))
        .method_not_allowed_fallback(|| async {
            let what = "this path does not support this method";
            problem(StatusCode::METHOD_NOT_ALLOWED, "TAN0614", what, "See the Allow header")
        })
        .fallback(|| async {
            let advice = format!("See {}", api::endpoints::status().target);
            problem(StatusCode::NOT_FOUND, "TAN0614", "this path does not exist", &advice)
        })
        .with_state(api)
}

fn policy(api: &ApiState) -> access::AccessPolicy {
    access::AccessPolicy {
        tokens: api.tokens(),
        refusals: Arc::default(),
        credentials: api.credentials.clone(),
        require_tls: api.config.api.require_tls,
        reads_need_token: api.config.api.read_token_file.is_some(),
        health_checks: patroni::health_check_paths().collect(),
    }
}
