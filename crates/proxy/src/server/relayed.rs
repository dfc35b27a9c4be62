//! Logs in through a server's agent, for pools that have no credential which the server accepts from the
//! proxy's address.
//!
//! A trusted proxy needs no password for that. Any other presents the last password that a server has accepted.

use std::fmt::Display;
use std::sync::{Arc, LazyLock};

use api::hba::RelayLogin;
use peers::relay::{BUSY, CheckLimits};
use route::login::{Refusal, Route};
use tokio::time::{Instant, timeout, timeout_at};
use wire::back::{self, Authentication};

use super::credential::{RulePassword, now};
use super::login::{self, LoginRequest, MESSAGE_BYTES_MAX, NO_SECRET, StartupResponse, unreachable_at};
use super::{ConnectError, QueryError};
use crate::net::buffered::BufferedSocket;
use crate::net::liveness;
use crate::net::stream::{self, Stream};

/// The SQLSTATE of a failed login that says nothing about the health of PostgreSQL, such as a failure of the
/// agent or the directory server. It must not affect other pools.
pub const RETRY_IN_POOL: &str = "08004";

/// The checks in progress on all threads. The agents apply the same limits to all proxies together.
pub static PASSWORD_CHECKS: LazyLock<CheckLimits> = LazyLock::new(CheckLimits::default);

type Opened = (BufferedSocket, StartupResponse);

pub enum RelayError {
    /// The agent's reason.
    Refused(String),
    Failed(ConnectError),
}

impl From<ConnectError> for RelayError {
    fn from(error: ConnectError) -> Self {
        Self::Failed(error)
    }
}

/// Logs a pool in, directly if possible. Also returns the route that succeeded.
pub async fn log_in(
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<(Opened, Route), ConnectError> {
    let deadline = Instant::now() + request.dialer.config.timeouts.server_connect.mul_f32(0.9);
    let (begun, known) = (now(), request.credential.lock().clone());
    let (mut route, mut earlier) = (known.first_route(begun), None);
    loop {
        let outcome = match route {
            Route::Direct => login::negotiate(request, address, more).await.map_err(RelayError::Failed),
            Route::Outdated => without_password(request, address, more).await,
            Route::Detour => through_agent(request, address, more, known.password(), deadline).await,
        };
        let error = match outcome {
            Ok(opened) => {
                request.credential.lock().logged_in(route, begun);
                return Ok((opened, route));
            }
            Err(RelayError::Failed(error)) => error,
            Err(RelayError::Refused(why)) => {
                request.credential.lock().not_relayed();
                agent_refused(request.user, route, earlier, &why)
            }
        };
        let Some(next) = refusal(&error).and_then(|refusal| known.next_route(route, refusal)) else {
            return Err(name_own_rule(request, error));
        };
        (route, earlier) = (next, Some(error));
    }
}

/// Without this note, a client would take the refusal of the proxy's connection for a refusal of its own.
fn name_own_rule(request: &LoginRequest<'_>, mut error: ConnectError) -> ConnectError {
    let is_about_rule =
        ["pg_hba.conf", "client certificate"].iter().any(|words| error.message.contains(words));
    if is_about_rule && request.dialer.config.cluster.is_some() && !error.message.contains("TAN08") {
        error.message += " (TAN0853: this concerns the proxy's own connection to the server)";
    }
    error
}

/// `earlier` is the error of the previous route of this login.
fn agent_refused(user: &str, route: Route, earlier: Option<ConnectError>, why: &str) -> ConnectError {
    if route == Route::Outdated {
        let message = format!(
            "TAN0850: the password of user \"{user}\" has changed or expired, and the server's agent did not relay the connection: {why}"
        );
        // If no direct login was tried, the server itself may be down.
        return ConnectError { is_fatal: earlier.is_some(), ..ConnectError::fatal("28P01", message) };
    }
    let (code, direct) = earlier.map_or(("28P01".into(), String::new()), |e| (e.code, e.message + "; "));
    ConnectError::fatal(
        &code,
        format!("TAN0853: could not open a server connection for user \"{user}\": {direct}{why}"),
    )
}

async fn without_password(
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<Opened, RelayError> {
    let stream = request.dialer.relay(address, request.user).await;
    let mut socket = BufferedSocket::new(stream.map_err(|why| RelayError::Refused(why.to_string()))?);
    let response = login::log_in(&mut socket, request, address, more).await?;
    Ok((socket, response))
}

/// Connects through the agent and sends the startup message. Returns when the server asks for the password or,
/// if `login` needs none, has authenticated the user.
pub async fn start(
    request: &LoginRequest<'_>,
    address: &str,
    login: &RelayLogin,
    more: &[(&[u8], &[u8])],
) -> Result<BufferedSocket, RelayError> {
    let dialer = request.dialer;
    let asked = async {
        peers::relay::request(dialer.identity.as_ref()?, &dialer.agent_of(address)?, &login.to_text())
            .await
            .ok()
    };
    let stream = match timeout(dialer.config.timeouts.server_connect.mul_f32(0.4), asked).await.ok().flatten()
    {
        Some(Ok(stream)) => stream,
        Some(Err(why)) if why.starts_with(BUSY) => return Err(not_relayed(why).into()),
        Some(Err(why)) => return Err(RelayError::Refused(why)),
        None => {
            // Report an outage only if the server is unreachable too.
            stream::dial_member(address).await.map_err(|why| unreachable_at(address, &why))?;
            return Err(not_relayed("it does not answer").into());
        }
    };
    liveness::keep_alive(stream.get_ref().0).map_err(not_relayed)?;
    let mut socket = BufferedSocket::new(Stream::Connected(Box::new(stream)));
    login::send_startup(&mut socket, request, address, more).await?;
    let needs_password = matches!(login, RelayLogin::Password { .. });
    expect(&mut socket, if needs_password { Authentication::Cleartext } else { Authentication::Ok }).await?;
    Ok(socket)
}

/// Answers the server's request for a password, and waits until it is accepted.
pub async fn send_password(socket: &mut BufferedSocket, password: &[u8]) -> Result<(), ConnectError> {
    login::send_password(socket, &[password, b"\0"].concat()).await.map_err(not_relayed)?;
    expect(socket, Authentication::Ok).await
}

fn refusal(error: &ConnectError) -> Option<Refusal> {
    if [NO_SECRET, "certificate authentication failed"].iter().any(|start| error.message.starts_with(start)) {
        return Some(Refusal::OtherMethod);
    }
    if error.code == "28P01" {
        return Some(Refusal::WrongPassword);
    }
    error.code.starts_with("28").then_some(Refusal::Unauthorized)
}

async fn through_agent(
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
    password: Option<&Arc<RulePassword>>,
    deadline: Instant,
) -> Result<Opened, RelayError> {
    let login = RelayLogin::Authenticated { user: request.user.to_string() };
    let mut socket = match (start(request, address, &login, more).await, password) {
        (Err(RelayError::Refused(_)), Some(password)) => {
            request.credential.lock().require_directory();
            let checked = timeout_at(deadline, with_password(request, address, more, password)).await;
            checked.map_err(|_| not_relayed("the directory server does not answer"))??
        }
        (started, _) => started?,
    };
    let response = login::finish(&mut socket, request, address).await?;
    Ok((socket, response))
}

/// Presents a password on one connection at a time, and never again after a rejection, so that a changed
/// password does not lock the account.
async fn with_password(
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
    RulePassword { rule, value, .. }: &RulePassword,
) -> Result<BufferedSocket, RelayError> {
    let rejected = || {
        RelayError::Refused(
            "the password is no longer accepted, and the proxy is not listed in trusted_proxies".into(),
        )
    };
    if value.try_lock().is_ok_and(|value| value.is_none()) {
        return Err(rejected());
    }
    let _slot = PASSWORD_CHECKS.acquire(rule.line, request.user).await;
    let login = RelayLogin::Password { user: request.user.to_string(), rule: rule.clone() };
    let mut socket = start(request, address, &login, more).await?;
    let mut value = value.lock().await;
    match send_password(&mut socket, value.as_deref().ok_or_else(rejected)?).await {
        Ok(()) => Ok(socket),
        Err(error) if error.code.starts_with("28") => {
            *value = None;
            Err(rejected())
        }
        Err(error) => Err(error.into()),
    }
}

async fn expect(socket: &mut BufferedSocket, expected: Authentication<'_>) -> Result<(), ConnectError> {
    match socket.message(MESSAGE_BYTES_MAX).await.map_err(not_relayed)? {
        (back::AUTHENTICATION, body) if Authentication::read(&body) == Some(expected) => Ok(()),
        (back::ERROR, body) => {
            let error = QueryError::read(&body).refusal();
            // A proxy can learn of a new rule before the server has reloaded its configuration.
            let is_early = error.message.starts_with("pg_hba.conf rejects connection for host \"127.85.");
            Err(if is_early { not_relayed(error.message) } else { error })
        }
        _ => Err(not_relayed("the server requested an unexpected authentication method")),
    }
}

fn not_relayed(why: impl Display) -> ConnectError {
    ConnectError::transient(RETRY_IN_POOL, format!("could not log in through the server's agent: {why}"))
}
