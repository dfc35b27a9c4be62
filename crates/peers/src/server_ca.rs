//! Verifies PostgreSQL servers that show a certificate of the operator's in place of their member's.
//!
//! The operator's CA is trusted for these connections only, never between agents. As with libpq's `verify-ca`, which
//! standbys use, the name in the certificate is not checked.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// The operator's CA.
#[derive(Debug)]
pub(crate) struct ServerCa(RootCertStore);

impl ServerCa {
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Result<ServerCa, Error> {
        let mut roots = RootCertStore::empty();
        certificates.into_iter().try_for_each(|certificate| roots.add(certificate))?;
        Ok(ServerCa(roots))
    }

    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (parsed, algorithms) =
            (ParsedCertificate::try_from(certificate)?, default_provider().signature_verification_algorithms);
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.0, intermediates, now, algorithms.all)
    }
}

/// Accepts what the cluster's verifier accepts, and what the operator's CA has signed.
#[derive(Debug)]
pub(crate) struct Either(pub Arc<dyn ServerCertVerifier>, pub ServerCa);

impl ServerCertVerifier for Either {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let by_operator =
            |_| self.1.verify(certificate, intermediates, now).map(|()| ServerCertVerified::assertion());
        self.0.verify_server_cert(certificate, intermediates, name, ocsp, now).or_else(by_operator)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
