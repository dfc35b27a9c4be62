//! Patroni's REST API, with the paths, status codes and fields that existing load balancers and scripts
//! expect (docs/reference/patroni.md).
//!
//! `tools/patroni-api` compares the responses with those of a real Patroni.

mod actions;
mod checks;
mod config;
mod documents;
mod node;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{get, post};

use super::{ApiState, dashboard, origin};
use checks::HealthCheck;

pub(super) fn health_checks(mut router: Router<ApiState>) -> Router<ApiState> {
    for (path, check) in checks::PATHS {
        let answer =
            move |State(api): State<ApiState>, RawQuery(query): RawQuery| checks::answer(api, *check, query);
        // HAProxy uses OPTIONS by default. The GET route also answers HEAD.
        router = router.route(path, get(answer).options(answer));
    }
    router.route("/", get(root).options(bare_root)).route("/patroni", get(documents::patroni))
}

pub(super) fn health_check_paths() -> impl Iterator<Item = &'static str> {
    checks::PATHS.iter().map(|(path, _)| *path).chain(["/"])
}

pub(super) fn action_routes(router: Router<ApiState>) -> Router<ApiState> {
    router
        .route("/cluster", get(documents::cluster))
        .route("/history", get(documents::history))
        .route("/config", get(config::show).patch(config::patch).put(config::put))
        .route("/switchover", post(actions::switchover).delete(actions::cancel_switchover))
        .route("/failover", post(actions::failover))
        .route("/restart", post(actions::restart).delete(actions::cancel_restart))
        .route("/reload", post(actions::reload))
        .route("/reinitialize", post(actions::reinitialize))
}

/// Serves the dashboard to browsers, and Patroni's primary check to other clients.
async fn root(State(api): State<ApiState>, headers: HeaderMap) -> Response {
    if origin::wants_page(&headers) {
        return dashboard::page(&api);
    }
    checks::answer(api, HealthCheck::Primary, None).await
}

async fn bare_root(State(api): State<ApiState>) -> Response {
    checks::answer(api, HealthCheck::Primary, None).await
}
