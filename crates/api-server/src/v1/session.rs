//! `/v1/session`: the dashboard exchanges the token for a cookie.

use std::time::Duration;

use api::endpoints::{AccessRole, DashboardSession, LoginBody};
use api::requests::CommandOutcome;
use axum::Json;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::AppendHeaders;
use serde::Serialize;

use crate::listener::ConnectionInfo;
use crate::reply::{HttpResult, Reply, Request, bad_request, problem};
use crate::{ApiState, cookie, origin};
use agent::base::clock;

pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);

pub(crate) async fn show_session(api: ApiState, request: Request) -> HttpResult<DashboardSession> {
    let session = api.tokens().sessions(&request.head.headers).into_iter().next();
    Ok(DashboardSession {
        until_ms: session.as_ref().map(|session| session.until_ms),
        may_operate: session.is_some_and(|session| session.caller.role() >= AccessRole::Operator),
    })
}

pub(crate) async fn log_in(
    api: ApiState,
    request: Request<LoginBody>,
) -> HttpResult<Reply<DashboardSession>> {
    origin::require_same_origin(&request.head.headers)?;
    let asked = request.required_body("").map_err(|_| {
        // The parse error might quote the token.
        bad_request("invalid request body", "Send {\"token\": \"…\"}")
    })?;
    let Some(caller) = api.tokens().identify(&asked.token) else {
        let advice = "Use a token from 'tanist token create', or the one in the file that token_file names on any member";
        let what = "the token is not valid for this cluster";
        return Err(problem(StatusCode::UNAUTHORIZED, "TAN0652", what, advice));
    };
    let from = request.head.extensions.get().map(|connection: &ConnectionInfo| connection.peer.to_string());
    tracing::info!(from = %from.unwrap_or_default(), with = caller.to_string(), "dashboard login");
    let until = clock::unix_ms() + u64::try_from(SESSION_LIFETIME.as_millis()).unwrap_or(0);
    let key = api.tokens().session_keys(&caller).first().copied().unwrap_or_default();
    let is_tls = request.head.extensions.get().is_some_and(|c: &ConnectionInfo| c.is_tls);
    let cookie = cookie::issue(&key, until, SESSION_LIFETIME, is_tls);
    Ok(with_cookies(
        removals(&api, &request.head.headers).into_iter().chain([cookie]),
        DashboardSession { until_ms: Some(until), may_operate: caller.role() >= AccessRole::Operator },
    ))
}

pub(crate) async fn log_out(api: ApiState, request: Request) -> HttpResult<Reply<CommandOutcome>> {
    origin::require_same_origin(&request.head.headers)?;
    Ok(with_cookies(
        removals(&api, &request.head.headers),
        CommandOutcome { said: "logged out".into(), changed: true, ..CommandOutcome::default() },
    ))
}

/// The `Set-Cookie` values that end the browser's sessions.
fn removals(api: &ApiState, headers: &HeaderMap) -> Vec<String> {
    let sessions = api.tokens().sessions(headers);
    sessions.iter().map(|session| cookie::issue(&session.key, 0, Duration::ZERO, false)).collect()
}

fn with_cookies<T: Serialize>(cookies: impl IntoIterator<Item = String>, body: T) -> Reply<T> {
    let cookies = AppendHeaders(cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie)));
    Reply::unchecked((cookies, Json(body)))
}
