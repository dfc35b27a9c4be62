//! `/v1/status`, `/v1/history` and `/v1/openapi.json`.

use std::sync::LazyLock;

use api::Status;
use api::history::HistoryEntry;
use axum::extract::Query;
use axum::http::header;
use serde::Deserialize;

use crate::ApiState;
use crate::reply::{HttpResult, Reply, Request, bad_request};

pub const HISTORY_MAX: usize = 1000;

pub(crate) async fn status(api: ApiState, _: Request) -> HttpResult<Status> {
    Ok(api.shared.status(&api.shared.aged()))
}

pub(crate) async fn openapi(_: ApiState, _: Request) -> HttpResult<Reply<serde_json::Value>> {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| api::endpoints::openapi::document().to_string());
    Ok(Reply::unchecked(([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str())))
}

#[derive(Deserialize)]
struct HistoryQuery {
    since: Option<u64>,
}

pub(crate) async fn history(api: ApiState, request: Request) -> HttpResult<Vec<HistoryEntry>> {
    let Query(HistoryQuery { since }) = Query::try_from_uri(&request.head.uri)
        .map_err(|_| bad_request("invalid value for parameter 'since'", "Specify a revision number"))?;
    let snapshot = api.shared.snapshot();
    let since = since.unwrap_or(0);
    let entries = api::history::entries(&snapshot.state.history, since).take(HISTORY_MAX);
    Ok(entries.map(|(_, entry)| entry).collect())
}
