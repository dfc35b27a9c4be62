//! The API's error documents.

use api::verbs::Problem;
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

/// A refusal as people and scripts read it.
pub fn problem(status: StatusCode, code: &str, what: &str, advice: &str) -> Response {
    let body = Problem { code: code.to_string(), what: what.to_string(), advice: advice.to_string() };
    (status, Json(body)).into_response()
}

/// Says why a request cannot be parsed, without quoting its values.
pub fn unreadable(error: &impl ToString) -> String {
    format!("the request can't be read: {}", text_file::without_values(&error.to_string()))
}
