//! Loads the TLS configuration for client connections.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use tokio_rustls::TlsAcceptor;

use crate::base::RunError;
use crate::config::settings::ClientTls;
use crate::config::types::ClientCertMode;
use crate::net::certificate::verify::ClientVerifier;
use crate::net::certificate::{self, in_file};

#[derive(Clone)]
pub struct TlsTerminator {
    pub acceptor: TlsAcceptor,
    /// The channel binding data for SCRAM-SHA-256-PLUS; `None` if the certificate does not support it.
    pub end_point: Option<Arc<[u8]>>,
    verifier: Option<Arc<ClientVerifier>>,
}

impl TlsTerminator {
    pub fn load(tls: &ClientTls) -> Result<Self, RunError> {
        let provider = Arc::new(tls.policy.provider().map_err(RunError::File)?);
        let own = certificate::read_with_key(&tls.cert, &tls.key, &provider).map_err(RunError::File)?;
        let end_point = own.cert.first().and_then(certificate::end_point).map(Arc::from);
        let builder = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions();
        let builder = builder.map_err(|e| RunError::File(in_file(&tls.cert, &e)))?;
        let (crl, is_mandatory) = (tls.client_crl.as_deref(), tls.verify == ClientCertMode::Required);
        let verifier = tls.client_ca.as_ref().map(|ca| ClientVerifier::new(ca, crl, is_mandatory, provider));
        let verifier = verifier.transpose().map_err(RunError::File)?.map(Arc::new);
        let builder = match &verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier.clone()),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        if tls.client_crl.is_some() {
            // A resumed session would skip the check of the lists.
            config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        }
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), end_point, verifier })
    }

    /// Checks the certificates of a connected client, if it has any, against the current CAs and revocation lists.
    pub fn verify_again(&self, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        let Some((leaf, intermediates)) = chain.split_first() else { return Ok(()) };
        let verifier = self.verifier.as_ref().ok_or(rustls::CertificateError::UnknownIssuer)?;
        verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).map(drop)
    }
}
