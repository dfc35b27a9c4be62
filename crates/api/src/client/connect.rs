//! Opens a connection to an agent, and decides whether it uses TLS and what is verified.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use host_config::HostConfig;
use http_client::Socket;
use http_client::http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use peers::unverified::AnyCertificate;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower_service::Service as _;

/// The name in every member's certificate. An agent shows that certificate to a client that asks for this name.
const MEMBER_NAME: &str = "peer.tanist";
const DEFAULT_PORT: u16 = 8008;
/// The addresses of a name share this time, so that one that does not answer leaves time for the others.
const CONNECT_LIMIT: Duration = Duration::from_secs(8);

/// How `http://` addresses of other hosts are reached. `https://` is always verified, and loopback is always plain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TlsTrust {
    /// TLS where it is offered, without verification, like libpq's `sslmode=prefer`.
    #[default]
    Prefer,
    /// Like `Prefer`, but this CA is trusted for `https://` besides those of the system.
    PreferWith(PathBuf),
    /// TLS, verified against this CA; plain HTTP if the agent is too old for TLS.
    Verify(PathBuf),
    /// TLS, verified against this CA.
    Require(PathBuf),
    /// Plain HTTP: the server is not an agent.
    Plain,
}

impl TlsTrust {
    /// How a host verifies the API of other members.
    #[must_use]
    pub fn of_host(host: &HostConfig) -> Self {
        let ca = host.tls.ca.clone();
        if host.api.require_tls { Self::Require(ca) } else { Self::Verify(ca) }
    }
}

/// Why there is no connection. Nothing has been sent.
pub(super) enum ConnectError {
    Unreachable,
    /// The server does not speak TLS.
    NoTls,
    /// Its certificate is not trusted, or the CA file is unusable.
    Untrusted(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AgentAddress {
    pub https: bool,
    host: String,
    port: u16,
}

impl AgentAddress {
    /// Parses `[http[s]://]host[:port][/]`. The error does not quote the text, which may hold a password.
    pub fn parse(url: &str) -> Result<Self, &'static str> {
        let uri: Uri = url.trim().trim_end_matches('/').parse().map_err(|_| "not a URL")?;
        let (https, default_port) = match uri.scheme_str() {
            None => (false, DEFAULT_PORT),
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            Some(_) => return Err("the scheme must be http or https"),
        };
        let authority = uri.authority().filter(|a| !a.host().is_empty()).ok_or("the host is missing")?;
        if authority.as_str().contains('@') {
            return Err("a user name is not allowed; specify the token with --token-file");
        }
        if uri.path_and_query().is_some_and(|path| !matches!(path.as_str(), "" | "/")) {
            return Err("a path is not allowed");
        }
        let port = match authority.port_u16() {
            None if authority.as_str() != authority.host() => return Err("the port is not a valid number"),
            port => port.unwrap_or(default_port),
        };
        Ok(Self { https, host: authority.host().to_string(), port })
    }

    /// `host:port`.
    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub async fn connect(&self, trust: &TlsTrust) -> Result<Box<dyn Socket>, ConnectError> {
        let socket = self.dial().await?;
        let is_local = socket.peer_addr().is_ok_and(|peer| is_loopback(peer.ip()));
        if !self.https && (is_local || *trust == TlsTrust::Plain) {
            return Ok(Box::new(socket));
        }
        let (connector, host) = (self.connector(trust)?, self.host.trim_matches(['[', ']']));
        let names_member = *trust != TlsTrust::Prefer && *trust != TlsTrust::Plain;
        let mut secured = handshake(&connector, if names_member { MEMBER_NAME } else { host }, socket).await;
        // The certificate may be the operator's own, or that of a reverse proxy.
        if names_member && matches!(secured, Err(ConnectError::Untrusted(_))) {
            secured = handshake(&connector, host, self.dial().await?).await;
        }
        match secured {
            Err(ConnectError::NoTls) if !self.https && !matches!(trust, TlsTrust::Require(_)) => {
                Ok(Box::new(self.dial().await?))
            }
            secured => secured,
        }
    }

    async fn dial(&self) -> Result<TcpStream, ConnectError> {
        let uri = format!("http://{}", self.authority()).parse().map_err(|_| ConnectError::Unreachable)?;
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_LIMIT));
        Ok(connector.call(uri).await.map_err(|_| ConnectError::Unreachable)?.into_inner())
    }

    fn connector(&self, trust: &TlsTrust) -> Result<TlsConnector, ConnectError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| ConnectError::Untrusted(error.to_string()))?;
        let builder = if self.https || matches!(trust, TlsTrust::Verify(_) | TlsTrust::Require(_)) {
            builder.with_root_certificates(roots(trust)?)
        } else {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate))
        };
        Ok(TlsConnector::from(Arc::new(builder.with_no_client_auth())))
    }
}

/// Whether traffic to or from this address stays on the host.
#[must_use]
pub fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

fn roots(trust: &TlsTrust) -> Result<RootCertStore, ConnectError> {
    let mut roots = RootCertStore::empty();
    if let TlsTrust::PreferWith(file) | TlsTrust::Verify(file) | TlsTrust::Require(file) = trust {
        let unusable = |why: String| ConnectError::Untrusted(format!("CA file '{}': {why}", file.display()));
        let pem = text_file::read(file).map_err(|error| unusable(error.to_string()))?;
        if roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten()).0 == 0 {
            return Err(unusable("no certificate found".into()));
        }
    }
    if !matches!(trust, TlsTrust::Verify(_) | TlsTrust::Require(_)) {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    Ok(roots)
}

async fn handshake(
    connector: &TlsConnector,
    name: &str,
    socket: TcpStream,
) -> Result<Box<dyn Socket>, ConnectError> {
    let name =
        ServerName::try_from(name.to_string()).map_err(|error| ConnectError::Untrusted(error.to_string()))?;
    let failure = |error: io::Error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => ConnectError::NoTls,
        Some(other) => ConnectError::Untrusted(other.to_string()),
        None => ConnectError::Unreachable,
    };
    Ok(Box::new(connector.connect(name, socket).await.map_err(failure)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_address_forms_are_parsed() {
        let cases = [
            ("http://db1:8008/", Ok((false, "db1:8008"))),
            ("HTTPS://[fd00::1]:1", Ok((true, "[fd00::1]:1"))),
            (" db_1", Ok((false, "db_1:8008"))),
            ("db1:9", Ok((false, "db1:9"))),
            ("https://db1", Ok((true, "db1:443"))),
            ("http://db1:8008/v1/status", Err("a path is not allowed")),
            ("postgres://db1:5432", Err("the scheme must be http or https")),
            ("http://db1:80080", Err("the port is not a valid number")),
            ("", Err("not a URL")),
        ];
        for (url, expected) in cases {
            let parsed = AgentAddress::parse(url).map(|agent| (agent.https, agent.authority()));
            assert_eq!(parsed, expected.map(|(https, authority)| (https, authority.to_string())), "{url}");
        }
        assert!(AgentAddress::parse("http://admin:secret@db1:8008").is_err());
    }
}
