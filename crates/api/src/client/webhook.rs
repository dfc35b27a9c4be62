//! Calls a URL of the operator's. The URL is a secret, so no error contains any part of it, or of the response.

use std::path::Path;

use http_client::Connection;
use http_client::http::{Request, Uri, header};

use super::connect::{AgentAddress, ConnectError, TlsTrust};

pub struct Webhook {
    address: AgentAddress,
    /// The value of the `Host` header.
    authority: String,
    /// The path and the query.
    target: String,
}

impl Webhook {
    /// Reads the URL from a file.
    pub fn read(file: &Path) -> Result<Self, String> {
        let text =
            text_file::read(file).map_err(|why| format!("could not read '{}': {why}", file.display()))?;
        Self::parse(text.trim()).ok_or_else(|| {
            format!("'{}' must contain only an http or https URL, without a user name", file.display())
        })
    }

    /// Posts `json`, or sends a GET without it. Redirects are not followed. The caller sets the timeout.
    pub async fn call(&self, json: Option<String>) -> Result<(), String> {
        let socket = self.address.connect(&TlsTrust::Plain).await.map_err(|why| match why {
            ConnectError::Unreachable => "could not connect to the receiver",
            ConnectError::NoTls => "the receiver does not support TLS",
            ConnectError::Untrusted(_) => "could not verify the receiver's certificate with the system's CAs",
        })?;
        let request = match json {
            Some(_) => Request::post(&self.target).header(header::CONTENT_TYPE, "application/json"),
            None => Request::get(&self.target),
        };
        let broken = |_| "the receiver sent no valid HTTP response";
        let mut connection = Connection::new(socket, &self.authority).await.map_err(broken)?;
        let request = request.header(header::USER_AGENT, "tanist");
        let status =
            connection.send(request, json.unwrap_or_default().into_bytes()).await.map_err(broken)?.status();
        if status.is_success() {
            Ok(())
        } else {
            Err(format!("the receiver answered with HTTP status {status}"))
        }
    }

    fn parse(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let authority = uri.authority()?.to_string();
        let address = AgentAddress::parse(&format!("{}://{authority}", uri.scheme_str()?)).ok()?;
        Some(Self { address, authority, target: uri.path_and_query()?.to_string() })
    }
}
