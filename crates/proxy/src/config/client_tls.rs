//! TLS towards clients: our certificate, and whose of theirs we believe.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::sign::SingleCertAndKey;
use serde::Deserialize;
use tokio_rustls::TlsAcceptor;

use crate::certificate::verify::ClientVerifier;
use crate::certificate::{self, in_file};
use crate::run::RunError;
use crate::tls_policy::TlsPolicy;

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

/// TLS towards clients, ready for use.
#[derive(Clone)]
pub struct FrontTls {
    /// Takes connections.
    pub acceptor: TlsAcceptor,
    /// What SCRAM-SHA-256-PLUS binds to; `None` if our certificate can't be bound to.
    pub end_point: Option<Arc<[u8]>>,
}

impl FrontTls {
    /// Reads the files.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn load(tls: &ClientTls) -> Result<FrontTls, RunError> {
        let provider = Arc::new(tls.policy.provider().map_err(RunError::File)?);
        let own = certificate::read_with_key(&tls.cert, &tls.key, &provider).map_err(RunError::File)?;
        let end_point = own.cert.first().and_then(certificate::end_point).map(Arc::from);
        let builder = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions();
        let builder = builder.map_err(|e| RunError::File(in_file(&tls.cert, &e)))?;
        let builder = match &tls.client_ca {
            Some(ca) => {
                let verifier = ClientVerifier::new(ca, tls.verify == Verify::Required, provider);
                builder.with_client_cert_verifier(Arc::new(verifier.map_err(RunError::File)?))
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(FrontTls { acceptor: TlsAcceptor::from(Arc::new(config)), end_point })
    }
}
