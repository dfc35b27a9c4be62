//! The load's way through an HTTP application on the cluster, as `tanist app` is
//! one: `POST /api` writes under a key, `GET /api/KEY` looks for it.
//!
//! Never asks twice: the application does, and its answer is what a user would get.

use bytes::Bytes;
use checker::CommitOutcome;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::request::SILENT;
use crate::app::KEY_HEADER;

/// Longest answer that is read.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Where an application listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpEndpoint {
    /// `host:port`.
    host: String,
}

pub struct HttpConnection {
    host: String,
    sender: SendRequest<Full<Bytes>>,
}

impl HttpEndpoint {
    /// The site at `http://host:port`, also with the `/api` that `tanist app` prints.
    ///
    /// # Errors
    /// What is wrong with the URL.
    pub fn new(url: &str) -> Result<Self, String> {
        let host = url.strip_prefix("http://").map(|h| h.trim_end_matches('/')).unwrap_or_default();
        let host = host.strip_suffix("/api").unwrap_or(host);
        host_config::check_address(host)
            .map_err(|why| format!("invalid URL '{url}' (expected http://host:port): {why}"))?;
        Ok(Self { host: host.to_string() })
    }

    /// Connects; `None` if nobody listens.
    pub async fn connect(&self) -> Option<HttpConnection> {
        let stream = TcpStream::connect(&self.host).await.ok()?;
        let _ = stream.set_nodelay(true);
        let (sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
        // Its error is the one that the next request gets.
        tokio::spawn(async move { drop(connection.await) });
        Some(HttpConnection { host: self.host.clone(), sender })
    }
}

impl HttpConnection {
    pub async fn write(&mut self, key: &str) -> (CommitOutcome, [u8; 5]) {
        self.round_trip(Method::POST, "/api", key).await
    }

    /// Whether something is there under `key`.
    pub async fn find(&mut self, key: &str) -> (bool, CommitOutcome, [u8; 5]) {
        match self.round_trip(Method::GET, &format!("/api/{key}"), key).await {
            // That nothing is there is an answer.
            (_, code) if code == code_of(StatusCode::NOT_FOUND) => (false, CommitOutcome::Acknowledged, code),
            (fate, code) => (fate == CommitOutcome::Acknowledged, fate, code),
        }
    }

    async fn round_trip(&mut self, method: Method, path: &str, key: &str) -> (CommitOutcome, [u8; 5]) {
        let request =
            Request::builder().method(method).uri(path).header("host", &self.host).header(KEY_HEADER, key);
        let request = request.body(Full::default()).expect("its parts are plain");
        if self.sender.ready().await.is_err() {
            // The connection ended before anything was sent.
            return (CommitOutcome::Failed, SILENT);
        }
        let Ok(answer) = self.sender.send_request(request).await else {
            return (CommitOutcome::Unknown, SILENT);
        };
        let status = answer.status();
        let whole = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await.is_ok();
        // Whatever an application calls an error may have been done all the same.
        let fate =
            if whole && status.is_success() { CommitOutcome::Acknowledged } else { CommitOutcome::Unknown };
        (fate, code_of(status))
    }
}

/// `H-503`, where PostgreSQL has an SQLSTATE.
fn code_of(status: StatusCode) -> [u8; 5] {
    let mut code = *b"H-000";
    code[2..].copy_from_slice(status.as_str().as_bytes());
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_is_a_host_and_a_port() {
        for right in ["http://127.0.0.1:8090", "http://127.0.0.1:8090/", "http://127.0.0.1:8090/api"] {
            assert_eq!(
                HttpEndpoint::new(right),
                Ok(HttpEndpoint { host: "127.0.0.1:8090".to_string() }),
                "{right}"
            );
        }
        for wrong in ["", "127.0.0.1:8090", "https://a:1", "http://a", "http://a:1/x"] {
            assert!(HttpEndpoint::new(wrong).is_err(), "{wrong}");
        }
        assert_eq!(&code_of(StatusCode::SERVICE_UNAVAILABLE), b"H-503");
    }
}
