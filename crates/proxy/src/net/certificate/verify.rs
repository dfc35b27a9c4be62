//! Verifies the certificates of clients, and of servers outside a cluster.
//!
//! rustls does the work wherever it can. This module adds what PostgreSQL installations rely on and rustls rejects:
//! version 1 certificates, a self-signed server certificate that is its own root, and host names in the common name.

use std::path::Path;
use std::sync::Arc;

use peers::ClientAuthorities;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore};

use super::version1::{self, CertificateUsage};
use super::{client_checks, host, in_file, read_chain};

/// The certificates of a CA file.
#[derive(Debug)]
pub struct Roots {
    pub certificates: Vec<CertificateDer<'static>>,
    store: Arc<RootCertStore>,
}

impl Roots {
    /// Reads a PEM file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let (certificates, mut store) = (read_chain(path)?, RootCertStore::empty());
        for certificate in &certificates {
            store.add(certificate.clone()).map_err(|e| in_file(path, &e))?;
        }
        Ok(Self { certificates, store: Arc::new(store) })
    }
}

/// Verifies a server's certificate as far as the SSL mode requires. The server must always prove that it has the key.
#[derive(Debug)]
pub struct ServerVerifier {
    /// The trusted roots; without them any certificate is accepted.
    pub roots: Option<Roots>,
    /// Whether the certificate must name the host.
    pub checks_host: bool,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = version1::parse(leaf).ok_or(CertificateError::BadEncoding)?;
        let all = self.algorithms.all;
        let is_self_issued = parsed.subject() == parsed.issuer();
        if is_self_issued && roots.certificates.contains(leaf) {
            version1::check_validity(&parsed, now)?;
        } else if is_self_issued && parsed.is_ca() {
            // Report an unknown issuer. rustls would only say that a CA certificate was used as a server
            // certificate.
            return Err(CertificateError::UnknownIssuer.into());
        } else if let Some(leaf) = version1::parse_if_version1(leaf) {
            let usage = CertificateUsage::Server;
            version1::verify_chain(&leaf, intermediates, &roots.certificates, (usage, now), all)?;
        } else {
            let leaf = ParsedCertificate::try_from(leaf)?;
            verify_server_cert_signed_by_trust_anchor(&leaf, &roots.store, intermediates, now, all)?;
        }
        if self.checks_host {
            // Do not use the common name if a CA has name constraints. They were checked only against the
            // alternative names, so the common name could bypass them.
            let is_constrained = roots.store.roots.iter().any(|root| root.name_constraints.is_some())
                || intermediates
                    .iter()
                    .any(|c| version1::parse(c).is_none_or(|c| c.name_constraints() != Ok(None)));
            if !host::matches(&parsed, &name.to_str(), !is_constrained) {
                return Err(CertificateError::NotValidForName.into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    peers::signature_methods!(verify_tls12, verify_tls13);
}

/// Verifies a client's certificate.
#[derive(Debug)]
pub struct ClientVerifier {
    roots: Roots,
    is_mandatory: bool,
    version3: Arc<dyn ClientCertVerifier>,
    /// Set if revocation lists are checked, which is not possible for version 1 certificates.
    revocable: Option<ClientAuthorities>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    /// Creates a verifier that trusts the certificates in the CA file. Client certificates are optional
    /// unless `is_mandatory` is set.
    pub fn new(
        ca: &Path,
        crl: Option<&Path>,
        is_mandatory: bool,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let (roots, algorithms) = (Roots::read(ca)?, provider.signature_verification_algorithms);
        let builder = WebPkiClientVerifier::builder_with_provider(roots.store.clone(), provider);
        let version3 = builder.build().map_err(|e| in_file(ca, &e))?;
        let revocable = crl.map(|crl| ClientAuthorities::read(ca, Some(crl))).transpose()?;
        Ok(Self { roots, is_mandatory, version3, revocable, algorithms })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.version3.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let parsed = version1::parse(leaf).ok_or(CertificateError::BadEncoding)?;
        client_checks::check_purpose(&parsed)?;
        client_checks::check_issuer_dates(
            &parsed,
            intermediates,
            &self.roots.certificates,
            now,
            self.algorithms.all,
        )?;
        if let Some(authorities) = &self.revocable {
            return authorities.verify(leaf, intermediates, now);
        }
        let Some(leaf) = version1::parse_if_version1(leaf) else {
            return self.version3.verify_client_cert(leaf, intermediates, now);
        };
        let roots = &self.roots.certificates;
        let usage = CertificateUsage::Client;
        version1::verify_chain(&leaf, intermediates, roots, (usage, now), self.algorithms.all)?;
        Ok(ClientCertVerified::assertion())
    }

    peers::signature_methods!(verify_tls12, verify_tls13);
}

fn verify_tls12(
    message: &[u8],
    cert: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(cert) = version1::parse_if_version1(cert) else {
        return crypto::verify_tls12_signature(message, cert, signed, algorithms);
    };
    let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let mut candidates = of_scheme.flat_map(|(_, candidates)| *candidates);
    if candidates.any(|algorithm| version1::has_signed(&cert, *algorithm, message, signed.signature())) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(CertificateError::BadSignature.into())
}

fn verify_tls13(
    message: &[u8],
    cert: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(cert) = version1::parse_if_version1(cert) else {
        return crypto::verify_tls13_signature(message, cert, signed, algorithms);
    };
    let key = SubjectPublicKeyInfoDer::from(cert.public_key().raw);
    crypto::verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}
