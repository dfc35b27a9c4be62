//! What all handlers share: parsing a request, submitting a change, and building the reply.

use std::marker::PhantomData;

use api::requests::CommandOutcome;
use axum::Json;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use cluster::command::{Change, Command, MemberState};
use cluster::{ClusterState, CodedError, NodeId};
use failover::forecast::ForecastError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::SubmitError;

use super::ApiState;
use agent::base::clock;
use agent::base::requester::attributed;

/// The advice for a change that the state of the cluster does not allow.
pub const SEE_STATUS: &str = "Nothing was changed; check 'tanist status'";

/// An error response with a [`cluster::Problem`] as its body.
pub fn problem(status: StatusCode, code: &str, what: &str, advice: &str) -> Response {
    let body = serde_json::json!({ "code": code, "what": what, "do": advice });
    (status, Json(body)).into_response()
}

/// Refuses a request that the state of the cluster does not allow.
pub fn conflict(code: &str, what: &str, advice: &str) -> Response {
    problem(StatusCode::CONFLICT, code, what, advice)
}

/// As [`conflict`], and assures the operator that nothing was changed.
pub fn refuse(code: &str, what: &str, advice: &str) -> Response {
    conflict(code, what, &format!("Nothing was changed. {advice}"))
}

/// As [`conflict`], for a message that has its code and remedy.
pub fn coded_refusal(why: CodedError) -> Response {
    let (what, advice) = why.fact_and_remedy("Check 'tanist status'");
    conflict(why.code().unwrap_or("TAN1121"), what, advice)
}

/// Refuses a request that is malformed.
pub fn bad_request(what: &str, advice: &str) -> Response {
    problem(StatusCode::BAD_REQUEST, "TAN0616", what, advice)
}

/// Says why a request cannot be parsed, without quoting its values.
pub fn unreadable(error: &impl ToString) -> String {
    format!("invalid request: {}", text_file::without_values(&error.to_string()))
}

pub(super) type HttpResult<T = Response> = Result<T, Response>;

/// The result of a mutating request.
pub(super) type CommandResult = HttpResult<CommandOutcome>;

pub(super) fn parse_body<T: DeserializeOwned>(bytes: &[u8], advice: &str) -> Result<T, Response> {
    serde_json::from_slice(bytes).map_err(|e| bad_request(&unreadable(&e), advice))
}

/// A request with an unparsed body of type `B`. Parsing is left to the handler, so that it can reject the
/// request for other reasons first.
pub(crate) struct Request<B = ()> {
    pub head: Parts,
    pub bytes: Bytes,
    body: PhantomData<B>,
}

impl<B: Serialize + DeserializeOwned> Request<B> {
    pub fn new(head: Parts, bytes: Bytes) -> Self {
        Request { head, bytes, body: PhantomData }
    }

    /// A request without headers, for a call from another handler.
    pub fn internal(body: &B) -> Self {
        let (head, ()) = axum::http::Request::new(()).into_parts();
        Request::new(head, serde_json::to_vec(body).unwrap_or_default().into())
    }

    pub fn required_body(&self, advice: &str) -> HttpResult<B> {
        parse_body(&self.bytes, advice)
    }

    /// Parses a body that may be left out.
    pub fn body(&self) -> HttpResult<B>
    where
        B: Default,
    {
        match &self.bytes[..] {
            b"" | b"null" => Ok(B::default()),
            _ => self.required_body("See the HTTP API reference"),
        }
    }
}

/// A successful response whose body is a `T`.
pub(crate) struct Reply<T> {
    pub response: Response,
    body: PhantomData<T>,
}

impl<T> Reply<T> {
    /// For a body that is streamed or already serialized. The caller must ensure that it is a `T`.
    pub fn unchecked(response: impl IntoResponse) -> Self {
        Reply { response: response.into_response(), body: PhantomData }
    }
}

impl<T: Serialize> From<T> for Reply<T> {
    fn from(body: T) -> Self {
        Reply::unchecked(Json(body))
    }
}

/// Fails if this member has been removed from the cluster, because it can no longer reach the store. The
/// error tells the client to try another member.
pub(crate) fn require_membership(api: &ApiState) -> Result<(), Response> {
    let state = &api.shared.snapshot().state;
    let gone = state.members.get(&api.config.name).is_some_and(|m| m.state == MemberState::Removed);
    if !gone {
        return Ok(());
    }
    let what = format!("{} is no longer a cluster member", api.config.name);
    Err(problem(StatusCode::MISDIRECTED_REQUEST, "TAN0619", &what, "Select a current member with --api URL"))
}

pub(super) async fn submit(api: &ApiState, change: Change) -> Result<std::sync::Arc<ClusterState>, Response> {
    require_membership(api)?;
    let change = attributed(&api.store.state(), change);
    let command = Command { at_ms: clock::unix_ms(), by: api.config.name.clone(), change };
    api.store.submit(command).await.map_err(submit_refusal)
}

pub(super) fn submit_refusal(error: SubmitError) -> Response {
    match error {
        SubmitError::Refused(why) => conflict(why.code(), &why.to_string(), SEE_STATUS),
        SubmitError::Unknown => {
            let what = "the request to the state store timed out, so its outcome is unknown";
            let advice = "Check 'tanist status' before retrying";
            problem(StatusCode::GATEWAY_TIMEOUT, "TAN0201", what, advice)
        }
        SubmitError::Down => {
            let what = "the state store is not running on this member";
            problem(StatusCode::SERVICE_UNAVAILABLE, "TAN0202", what, "Select another member with --api URL")
        }
        SubmitError::Distrusted(why) => problem(
            StatusCode::SERVICE_UNAVAILABLE,
            why.code().unwrap_or("TAN0215"),
            why.message(),
            "Nothing was changed",
        ),
    }
}

pub(super) fn done(state: &ClusterState, said: impl Into<String>, dry_run: bool) -> CommandOutcome {
    let term = state.leadership.term.0;
    CommandOutcome { said: said.into(), term, dry_run, changed: !dry_run, warning: None }
}

pub(super) fn parse_node(name: &str) -> Result<NodeId, Response> {
    NodeId::new(name).map_err(bad_name)
}

pub(super) fn bad_name(error: impl ToString) -> Response {
    problem(StatusCode::BAD_REQUEST, "TAN0005", &error.to_string(), "'tanist status' lists the members")
}

pub(super) fn forecast_refusal(e: ForecastError) -> Response {
    conflict(e.code(), &e.to_string(), &e.advice())
}
