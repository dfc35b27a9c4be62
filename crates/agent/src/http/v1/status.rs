//! `/v1/status` and `/v1/history`.

use api::history::Entry;
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use crate::http::Desk;
use crate::http::reply::problem;

/// Most history entries in one answer.
pub const HISTORY_MAX: usize = 1000;

pub(crate) async fn status(State(desk): State<Desk>) -> Response {
    let picture = desk.shared.aged();
    Json(desk.shared.status(&picture)).into_response()
}

#[derive(Deserialize)]
pub(crate) struct Since {
    since: Option<u64>,
}

pub(crate) async fn history(
    State(desk): State<Desk>,
    query: Result<Query<Since>, QueryRejection>,
) -> Response {
    let Ok(Query(q)) = query else {
        return problem(StatusCode::BAD_REQUEST, "TAN0616", "'since' is not a number", "Give a revision");
    };
    let picture = desk.shared.picture();
    let since = q.since.unwrap_or(0);
    let entries = picture.state.history.iter().filter(|e| e.revision > since).take(HISTORY_MAX);
    Json(entries.map(Entry::from).collect::<Vec<_>>()).into_response()
}
