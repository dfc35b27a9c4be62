//! The section `[tls]`: TLS towards clients.

use std::path::PathBuf;

use serde::Deserialize;

use crate::net::tls_policy::TlsPolicy;

/// Certificates for clients, PEM.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientTls {
    /// The certificate and those above it.
    pub cert: PathBuf,
    /// Its key, mode 0600.
    pub key: PathBuf,
    /// Clients must speak TLS.
    #[serde(default)]
    pub required: bool,
    /// Who signs the certificates of clients; without it they are not asked for any.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
    /// Whether they must show one.
    #[serde(default)]
    pub verify: Verify,
    /// The versions and algorithms that may be negotiated.
    #[serde(default)]
    pub policy: TlsPolicy,
}

/// Whether clients must show a certificate. One that is shown must be good, whatever this says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verify {
    /// They may.
    #[default]
    Optional,
    /// They must, so they must speak TLS as well.
    Required,
}

impl ClientTls {
    /// What can't be.
    ///
    /// # Errors
    /// In words.
    pub fn check(&self) -> Result<(), String> {
        self.policy.provider().map_err(|why| format!("tls.{why}"))?;
        match (self.verify, &self.client_ca) {
            (Verify::Required, None) => {
                Err("tls.verify is \"required\" and tls.client_ca is missing".to_string())
            }
            (Verify::Required, Some(_)) | (Verify::Optional, _) => Ok(()),
        }
    }

    /// Whether who speaks no TLS is sent away.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.required || self.verify == Verify::Required
    }
}
