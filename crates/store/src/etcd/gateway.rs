//! A client of one etcd endpoint, through the JSON gateway that etcd 3.4 and later serve at `/v3`.
//!
//! gRPC would add a protobuf compiler and 28 crates to the build, for only a transaction, a watch and a
//! login. Passwords and tokens are never logged.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_client::http::{Request, StatusCode};
use http_client::{BodyExt, Connection, Response, read_body};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::config::EtcdOptions;

/// The size limit of a response. By default etcd accepts no value above 1.5 MB.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// How much of an error response is shown, in characters.
const ERROR_CHARS_MAX: usize = 200;
/// etcd's answer to a login while it has no users.
const AUTH_DISABLED: &str = "authentication is not enabled";
/// The maximum number of idle connections that are kept for reuse.
const IDLE_MAX: usize = 2;
/// `TCP_USER_TIMEOUT`: a connection fails if data or keepalives go unacknowledged for this long.
const SILENCE: Duration = Duration::from_secs(5);
/// Interval between TCP keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Timeout for a login. etcd's password hashing is deliberately slow (`--bcrypt-cost`).
const LOGIN_LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The credentials were rejected, or the token has expired.
    #[error("{0}")]
    Login(String),
    #[error("request timed out")]
    Timeout,
    #[error("{0}")]
    Other(String),
}

impl EndpointError {
    /// The error's priority. Of several errors, the highest is reported, so that an unreachable endpoint or a
    /// final timeout does not hide a wrong password.
    #[must_use]
    pub fn weight(&self) -> u8 {
        match self {
            Self::Timeout => 0,
            Self::Other(_) => 1,
            Self::Login(_) => 2,
        }
    }

    fn other(why: impl ToString) -> Self {
        Self::Other(why.to_string())
    }
}

pub struct Endpoint {
    pub url: String,
    idle: Mutex<Vec<Connection>>,
    /// The mutex allows only one login at a time.
    login: tokio::sync::Mutex<Login>,
}

#[derive(Default)]
struct Login {
    /// The token from the last login.
    token: Option<String>,
    renewed: Option<Instant>,
    /// The login runs in its own task, so that it completes even if the request that started it times out.
    pending: Option<JoinHandle<Result<Option<String>, EndpointError>>>,
}

/// etcd's JSON encodes bytes in base64.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// etcd's JSON encodes integers as strings, and omits zero.
#[must_use]
pub fn number(value: &Value) -> i64 {
    value.as_str().and_then(|n| n.parse().ok()).or_else(|| value.as_i64()).unwrap_or(0)
}

/// Decodes a base64 field. etcd omits an empty one.
pub fn decode(value: &Value) -> Result<Vec<u8>, EndpointError> {
    STANDARD.decode(value.as_str().unwrap_or_default()).map_err(EndpointError::other)
}

impl Endpoint {
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self { url: url.to_string(), idle: Mutex::default(), login: tokio::sync::Mutex::default() }
    }

    /// Sends a request and reads the whole response. If the call is canceled, only a pending login continues.
    pub async fn ask(&self, config: &EtcdOptions, path: &str, body: &Value) -> Result<Value, EndpointError> {
        let (connection, answer) = self.send(config, path, body).await?;
        let answer = read_json(answer).await?;
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(answer)
    }

    /// Sends a request with a streaming response, which occupies its connection.
    pub async fn follow(
        &self,
        config: &EtcdOptions,
        path: &str,
        body: &Value,
    ) -> Result<ResponseStream, EndpointError> {
        let (connection, answer) = self.send(config, path, body).await?;
        let token = self.login.lock().await.token.clone();
        Ok(ResponseStream { _connection: connection, token, response: answer, unread: Vec::new() })
    }

    /// Makes the next request log in again, unless the token is new. An etcd that was restored from a snapshot does not
    /// reject a later token, but waits until its log reaches the token's index.
    pub fn doubt_token(&self) {
        if let Ok(mut login) = self.login.try_lock()
            && login.renewed.is_some_and(|at| at.elapsed() >= LOGIN_LIMIT)
        {
            login.token = None;
        }
    }

    /// The version of the etcd server. It needs no login.
    pub async fn version(&self, config: &EtcdOptions) -> Result<String, EndpointError> {
        let mut connection = self.connection(config).await?;
        let answer =
            connection.send(Request::get("/version"), Vec::new()).await.map_err(EndpointError::other)?;
        let version = read_json(answer).await?["etcdserver"].as_str().map(one_line);
        version.ok_or_else(|| EndpointError::other("the endpoint did not report a version"))
    }

    /// Sends an authenticated request. If the token is rejected, logs in again and retries once.
    async fn send(
        &self,
        config: &EtcdOptions,
        path: &str,
        body: &Value,
    ) -> Result<(Connection, Response), EndpointError> {
        let token = self.login(config, None).await?;
        match self.exchange(config, path, body, token.as_deref()).await {
            Err(EndpointError::Login(_)) if config.user.is_some() => {
                let token = self.login(config, Some(token)).await?;
                self.exchange(config, path, body, token.as_deref()).await
            }
            answer => answer,
        }
    }

    /// Returns the cached token, or logs in if there is none or it equals `stale`, the token that etcd just
    /// rejected. Returns `None` if no login is needed.
    async fn login(
        &self,
        config: &EtcdOptions,
        stale: Option<Option<String>>,
    ) -> Result<Option<String>, EndpointError> {
        let Some(user) = &config.user else { return Ok(None) };
        let mut login = self.login.lock().await;
        if login.token.is_some() && stale.is_none_or(|old| old != login.token) {
            return Ok(login.token.clone());
        }
        let pending = login.pending.get_or_insert_with(|| {
            let asked = Self::new(&self.url).authenticate(config.clone(), user.clone());
            tokio::spawn(async { timeout(LOGIN_LIMIT, asked).await.unwrap_or(Err(EndpointError::Timeout)) })
        });
        let ended = pending.await;
        login.pending = None;
        login.token = ended.map_err(EndpointError::other)??;
        login.renewed = Some(Instant::now());
        Ok(login.token.clone())
    }

    async fn authenticate(
        self,
        config: EtcdOptions,
        (name, file): (String, PathBuf),
    ) -> Result<Option<String>, EndpointError> {
        let password = run_blocking(move || read(&file)).await?;
        let password = String::from_utf8_lossy(&password);
        let body = json!({ "name": name, "password": password.trim_end_matches(['\r', '\n']) });
        let asked = self.exchange(&config, "/v3/auth/authenticate", &body, None).await;
        let answer = match asked {
            Ok((_connection, answer)) => read_json(answer).await?,
            Err(EndpointError::Other(why)) if why == AUTH_DISABLED => return Ok(None),
            Err(why) => return Err(why),
        };
        Ok(answer["token"].as_str().map(ToString::to_string))
    }

    async fn exchange(
        &self,
        config: &EtcdOptions,
        path: &str,
        body: &Value,
        token: Option<&str>,
    ) -> Result<(Connection, Response), EndpointError> {
        let mut connection = self.connection(config).await?;
        let mut request = Request::post(path)
            .header("Content-Type", "application/json")
            // Makes an etcd member without a leader return an error, instead of a watch that never fires.
            .header("Grpc-Metadata-hasleader", "true");
        if let Some(token) = token {
            request = request.header("Authorization", token);
        }
        let answer = connection.send(request, body.to_string().into()).await;
        let answer = answer.map_err(|e| EndpointError::other(innermost(&*e)))?;
        match answer.status() {
            StatusCode::OK => Ok((connection, answer)),
            StatusCode::NOT_FOUND => Err(EndpointError::Other(
                "no HTTP gateway at /v3: Tanist requires etcd 3.4 or newer with the gateway \
                 enabled; if etcd uses a configuration file, set 'enable-grpc-gateway: true'"
                    .into(),
            )),
            status => {
                let secret = token.or(body["password"].as_str());
                Err(failure(status, &read_body(answer, ANSWER_BYTES_MAX).await.unwrap_or_default(), secret))
            }
        }
    }

    async fn connection(&self, config: &EtcdOptions) -> Result<Connection, EndpointError> {
        loop {
            let kept = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let Some(mut kept) = kept else { break };
            if kept.ready().await {
                return Ok(kept);
            }
        }
        let (scheme, host) = self.url.split_once("://").ok_or_else(|| EndpointError::other("invalid URL"))?;
        let stream = TcpStream::connect(host).await.map_err(EndpointError::other)?;
        let _ = stream.set_nodelay(true);
        let socket = SockRef::from(&stream);
        let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE));
        let _ = socket.set_tcp_user_timeout(Some(SILENCE));
        if scheme != "https" {
            return Connection::new(stream, host).await.map_err(EndpointError::other);
        }
        let name = cluster::address::host_of(host).to_string();
        let name = ServerName::try_from(name).map_err(EndpointError::other)?;
        let config = config.clone();
        let connector = TlsConnector::from(Arc::new(run_blocking(move || tls(&config)).await?));
        let stream = connector.connect(name, stream).await.map_err(EndpointError::other)?;
        Connection::new(stream, host).await.map_err(EndpointError::other)
    }
}

/// Builds the TLS configuration. The files are read for each connection, so that they can be replaced.
fn tls(config: &EtcdOptions) -> Result<ClientConfig, EndpointError> {
    let mut roots = RootCertStore::empty();
    if let Some(ca) = &config.ca {
        for certificate in certificates(ca)? {
            roots.add(certificate).map_err(EndpointError::other)?;
        }
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(EndpointError::other)?.with_root_certificates(roots);
    let Some((certificate, key)) = &config.identity else { return Ok(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(EndpointError::other)?;
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(EndpointError::other)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, EndpointError> {
    let pem = read(path)?;
    CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(EndpointError::other)
}

fn read(path: &Path) -> Result<Vec<u8>, EndpointError> {
    text_file::read_bytes(path, text_file::BYTES_MAX)
        .map_err(|why| EndpointError::Other(format!("could not read file '{}': {why}", path.display())))
}

/// Runs file I/O on a blocking thread, so that it cannot delay heartbeats. Calls are serialized, so a hung
/// disk ties up only one thread.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, EndpointError> + Send + 'static,
) -> Result<T, EndpointError> {
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = TURN.lock().await;
    let worked = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    worked.await.map_err(EndpointError::other)?
}

async fn read_json(answer: Response) -> Result<Value, EndpointError> {
    let body = read_body(answer, ANSWER_BYTES_MAX).await.map_err(EndpointError::other)?;
    serde_json::from_slice(&body).map_err(EndpointError::other)
}

/// Interprets an error response: JSON from etcd itself, or plain text from its HTTP layer or from a proxy.
fn failure(status: StatusCode, body: &[u8], secret: Option<&str>) -> EndpointError {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = json["message"].as_str().or(json["error"].as_str()).filter(|detail| !detail.is_empty());
    let text = String::from_utf8_lossy(body);
    if message.is_some_and(|message| message.contains(AUTH_DISABLED)) {
        return EndpointError::other(AUTH_DISABLED);
    }
    if message.is_none() && text.contains("CommonName") {
        return EndpointError::Login(
            "etcd's HTTP gateway refuses client certificates that have a common name (CN) while \
            authentication is enabled; use a certificate without one, and log in with --etcd-user"
                .into(),
        );
    }
    // etcd reports a wrong password and an outdated token with other statuses than 401.
    let is_login =
        status == StatusCode::UNAUTHORIZED || message.is_some_and(|detail| detail.contains("auth"));
    let detail = match sanitize(message.unwrap_or(&text), secret) {
        Some(detail) if message.is_some() => detail,
        Some(detail) => format!("HTTP status {status}: {detail}"),
        None if is_login => format!("authentication failed with status {status}"),
        None => format!("HTTP status {status}"),
    };
    if is_login { EndpointError::Login(detail) } else { EndpointError::Other(detail) }
}

/// Shortens a server's error text to one line. Returns `None` if the text is empty or contains the request's
/// password or token (`secret`).
fn sanitize(text: &str, secret: Option<&str>) -> Option<String> {
    let quotes_secret = |secret: &str| {
        let in_json = Value::from(secret).to_string();
        !secret.is_empty() && (text.contains(secret) || text.contains(in_json.trim_matches('"')))
    };
    (!text.trim().is_empty() && !secret.is_some_and(quotes_secret)).then(|| one_line(text))
}

fn one_line(text: &str) -> String {
    text.trim().chars().take(ERROR_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The root cause of an error. hyper's outer errors say only "connection error".
fn innermost(why: &dyn std::error::Error) -> String {
    let mut inner = why;
    while let Some(next) = inner.source() {
        inner = next;
    }
    inner.to_string()
}

/// A streaming response, with one JSON document per line.
pub struct ResponseStream {
    /// Keeps the connection open.
    _connection: Connection,
    token: Option<String>,
    response: Response,
    unread: Vec<u8>,
}

impl ResponseStream {
    /// Sanitizes an error message from the stream like an error response.
    #[must_use]
    pub fn sanitize(&self, reason: &str) -> Option<String> {
        sanitize(reason, self.token.as_deref())
    }

    /// The next JSON document; `None` at the end of the stream.
    pub async fn next(&mut self) -> Result<Option<Value>, EndpointError> {
        loop {
            if let Some(end) = self.unread.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return serde_json::from_slice(&line).map(Some).map_err(EndpointError::other);
            }
            if self.unread.len() > ANSWER_BYTES_MAX {
                return Err(EndpointError::other("the response is too large"));
            }
            let Some(frame) = self.response.frame().await else { return Ok(None) };
            let frame = frame.map_err(|e| EndpointError::other(innermost(&e)))?;
            self.unread.extend(frame.data_ref().into_iter().flatten());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(status: u16, body: &str, secret: &str) -> EndpointError {
        failure(StatusCode::from_u16(status).unwrap(), body.as_bytes(), Some(secret))
    }

    #[test]
    fn error_responses_are_truncated_and_stripped_of_secrets() {
        let secret = "s3\"cret";
        let long = format!("a\nb\u{1b}[2J{}", "x".repeat(5000));
        for text in [format!("bad request {secret}"), json!({ "password": secret }).to_string(), long] {
            for body in [json!({ "message": text }).to_string(), json!({ "error": text }).to_string(), text] {
                let detail = of(400, &body, secret).to_string();
                assert!(
                    detail.len() < 260 && !detail.contains("cret") && !detail.contains(char::is_control),
                    "{detail}"
                );
            }
        }
        assert_eq!(
            of(503, r#"{"message":"etcdserver: no leader"}"#, secret).to_string(),
            "etcdserver: no leader"
        );
    }

    #[test]
    fn only_etcd_auth_errors_and_status_401_count_as_login_failures() {
        assert!(matches!(of(502, "<meta name=author> Bad gateway", "x1"), EndpointError::Other(_)));
        assert!(matches!(of(401, "Denied", "x1"), EndpointError::Login(_)));
        // The error must be classified correctly even if the password is a substring of etcd's message.
        let wrong = r#"{"message":"etcdserver: authentication failed, invalid user ID or password"}"#;
        let disabled = r#"{"error":"etcdserver: authentication is not enabled"}"#;
        for secret in ["x1", "etcd"] {
            assert!(
                matches!(of(400, wrong, secret), EndpointError::Login(why) if why.contains("authentication failed"))
            );
            assert!(matches!(of(412, disabled, secret), EndpointError::Other(why) if why == AUTH_DISABLED));
        }
    }
}
