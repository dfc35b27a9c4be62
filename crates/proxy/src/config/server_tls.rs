//! The section `[server_tls]`: TLS to servers outside a cluster.

use serde::Deserialize;

use super::Config;
use super::settings::ServerTls;

/// The values of libpq's `sslmode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, strum::Display, strum::EnumString)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case", ascii_case_insensitive)]
pub enum SslMode {
    /// No TLS.
    #[default]
    Disable,
    /// No TLS, unless the server rejects the login without it.
    Allow,
    /// TLS, unless the server does not offer it or rejects the login with it.
    Prefer,
    /// TLS; the certificate is not verified.
    Require,
    /// TLS; the certificate must be issued by a trusted root.
    VerifyCa,
    /// As `VerifyCa`, and the certificate must name the host.
    VerifyFull,
}

impl SslMode {
    /// Whether the server's certificate is verified.
    #[must_use]
    pub fn verifies(self) -> bool {
        matches!(self, SslMode::VerifyCa | SslMode::VerifyFull)
    }
}

impl ServerTls {
    /// Checks the section against the rest of the configuration.
    ///
    /// # Errors
    /// The first problem, with its remedy.
    pub fn check(&self, config: &Config) -> Result<(), String> {
        if self.mode == SslMode::Disable {
            return Ok(());
        }
        if config.cluster.is_some() || config.rds.is_some() {
            return Err(
                "[server_tls] is for servers outside a cluster: use cluster.server_tls or rds.ca".into()
            );
        }
        if self.mode.verifies() && self.ca.is_none() {
            let mode = self.mode;
            return Err(format!(
                "server_tls.mode is \"{mode}\": name the trusted certificates in server_tls.ca"
            ));
        }
        if self.cert.is_some() != self.key.is_some() {
            return Err("server_tls.cert and server_tls.key must be set together".into());
        }
        self.policy.provider().map(drop).map_err(|why| format!("server_tls.{why}"))
    }
}
