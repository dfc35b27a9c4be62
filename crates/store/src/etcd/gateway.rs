//! One endpoint of etcd, asked in JSON over HTTP: the gateway that every etcd from 3.4 on has at `/v3`.
//!
//! The gRPC of the same calls would bring a compiler for its definitions to every build, and 28 crates. What
//! is asked here is little: a transaction, a watch and a login.
//!
//! Never logs a password or a token.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::config::EtcdOptions;

/// Longest answer that is read; etcd takes no request above 1.5 MB unless told to.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// How much of an error response is shown, in characters.
const SHOWN_MAX: usize = 200;
/// etcd's answer to a login while it has no users.
const AUTH_DISABLED: &str = "authentication is not enabled";
/// Connections that are kept for the next question.
const IDLE_MAX: usize = 2;
/// A host that says nothing for so long, and acknowledges nothing, is gone.
const SILENCE: Duration = Duration::from_secs(5);
/// Between two signs of life that the kernel asks for on an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Longest that a login may take: etcd hashes the password, slowly on purpose (`--bcrypt-cost`).
const LOGIN_LIMIT: Duration = Duration::from_secs(5);

/// Why an endpoint did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// It did not let us in, or does not any more.
    #[error("{0}")]
    Login(String),
    /// It said nothing for as long as it was waited for.
    #[error("request timed out")]
    Late,
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

impl EndpointError {
    /// Of several the heaviest is told: neither an endpoint that is down nor the last try, which is mostly cut
    /// short, may hide that a password is wrong.
    #[must_use]
    pub fn weight(&self) -> u8 {
        match self {
            Self::Late => 0,
            Self::Other(_) => 1,
            Self::Login(_) => 2,
        }
    }

    fn other(why: impl ToString) -> Self {
        Self::Other(why.to_string())
    }
}

type Connection = SendRequest<Full<Bytes>>;

/// One of them.
pub struct Endpoint {
    pub url: String,
    idle: Mutex<Vec<Connection>>,
    /// One at a time.
    login: tokio::sync::Mutex<Login>,
}

#[derive(Default)]
struct Login {
    /// What the last one gave.
    token: Option<String>,
    /// It outlives the question that began it, or one that takes longer than a question may would never end.
    under_way: Option<JoinHandle<Result<Option<String>, EndpointError>>>,
}

/// Bytes as etcd's JSON has them.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// A number as etcd's JSON has it; one that is 0 is left out.
#[must_use]
pub fn number(value: &Value) -> i64 {
    value.as_str().and_then(|n| n.parse().ok()).or_else(|| value.as_i64()).unwrap_or(0)
}

/// Bytes of etcd's JSON; empty ones are left out.
///
/// # Errors
/// It is no base64.
pub fn decode(value: &Value) -> Result<Vec<u8>, EndpointError> {
    STANDARD.decode(value.as_str().unwrap_or_default()).map_err(EndpointError::other)
}

impl Endpoint {
    /// Nothing is connected yet.
    #[must_use]
    pub fn new(url: &str) -> Self {
        Self { url: url.to_string(), idle: Mutex::default(), login: tokio::sync::Mutex::default() }
    }

    /// Asks, and reads the whole answer.
    ///
    /// # Errors
    /// What it said, or why it said nothing. Whoever gives up waiting leaves nothing behind but a login.
    pub async fn ask(&self, config: &EtcdOptions, path: &str, body: &Value) -> Result<Value, EndpointError> {
        let (ask, answer) = self.send(config, path, body).await?;
        let answer = whole(answer).await?;
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            idle.push(ask);
        }
        Ok(answer)
    }

    /// Asks for what comes in pieces, on a connection of its own.
    pub async fn follow(
        &self,
        config: &EtcdOptions,
        path: &str,
        body: &Value,
    ) -> Result<ResponseStream, EndpointError> {
        let (ask, answer) = self.send(config, path, body).await?;
        let token = self.login.lock().await.token.clone();
        Ok(ResponseStream { _ask: ask, token, body: answer.into_body(), unread: Vec::new() })
    }

    /// The version of the etcd server. It needs no login.
    pub async fn version(&self, config: &EtcdOptions) -> Result<String, EndpointError> {
        let mut ask = self.connection(config).await?;
        let request = Request::get("/version").header("Host", self.host()).body(Full::default());
        let answer =
            ask.send_request(request.map_err(EndpointError::other)?).await.map_err(EndpointError::other)?;
        let version = whole(answer).await?["etcdserver"].as_str().map(one_line);
        version.ok_or_else(|| EndpointError::other("the endpoint did not report a version"))
    }

    fn host(&self) -> &str {
        self.url.split_once("://").map_or(self.url.as_str(), |(_, host)| host)
    }

    /// With a new login where the old one is good for nothing any more.
    async fn send(
        &self,
        config: &EtcdOptions,
        path: &str,
        body: &Value,
    ) -> Result<(Connection, Response<Incoming>), EndpointError> {
        let token = self.login(config, None).await?;
        match self.exchange(config, path, body, token.as_deref()).await {
            Err(EndpointError::Login(_)) if config.user.is_some() => {
                let token = self.login(config, Some(token)).await?;
                self.exchange(config, path, body, token.as_deref()).await
            }
            answer => answer,
        }
    }

    /// The token that a login gives, other than `stale`. None where nobody has to log in.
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
        let under_way = login.under_way.get_or_insert_with(|| {
            let asked = Self::new(&self.url).authenticate(config.clone(), user.clone());
            tokio::spawn(async { timeout(LOGIN_LIMIT, asked).await.unwrap_or(Err(EndpointError::Late)) })
        });
        let ended = under_way.await;
        login.under_way = None;
        login.token = ended.map_err(EndpointError::other)??;
        Ok(login.token.clone())
    }

    async fn authenticate(
        self,
        config: EtcdOptions,
        (name, file): (String, PathBuf),
    ) -> Result<Option<String>, EndpointError> {
        let password = aside(move || read(&file)).await?;
        let password = String::from_utf8_lossy(&password);
        let body = json!({ "name": name, "password": password.trim_end_matches(['\r', '\n']) });
        let asked = self.exchange(&config, "/v3/auth/authenticate", &body, None).await;
        let answer = match asked {
            Ok((_, answer)) => whole(answer).await?,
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
    ) -> Result<(Connection, Response<Incoming>), EndpointError> {
        let mut ask = self.connection(config).await?;
        let mut request = Request::post(path)
            .header("Host", self.host())
            .header("Content-Type", "application/json")
            // A member without a leader is to say so: it would watch in vain.
            .header("Grpc-Metadata-hasleader", "true");
        if let Some(token) = token {
            request = request.header("Authorization", token);
        }
        let request = request.body(Full::from(body.to_string())).map_err(EndpointError::other)?;
        let answer = ask.send_request(request).await.map_err(|e| EndpointError::other(innermost(&e)))?;
        match answer.status() {
            StatusCode::OK => Ok((ask, answer)),
            StatusCode::NOT_FOUND => Err(EndpointError::Other(
                "no HTTP gateway at /v3: Tanist requires etcd 3.4 or newer with the gateway \
                 enabled; if etcd uses a configuration file, set 'enable-grpc-gateway: true'"
                    .into(),
            )),
            status => {
                let secret = token.or(body["password"].as_str());
                Err(failure(status, &collect(answer).await.unwrap_or_default(), secret))
            }
        }
    }

    async fn connection(&self, config: &EtcdOptions) -> Result<Connection, EndpointError> {
        loop {
            let kept = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let Some(mut kept) = kept else { break };
            if kept.ready().await.is_ok() {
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
            return converse(stream).await;
        }
        let name = cluster::address::host_of(host).to_string();
        let name = ServerName::try_from(name).map_err(EndpointError::other)?;
        let config = config.clone();
        let connector = TlsConnector::from(Arc::new(aside(move || tls(&config)).await?));
        converse(connector.connect(name, stream).await.map_err(EndpointError::other)?).await
    }
}

async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection, EndpointError> {
    let (ask, connection) = handshake(TokioIo::new(stream)).await.map_err(EndpointError::other)?;
    // It ends with the last that is asked on it.
    tokio::spawn(connection);
    Ok(ask)
}

/// Files are read at each connection, so that they may be replaced.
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

/// Has files read on a thread that may wait for a disk, as those that carry heartbeats may not. One at a time:
/// a disk that hangs takes one thread, however often we try.
async fn aside<T: Send + 'static>(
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

async fn whole(answer: Response<Incoming>) -> Result<Value, EndpointError> {
    serde_json::from_slice(&collect(answer).await?).map_err(EndpointError::other)
}

async fn collect(answer: Response<Incoming>) -> Result<Bytes, EndpointError> {
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
    Ok(body.map_err(EndpointError::other)?.to_bytes())
}

/// Interprets an error response: JSON from etcd itself, or plain text from its HTTP layer or from a proxy.
fn failure(status: StatusCode, body: &[u8], secret: Option<&str>) -> EndpointError {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = json["message"].as_str().or(json["error"].as_str()).filter(|said| !said.is_empty());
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
    let is_login = status == StatusCode::UNAUTHORIZED || message.is_some_and(|said| said.contains("auth"));
    let said = match shown(message.unwrap_or(&text), secret) {
        Some(said) if message.is_some() => said,
        Some(said) => format!("HTTP status {status}: {said}"),
        None if is_login => format!("authentication failed with status {status}"),
        None => format!("HTTP status {status}"),
    };
    if is_login { EndpointError::Login(said) } else { EndpointError::Other(said) }
}

/// A server's text as one short line; `None` if it is empty or repeats the request's `secret`.
fn shown(text: &str, secret: Option<&str>) -> Option<String> {
    let quotes_secret = |secret: &str| {
        let in_json = Value::from(secret).to_string();
        !secret.is_empty() && (text.contains(secret) || text.contains(in_json.trim_matches('"')))
    };
    (!text.trim().is_empty() && !secret.is_some_and(quotes_secret)).then(|| one_line(text))
}

fn one_line(text: &str) -> String {
    text.trim().chars().take(SHOWN_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The outer reasons say "connection error".
fn innermost(why: &dyn std::error::Error) -> String {
    let mut inner = why;
    while let Some(next) = inner.source() {
        inner = next;
    }
    inner.to_string()
}

/// An answer that goes on.
pub struct ResponseStream {
    /// The connection lives as long as this.
    _ask: Connection,
    token: Option<String>,
    body: Incoming,
    unread: Vec<u8>,
}

impl ResponseStream {
    /// The reason that a piece gives for an error, filtered like an error response.
    #[must_use]
    pub fn shown(&self, reason: &str) -> Option<String> {
        shown(reason, self.token.as_deref())
    }

    /// The next piece; `None` at the end.
    ///
    /// # Errors
    /// The connection broke, or it said what can't be read.
    pub async fn next(&mut self) -> Result<Option<Value>, EndpointError> {
        loop {
            if let Some(end) = self.unread.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                return serde_json::from_slice(&line).map(Some).map_err(EndpointError::other);
            }
            if self.unread.len() > ANSWER_BYTES_MAX {
                return Err(EndpointError::other("the response is too large"));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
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
    fn error_responses_are_filtered_in_json_and_in_plain_text() {
        let secret = "s3\"cret";
        let long = format!("a\nb\u{1b}[2J{}", "x".repeat(5000));
        for text in [format!("bad request {secret}"), json!({ "password": secret }).to_string(), long] {
            for body in [json!({ "message": text }).to_string(), json!({ "error": text }).to_string(), text] {
                let said = of(400, &body, secret).to_string();
                assert!(
                    said.len() < 260 && !said.contains("cret") && !said.contains(char::is_control),
                    "{said}"
                );
            }
        }
        assert_eq!(
            of(503, r#"{"message":"etcdserver: no leader"}"#, secret).to_string(),
            "etcdserver: no leader"
        );
    }

    #[test]
    fn only_etcd_or_status_401_reports_a_failed_login() {
        assert!(matches!(of(502, "<meta name=author> Bad gateway", "x1"), EndpointError::Other(_)));
        assert!(matches!(of(401, "Denied", "x1"), EndpointError::Login(_)));
        // A password that occurs in etcd's own message does not change its meaning.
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
