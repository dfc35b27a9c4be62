//! `/v1/status`, `/v1/history` and `/v1/openapi.json`.

use std::sync::LazyLock;

use api::history::Entry;
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use crate::http::ApiState;
use crate::http::reply::bad_request;

/// Most history entries in one answer.
pub const HISTORY_MAX: usize = 1000;

pub(crate) async fn status(State(api): State<ApiState>) -> Response {
    let snapshot = api.shared.aged();
    Json(api.shared.status(&snapshot)).into_response()
}

pub(crate) async fn openapi() -> Response {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| api::endpoints::openapi::document().to_string());
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str()).into_response()
}

#[derive(Deserialize)]
pub(crate) struct Since {
    since: Option<u64>,
}

pub(crate) async fn history(
    State(api): State<ApiState>,
    query: Result<Query<Since>, QueryRejection>,
) -> Response {
    let Ok(Query(q)) = query else {
        return bad_request("'since' is not a number", "Give a revision");
    };
    let snapshot = api.shared.snapshot();
    let since = q.since.unwrap_or(0);
    let entries = snapshot.state.history.iter().filter(|e| e.revision > since).take(HISTORY_MAX);
    Json(entries.map(Entry::from).collect::<Vec<_>>()).into_response()
}
