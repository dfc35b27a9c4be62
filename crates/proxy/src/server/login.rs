//! Logging in at a server, as the user of a pool.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use os::sync::Mutex;
use tokio::time::timeout;
use wire::back::{self, Authentication};
use wire::front;
use wire::scram::client::{Binding, Client, Credential};
use wire::scram::{Mechanism, Nonce};
use wire::start::{Version, request};

use super::credential::{PoolCredential, ServerCredential};
use super::dialer::Dialer;
use super::{ConnectError, QueryError, rds_iam, tls};
use crate::config::types::SslMode;
use crate::net::buffered::BufferedSocket;

/// The size limit for a server message during login.
pub(super) const MESSAGE_BYTES_MAX: u64 = 64 << 10;
/// The start of the error for an authentication method that the pool cannot satisfy.
pub(super) const NO_SECRET: &str = "the proxy has no credentials for this user";
pub const TOO_MANY_CONNECTIONS: &str = "53300";
/// How long a backend may take to exit after it has refused a login.
const EXIT_WAIT: Duration = Duration::from_secs(1);

/// The user, database and credential for a server login. The database name and credential are read just
/// before use, so that the login gets their latest values.
pub struct LoginRequest<'a> {
    pub dialer: &'a Dialer,
    pub user: &'a str,
    pub dbname: &'a RefCell<String>,
    pub credential: &'a Mutex<PoolCredential>,
}

/// Converts a network error to a transient `ConnectError`.
pub fn unreachable_at(address: &str, why: &io::Error) -> ConnectError {
    ConnectError::transient("08006", format!("could not connect to the server at {address}: {why}"))
}

/// Connects and logs in. As in libpq, the SSL modes `allow` and `prefer` make a second attempt, with or without TLS,
/// if the server rejects the first.
pub(super) async fn negotiate(
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<(BufferedSocket, StartupResponse), ConnectError> {
    let mode = request.dialer.config.server_tls.mode;
    let attempt = async |with_tls: bool, used_tls: &mut bool| {
        let stream =
            request.dialer.connect(address, with_tls).await.map_err(|e| failed(request, address, &e))?;
        *used_tls = stream.is_tls();
        let mut socket = BufferedSocket::new(stream);
        log_in(&mut socket, request, address, more).await.map(|welcome| (socket, welcome))
    };
    let with_tls = mode != SslMode::Allow;
    let mut used_tls = with_tls;
    let first = match attempt(with_tls, &mut used_tls).await {
        Err(error) if matches!(mode, SslMode::Allow | SslMode::Prefer) => error,
        done => return done,
    };
    // pg_hba.conf rejects with 28000, and a fatal 08006 is a failed TLS handshake.
    if used_tls != with_tls || !first.is_fatal || !["28000", "08006"].contains(&first.code.as_str()) {
        return Err(first);
    }
    attempt(!with_tls, &mut used_tls).await.map_err(|second| {
        if !second.is_fatal || second.message == first.message {
            return second;
        }
        let how = if with_tls { "without" } else { "with" };
        let message = format!("{}; second attempt, {how} TLS: {}", first.message, second.message);
        ConnectError { message, ..if second.is_connection_failure() { first } else { second } }
    })
}

/// Converts an I/O error to a `ConnectError`. Outside a cluster a TLS failure is permanent, because an
/// administrator must fix it.
fn failed(request: &LoginRequest<'_>, address: &str, why: &io::Error) -> ConnectError {
    let own = why.get_ref().and_then(|e| e.downcast_ref::<tls::PermanentTlsError>()).map(ToString::to_string);
    // In TLS 1.3, a rejected client certificate is reported after the handshake.
    let late = || tls::rejection(address, why).map(|rejected| rejected.to_string());
    match own.or_else(late).filter(|_| request.dialer.has_fixed_tls()) {
        Some(message) => ConnectError::fatal("08006", message),
        None => unreachable_at(address, why),
    }
}

/// The reported parameters and the cancel key.
pub type StartupResponse = (BTreeMap<String, String>, (u32, Vec<u8>));

pub(super) async fn log_in(
    socket: &mut BufferedSocket,
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<StartupResponse, ConnectError> {
    send_startup(socket, request, address, more).await?;
    finish(socket, request, address).await
}

pub(super) async fn send_startup(
    socket: &mut BufferedSocket,
    request: &LoginRequest<'_>,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<(), ConnectError> {
    let mut bytes = Vec::new();
    let dbname = request.dbname.borrow().clone();
    let pairs = [("user", request.user), ("database", dbname.as_str())];
    let pairs = pairs.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes())).chain(more.iter().copied());
    request::startup(Version::V3_0, pairs, &mut bytes)
        .map_err(|e| unreachable_at(address, &io::Error::other(e)))?;
    socket.write_all(&bytes).await.map_err(|e| failed(request, address, &e))
}

/// Continues a login until the server is ready for a query.
pub async fn finish(
    socket: &mut BufferedSocket,
    request: &LoginRequest<'_>,
    address: &str,
) -> Result<StartupResponse, ConnectError> {
    let broken = |e: io::Error| failed(request, address, &e);
    let mut reported = BTreeMap::new();
    let mut key = (0, Vec::new());
    loop {
        let (tag, body) = socket.message(MESSAGE_BYTES_MAX).await.map_err(broken)?;
        match tag {
            back::AUTHENTICATION => authenticate(socket, request, &body, address).await?,
            back::PARAMETER_STATUS => {
                if let Some((name, value)) = back::parameter(&body) {
                    let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
                    reported.insert(text(name), text(value));
                }
            }
            back::BACKEND_KEY_DATA => {
                key = back::key_of(&body).map(|(pid, secret)| (pid, secret.to_vec())).unwrap_or_default();
            }
            back::READY => return Ok((reported, key)),
            back::ERROR => {
                let error = QueryError::read(&body).refusal();
                if error.code == TOO_MANY_CONNECTIONS {
                    wait_for_exit(socket).await;
                }
                return Err(error);
            }
            back::NOTICE => {}
            other => {
                let why = format!("unexpected message type {other} during login");
                return Err(unreachable_at(address, &io::Error::other(why)));
            }
        }
    }
}

/// A refused backend counts toward the connection limits until it exits, and would make the next attempt fail too.
async fn wait_for_exit(socket: &mut BufferedSocket) {
    let closed = async { while socket.message(MESSAGE_BYTES_MAX).await.is_ok() {} };
    let _ = timeout(EXIT_WAIT, closed).await;
}

async fn authenticate(
    socket: &mut BufferedSocket,
    request: &LoginRequest<'_>,
    body: &[u8],
    address: &str,
) -> Result<(), ConnectError> {
    let broken = |e: io::Error| unreachable_at(address, &e);
    let credential = request.credential.lock().secret().map(|secret| (**secret).clone());
    let user = request.user.as_bytes();
    let password = match Authentication::read(body) {
        Some(Authentication::Ok) => return Ok(()),
        Some(Authentication::Sasl(mechanisms)) => {
            let offered = mechanisms.split(|b| *b == 0).any(|m| m == Mechanism::Plain.name().as_bytes());
            let credential = credential.filter(|_| offered).and_then(|proof| proof.for_scram());
            let credential = credential.ok_or_else(|| no_secret(address))?;
            return scram(socket, credential, address).await;
        }
        Some(Authentication::Md5(salt)) => credential.and_then(|c| c.for_md5(user, salt)).map(Vec::from),
        Some(Authentication::Cleartext) => {
            // Send a plain-text password only over TLS or a local connection.
            let is_private = || socket.stream().is_tls() || socket.stream().is_local();
            match rds_iam::token(request.dialer, request.user, address).await?.or(credential) {
                Some(ServerCredential::Password(password)) if is_private() => Some(password),
                Some(_) | None => None,
            }
        }
        Some(Authentication::SaslContinue(_) | Authentication::SaslFinal(_) | Authentication::Other(_))
        | None => None,
    };
    let mut password = password.ok_or_else(|| no_secret(address))?;
    password.push(0);
    send_password(socket, &password).await.map_err(broken)
}

fn no_secret(address: &str) -> ConnectError {
    let message =
        format!("{NO_SECRET} that suit the authentication method requested by the server at {address}");
    ConnectError::fatal("28000", message)
}

async fn scram(
    socket: &mut BufferedSocket,
    credential: Credential,
    address: &str,
) -> Result<(), ConnectError> {
    let broken = |e: io::Error| unreachable_at(address, &e);
    let failed = |e: wire::scram::Error| ConnectError::fatal("28000", e.to_string());
    let client = Client::new(credential, Binding::Unsupported, nonce()?);
    let first = client.first();
    let mut body = client.mechanism().name().as_bytes().to_vec();
    body.push(0);
    body.extend(u32::try_from(first.len()).unwrap_or(0).to_be_bytes());
    body.extend(first.as_bytes());
    send_password(socket, &body).await.map_err(broken)?;
    let answer = expect_sasl(socket, address).await?;
    let (waiting, last) = client.answer(&answer).map_err(failed)?;
    send_password(socket, last.as_bytes()).await.map_err(broken)?;
    let answer = expect_sasl(socket, address).await?;
    waiting.finish(&answer).map_err(failed)?;
    Ok(())
}

pub(super) async fn send_password(socket: &mut BufferedSocket, body: &[u8]) -> io::Result<()> {
    let mut bytes = Vec::new();
    front::password(&mut bytes, body);
    socket.write_all(&bytes).await
}

async fn expect_sasl(socket: &mut BufferedSocket, address: &str) -> Result<Vec<u8>, ConnectError> {
    let (tag, body) = socket.message(MESSAGE_BYTES_MAX).await.map_err(|e| unreachable_at(address, &e))?;
    match (tag, Authentication::read(&body)) {
        (
            back::AUTHENTICATION,
            Some(Authentication::SaslContinue(said) | Authentication::SaslFinal(said)),
        ) => Ok(said.to_vec()),
        (back::ERROR, _) => Err(QueryError::read(&body).refusal()),
        _ => Err(no_secret(address)),
    }
}

pub fn nonce() -> Result<Nonce, ConnectError> {
    let mut random = [0; wire::scram::NONCE_BYTES];
    getrandom::fill(&mut random)
        .map_err(|e| ConnectError::transient("58000", format!("could not generate random bytes: {e}")))?;
    Ok(Nonce::from_random(random))
}
