//! Verifies PostgreSQL servers that show a certificate of the operator's in place of their member's.
//!
//! The operator's CA is trusted for these connections only, never between agents. As with libpq's `verify-ca`, which
//! standbys use, the name in the certificate is not checked.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// The operator's CA, as it was last read without an error.
#[derive(Debug)]
pub(crate) struct ServerCa {
    pub file: PathBuf,
    /// The roots, and the other certificates of the file.
    loaded: RwLock<(RootCertStore, Vec<CertificateDer<'static>>)>,
}

impl ServerCa {
    /// Trusts nothing until it is loaded.
    pub fn new(file: &Path) -> ServerCa {
        ServerCa { file: file.into(), loaded: RwLock::new((RootCertStore::empty(), Vec::new())) }
    }

    /// Only self-signed certificates are roots, because libpq accepts no others.
    pub fn load(&self, certificates: Vec<CertificateDer<'static>>) -> Result<(), Error> {
        let (own, others): (Vec<_>, _) = certificates.into_iter().partition(|der| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, parsed)| parsed.subject() == parsed.issuer())
        });
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(own).0 == 0 {
            return Err(Error::General("the CA file contains no self-signed root certificate".into()));
        }
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = (roots, others);
        Ok(())
    }

    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (parsed, algorithms) =
            (ParsedCertificate::try_from(certificate)?, default_provider().signature_verification_algorithms);
        let (roots, others) = &*self.loaded.read().unwrap_or_else(PoisonError::into_inner);
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            roots,
            &[intermediates, others].concat(),
            now,
            algorithms.all,
        )
    }
}

/// Accepts what the cluster's verifier accepts, and what the operator's CA has signed.
#[derive(Debug)]
pub(crate) struct Either(pub Arc<dyn ServerCertVerifier>, pub Arc<ServerCa>);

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
